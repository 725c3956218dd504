//! Stores bodies that are too large for a message in a folder, S3, GCS or Azure.

#[cfg(feature = "cloud")]
mod cloud;
pub(crate) mod cutoff;
#[cfg(feature = "cloud")]
mod s3;

use std::fmt;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use dispatch_api::claim::{ClaimCheck, ClaimError, ClaimId, ClaimRef};
use dispatch_api::plugin::HostServices;
use dispatch_api::{Envelope, Outcome, SinkError};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt as _, ObjectStoreScheme};
use sha2::{Digest as _, Sha256};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// The timeout of an object store operation. It is shorter than an attempt's timeout, so that a
/// hanging store is not reported as a failure of the sink.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Records stored bodies, so that they can be deleted when they expire.
#[async_trait]
pub trait BodyIndex: Send + Sync {
    /// Records that the hook's body is about to be stored at `path`. Returns whether it was
    /// recorded before.
    async fn add(
        &self,
        path: &str,
        envelope: &Envelope,
    ) -> Result<bool, Box<dyn std::error::Error + Send + Sync>>;
}

/// Stores bodies as `<tenant>/<claim id>` in a folder or a bucket. A hook has one claim id, so that
/// its body is stored once for all its sinks and attempts.
pub struct ObjectClaimCheck {
    objects: Box<dyn ObjectStore>,
    prefix: Path,
    /// The root folder, unless the bodies are in a bucket.
    folder: Option<PathBuf>,
    index: OnceLock<Box<dyn BodyIndex>>,
}

impl ObjectClaimCheck {
    /// Creates a store under `file:///folder`, `s3://bucket/prefix`, `gs://bucket/prefix` or
    /// `az://container/prefix`, without network access.
    ///
    /// A missing folder is created with mode 0700 when the first body is stored. An existing one
    /// keeps its mode, and the umask applies below it. The credentials and the endpoint come from
    /// the process environment.
    ///
    /// # Errors
    ///
    /// Returns a description of the problem if the URL or the environment is invalid.
    pub fn at_url(url: &str) -> Result<Self, String> {
        let expected = || {
            "expected file:///folder, s3://bucket/prefix, gs://bucket/prefix or az://container/prefix"
                .to_owned()
        };
        let parsed = url::Url::parse(url).map_err(|_| expected())?;
        let (scheme, prefix) = ObjectStoreScheme::parse(&parsed).map_err(|_| expected())?;

        let folder = match scheme {
            ObjectStoreScheme::Local => Some(parsed.to_file_path().map_err(|()| expected())?),
            _ => None,
        };
        let objects: Box<dyn ObjectStore> = match scheme {
            ObjectStoreScheme::Local => Box::new(LocalFileSystem::new().with_fsync(true)),
            #[cfg(feature = "cloud")]
            _ => cloud::open(&scheme, &parsed)
                .map_err(|error| error.to_string())?
                .ok_or_else(expected)?,
            #[cfg(not(feature = "cloud"))]
            _ => {
                return Err(
                    "expected file:///folder: this build lacks the `cloud` feature".to_owned(),
                );
            }
        };

        Ok(Self {
            objects,
            prefix,
            folder,
            index: OnceLock::new(),
        })
    }

    /// Records every body in `index` before storing it. Only the first call has an effect.
    pub fn set_index(&self, index: impl BodyIndex + 'static) {
        self.index.get_or_init(|| Box::new(index));
    }

    /// Deletes the body at a [`path`], if it exists.
    ///
    /// # Errors
    ///
    /// The object store is unavailable or denies access.
    pub async fn delete(&self, path: &str) -> Result<(), ClaimError> {
        match self.objects.delete(&self.object_path(path)).await {
            Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(ClaimError::Unavailable(error.into())),
        }
    }

    /// Deletes every body of a tenant, whether or not the index has it.
    ///
    /// # Errors
    ///
    /// The object store is unavailable or denies access.
    pub async fn delete_tenant(&self, tenant: &str) -> Result<(), ClaimError> {
        cutoff::delete_tenant_until(self, tenant, i64::MAX).await
    }

    /// Writes, reads and deletes a test object.
    ///
    /// # Errors
    ///
    /// The bucket is missing or unreachable, or denies one of the three operations.
    pub async fn probe(&self) -> Result<(), ClaimError> {
        // No tenant's folder has a name with a dot.
        let path = self.object_path(&format!(".probe-{}", HostServices::new().new_envelope_id()));
        let probe = async {
            self.put(&path, "probe".into()).await?;
            let read = self.objects.head(&path).await;
            read.and(self.objects.delete(&path).await)
        };
        match timeout(TIMEOUT, probe).await {
            Ok(result) => result.map_err(|error| ClaimError::Unavailable(error.into())),
            Err(elapsed) => Err(ClaimError::Unavailable(elapsed.into())),
        }
    }

    /// Prepends the store's prefix to `path`. Tenant names and claim ids contain no character that
    /// could escape the folder.
    fn object_path(&self, path: &str) -> Path {
        path.split('/').fold(self.prefix.clone(), Path::join)
    }

    async fn store(
        &self,
        claim: &ClaimRef,
        envelope: &Envelope,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let path = path(claim);
        // Update the index first, so that a failure cannot leave a body that is never deleted.
        let is_known = match self.index.get() {
            Some(index) => index.add(&path, envelope).await?,
            None => false,
        };
        let object_path = self.object_path(&path);
        if !is_known || self.objects.head(&object_path).await.is_err() {
            self.put(&object_path, envelope.body().clone()).await?;
        }
        Ok(())
    }

