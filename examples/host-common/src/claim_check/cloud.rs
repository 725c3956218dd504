//! S3, Google Cloud Storage and Azure, configured from the environment.

use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::{ObjectStore, ObjectStoreScheme, Result, RetryConfig};
use url::Url;

use super::s3;

/// Creates the store for an S3, GCS or Azure URL. Returns `None` for any other scheme.
pub(super) fn open(scheme: &ObjectStoreScheme, url: &Url) -> Result<Option<Box<dyn ObjectStore>>> {
    // The dispatcher retries too, with a backoff that does not delay the hook's ordering key.
    let retry = RetryConfig {
        max_retries: 2,
        retry_timeout: super::TIMEOUT,
        ..RetryConfig::default()
    };
    Ok(Some(match scheme {
        ObjectStoreScheme::AmazonS3 => {
            let builder = s3::Environment::of_process().builder(url)?;
            Box::new(builder.with_retry(retry).build()?)
        }
        ObjectStoreScheme::GoogleCloudStorage => {
            let builder = GoogleCloudStorageBuilder::from_env().with_url(url.as_str());
            Box::new(builder.with_retry(retry).build()?)
        }
        ObjectStoreScheme::MicrosoftAzure => {
            let builder = MicrosoftAzureBuilder::from_env().with_url(url.as_str());
            Box::new(builder.with_retry(retry).build()?)
        }
        _ => return Ok(None),
    }))
}
