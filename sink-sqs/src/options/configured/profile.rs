//! Reads the endpoints of an AWS profile, with the SDK's parser.

use std::path::PathBuf;

use aws_config::profile::load;
use aws_runtime::env_config::file::{EnvConfigFileKind, EnvConfigFiles};
use aws_runtime::env_config::property::PropertiesKey;
use aws_types::os_shim_internal::{Env, Fs};
use dispatch_api::plugin::HostServices;
use futures_util::FutureExt as _;
use tracing::subscriber::{NoSubscriber, with_default};

use super::{Configured, Setting};

const ENDPOINT: &str = "endpoint_url";

/// Fails if the files may name an endpoint that cannot be determined. The requests would otherwise
/// go to AWS.
pub(super) fn read(name: Option<&str>, services: &HostServices) -> Result<Configured, String> {
    let config = contents("AWS_CONFIG_FILE", "~/.aws/config", services)?;
    let credentials = contents(
        "AWS_SHARED_CREDENTIALS_FILE",
        "~/.aws/credentials",
        services,
    )?;
    if !config.contains(ENDPOINT) && !credentials.contains(ENDPOINT) {
        return Ok(Configured::default());
    }

    let files = EnvConfigFiles::builder()
        .with_contents(EnvConfigFileKind::Config, config)
        .with_contents(EnvConfigFileKind::Credentials, credentials)
        .build();
    let name = name
        .map(str::to_owned)
        .or_else(|| services.env("AWS_PROFILE"));
    let (fs, env) = (Fs::from_slice(&[]), Env::from_slice(&[]));
    // The SDK's log and errors may quote the files. It has their contents, so it never waits.
    let loading = || load(&fs, &env, &files, name.clone().map(Into::into)).now_or_never();
    let profiles = with_default(NoSubscriber::new(), loading).and_then(Result::ok);
    let profiles = profiles.ok_or("the AWS configuration files cannot be parsed")?;
    if name.is_some_and(|name| profiles.get_profile(&name).is_none()) {
        return Err("the selected AWS profile does not exist".to_owned());
    }
    if profiles.get("ignore_configured_endpoint_urls") == Some("true") {
        return Ok(Configured::default());
    }

    let own = profiles.get("services").and_then(|services| {
        let key = PropertiesKey::builder()
            .section_key("services")
            .section_name(services)
            .property_name("sqs")
            .sub_property_name(ENDPOINT);
        profiles.other_sections().get(&key.build().ok()?)
    });
    Ok(Configured {
        for_sqs: own.map(|value| Setting {
            name: "endpoint_url for sqs in the AWS profile",
            value: value.clone(),
        }),
        for_all: profiles.get(ENDPOINT).map(|value| Setting {
            name: "endpoint_url in the AWS profile",
            value: value.to_owned(),
        }),
    })
}

/// The text of the file that `variable` selects, which is empty if there is no such file.
fn contents(variable: &str, default: &str, services: &HostServices) -> Result<String, String> {
    let path = services.env(variable).unwrap_or_else(|| default.to_owned());
    let home = || services.env("HOME").or_else(|| services.env("USERPROFILE"));
    let path = match path.strip_prefix("~/") {
        Some(rest) => home().map(|home| PathBuf::from(home).join(rest)),
        None => Some(path.into()),
    };

    // Reading a pipe could wait forever, and would take its contents from the SDK.
    let Some(path) = path.filter(|it| it.is_file()) else {
        return Ok(String::new());
    };
    match std::fs::read(&path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        // The file is not meant for this user.
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => Ok(String::new()),
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
    }
}