    async fn put(&self, path: &Path, body: Bytes) -> Result<(), Error> {
        // Before every write, because the object store would recreate a deleted root as public.
        if let Some(folder) = self.folder.clone() {
            let created = spawn_blocking(move || create_private_root(&folder)).await;
            let created = created.unwrap_or_else(|panicked| Err(panicked.into()));
            created.map_err(|error| Error::Generic {
                store: "LocalFileSystem",
                source: error.into(),
            })?;
        }
        self.objects.put(path, body.into()).await.map(drop)
    }
}

/// Creates a folder that only this user can enter, unless it exists.
fn create_private_root(root: &std::path::Path) -> io::Result<()> {
    let missing = root.ancestors().take_while(|it| !it.exists()).count();
    let Some(parent) = root.parent().filter(|_| missing > 0) else {
        return Ok(());
    };

    fs::create_dir_all(parent)?;
    match DirBuilder::new().mode(0o700).create(root) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }

    // A body survives a crash only if the folders above it do.
    let mut changed = parent.ancestors().take(missing);
    changed.try_for_each(|folder| File::open(folder)?.sync_all())
}

impl fmt::Debug for ObjectClaimCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.objects, self.prefix)
    }
}

/// Returns the path of a body in its store: `<tenant>/<claim id>`.
pub fn path(claim: &ClaimRef) -> String {
    format!("{}/{}", claim.tenant(), claim.id())
}

fn claim_id(envelope: &Envelope) -> ClaimId {
    let digest = Sha256::new()
        .chain_update(envelope.id().as_bytes())
        .chain_update(envelope.sha256());
    let digest = digest.finalize();
    let number = digest
        .iter()
        .take(8)
        .fold(0, |number, byte| number << 8 | u64::from(*byte));
    ClaimId::new(envelope.received_at().unsigned_abs(), number, 0)
}

#[async_trait]
impl ClaimCheck for ObjectClaimCheck {
    async fn check_in(&self, envelope: &Envelope) -> Result<ClaimRef, SinkError> {
        let tenant = envelope.tenant_id().unwrap_or("default");
        let claim = ClaimRef::new(tenant, claim_id(envelope)).map_err(|error| {
            SinkError::permanent(
                "InvalidClaimTenant",
                "the body needs the claim check, and the name of its tenant is not valid in a \
                 claim reference",
            )
            .with_source(error)
        })?;

        let stored = timeout(TIMEOUT, self.store(&claim, envelope)).await;
        stored
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .map_err(|error| {
                SinkError::transient(
                    Outcome::NotStored,
                    "ClaimStoreUnavailable",
                    "cannot store a body at claim_check.url",
                )
                .with_source(error)
                .or_out_of_files()
            })?;
        Ok(claim)
    }

    async fn fetch(&self, claim: &ClaimRef) -> Result<Bytes, ClaimError> {
        let object_path = self.object_path(&path(claim));
        let read = async { self.objects.get(&object_path).await?.bytes().await };
        match timeout(TIMEOUT, read).await {
            Ok(Ok(body)) => Ok(body),
            Ok(Err(Error::NotFound { .. })) => Err(ClaimError::NotFound),
            Ok(Err(error)) => Err(ClaimError::Unavailable(error.into())),
            Err(elapsed) => Err(ClaimError::Unavailable(elapsed.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[tokio::test]
    async fn only_a_root_that_the_store_creates_is_private() {
        let mode = |path: &PathBuf| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let hook = Envelope::new(HostServices::new().new_envelope_id(), "github", 0, "body");
        for (exists, is_probed, expected) in [
            (false, false, 0o700),
            (false, true, 0o700),
            (true, false, 0o755),
            (true, true, 0o755),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let plain = folder.path().join("plain");
            fs::create_dir(&plain).unwrap();
            let root = folder.path().join("state/large bodies");
            if exists {
                fs::create_dir_all(&root).unwrap();
                fs::set_permissions(&root, fs::Permissions::from_mode(0o755)).unwrap();
            }

            let bodies = ObjectClaimCheck::at_url(&format!("file://{}/", root.display())).unwrap();
            if is_probed {
                bodies.probe().await.unwrap();
            }
            bodies.check_in(&hook).await.unwrap();

            assert_eq!(mode(&root), expected);
            assert_eq!(mode(&root.join("default")), mode(&plain));
            assert_eq!(mode(&folder.path().join("state")), mode(&plain));
        }
    }

    #[tokio::test]
    async fn a_tenant_name_that_is_invalid_in_a_reference_is_rejected() {
        let bodies = ObjectClaimCheck::at_url("file:///nowhere").unwrap();
        let id = HostServices::new().new_envelope_id();
        let envelope = Envelope::new(id, "github", 0, "a large body").with_tenant("../other");
        let error = bodies.check_in(&envelope).await.unwrap_err();
        assert_eq!(error.code(), "InvalidClaimTenant");
    }

    #[tokio::test]
    async fn deleting_a_tenant_leaves_the_bodies_of_others() {
        let folder = tempfile::tempdir().unwrap();
        let url = format!("file://{}", folder.path().display());
        let bodies = ObjectClaimCheck::at_url(&url).unwrap();
        let hook = Envelope::new(HostServices::new().new_envelope_id(), "github", 0, "body");
        let erased = bodies
            .check_in(&hook.clone().with_tenant("acme"))
            .await
            .unwrap();
        let other = bodies.check_in(&hook.with_tenant("acme2")).await.unwrap();

        for tenant in ["acme", "unknown", "", ".."] {
            bodies.delete_tenant(tenant).await.unwrap();
        }

        assert!(matches!(
            bodies.fetch(&erased).await,
            Err(ClaimError::NotFound)
        ));
        assert_eq!(bodies.fetch(&other).await.unwrap(), "body");
    }
}
