//! The admin token of a user's services that have no `admin.auth`, and how commands find it.
//!
//! A folder holds the token, and one *record* for each running service. A record is named after the
//! service's address, contains the token, and is locked for as long as the service runs. Commands
//! take the token only from a locked record, so they never send it to another host, through a
//! tunnel, or to a process that has taken the port of a stopped service.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use rustix::process::geteuid;
use secrecy::{ExposeSecret as _, SecretString};
use sha2::{Digest as _, Sha256};
use tempfile::NamedTempFile;

const TOKEN_FILE: &str = "admin-token";
const RECORDS: &str = "listeners";
/// The state folder of the systemd unit and the container images, whose users have no home.
const SYSTEM_FOLDER: &str = "/var/lib/dispatcher";
const TOKEN_BYTES: usize = 32;

/// The token cannot be stored in this folder.
#[derive(Debug, thiserror::Error)]
#[error("{}: {cause}", .folder.display())]
pub(crate) struct StorageError {
    folder: PathBuf,
    cause: io::Error,
}

/// A stored token. Once it has a record, the user's commands find it, until it is dropped.
#[derive(Debug)]
pub(crate) struct Registration {
    pub(crate) token: SecretString,
    folder: PathBuf,
    address: SocketAddr,
    record: Option<NamedTempFile>,
}

impl Registration {
    /// Reads or creates the token, and tries to record that this process has bound `address`.
    pub(crate) fn new(address: SocketAddr) -> Result<Self, StorageError> {
        if let Some(folder) = chosen_folder() {
            return Self::in_folder(folder, address);
        }

        let system = Some(PathBuf::from(SYSTEM_FOLDER)).filter(|folder| is_own(folder));
        let durable = home_folder().into_iter().chain(system);
        Self::in_best_folder(durable, temporary_folder(), address)
    }

    /// Prefers the first folder that takes a record to the first that only has a token.
    fn in_best_folder(
        durable: impl Iterator<Item = PathBuf>,
        temporary: PathBuf,
        address: SocketAddr,
    ) -> Result<Self, StorageError> {
        let mut unrecorded = None;
        for registration in durable.filter_map(|folder| Self::in_folder(folder, address).ok()) {
            if registration.is_recorded() {
                return Ok(registration);
            }
            unrecorded.get_or_insert(registration);
        }

        match Self::in_folder(temporary, address) {
            Ok(registration) if registration.is_recorded() => Ok(registration),
            last => unrecorded.map_or(last, Ok),
        }
    }

    fn in_folder(folder: PathBuf, address: SocketAddr) -> Result<Self, StorageError> {
        let token = match create_own_folder(&folder).and_then(|()| load_or_create(&folder)) {
            Ok(token) => token,
            Err(cause) => return Err(StorageError { folder, cause }),
        };

        let mut registration = Self {
            token,
            folder,
            address,
            record: None,
        };
        // The token is valid without a record, and the next attempt reports the cause.
        _ = registration.record();
        Ok(registration)
    }

    /// The file that holds the token across restarts.
    pub(crate) fn path(&self) -> PathBuf {
        self.folder.join(TOKEN_FILE)
    }

    pub(crate) fn is_recorded(&self) -> bool {
        self.record.is_some()
    }

    /// Writes the record, unless it exists.
    pub(crate) fn record(&mut self) -> io::Result<()> {
        if self.is_recorded() {
            return Ok(());
        }

        let records = self.folder.join(RECORDS);
        create_own_folder(&records)?;
        delete_stale_records(&records);

        let mut record = NamedTempFile::with_prefix_in(record_prefix(self.address), records)?;
        // Before the write, because a record that has content and no lock is stale.
        record.as_file().lock()?;
        record.write_all(self.token.expose_secret().as_bytes())?;
        self.record = Some(record);
        Ok(())
    }
}

/// A running service that accepts the token.
pub(crate) struct LocalService {
    pub(crate) ip: IpAddr,
    pub(crate) token: SecretString,
}

/// Finds the user's running service at one of these addresses. Root also finds the system's.
pub(crate) fn find(ips: &[IpAddr], port: u16) -> Option<LocalService> {
    let system = Path::new(SYSTEM_FOLDER);
    let folders = chosen_folder().into_iter().chain(home_folder());
    let mut folders = folders.chain([system.to_owned(), temporary_folder()]);

    folders.find_map(|folder| {
        let owner = match folder == system && geteuid().is_root() {
            true => fs::metadata(system).ok()?.uid(),
            false => geteuid().as_raw(),
        };
        ips.iter().find_map(|&ip| {
            let token = recorded_token(&folder, owner, SocketAddr::new(ip, port))?;
            let ip = reachable(ip);
            Some(LocalService { ip, token })
        })
    })
}

/// The address at which this machine reaches a listener that is bound to `ip`.
pub(crate) fn reachable(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    }
}

fn chosen_folder() -> Option<PathBuf> {
    let state = PathBuf::from(std::env::var_os("XDG_STATE_HOME")?);
    state.is_absolute().then(|| state.join("dispatcher"))
}

fn home_folder() -> Option<PathBuf> {
    // Under `sudo`, HOME may still name the home of another user.
    let home = std::env::home_dir().filter(|home| home.is_absolute() && is_own(home))?;
    Some(home.join(".local/state/dispatcher"))
}

fn temporary_folder() -> PathBuf {
    std::env::temp_dir().join(format!("dispatcher-{}", geteuid().as_raw()))
}

fn is_own(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| metadata.uid() == geteuid().as_raw())
}

fn create_own_folder(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    match is_own(path) {
        true => Ok(()),
        false => Err(io::Error::other("the folder belongs to another user")),
    }
}

/// Replaces a token that is corrupt, or that other users could have read.
fn load_or_create(folder: &Path) -> io::Result<SecretString> {
    let path = folder.join(TOKEN_FILE);
    let load = || read_token(&open_private(&path, geteuid().as_raw())?);
    if let Some(token) = load() {
        return Ok(token);
    }

    let mut random = [0; TOKEN_BYTES];
    aws_lc_rs::rand::fill(&mut random).map_err(|_| io::Error::other("no random numbers"))?;
    let token = hex::encode(random);
    let mut file = NamedTempFile::new_in(folder)?;
    writeln!(file, "{token}")?;
    file.as_file().sync_all()?;

    if let Err(failed) = file.persist_noclobber(&path) {
        // Another service may just have created the file.
        if let Some(token) = load() {
            return Ok(token);
        }
        failed.file.persist(&path)?;
    }
    Ok(token.into())
}

/// Opens a regular file to which only `owner` has access.
fn open_private(path: &Path, owner: u32) -> Option<File> {
    // Opening a named pipe would otherwise block.
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW | OFlags::NONBLOCK;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty()).ok()?);
    let metadata = file.metadata().ok()?;
    let is_shared = metadata.mode() & 0o077 != 0;
    (metadata.is_file() && metadata.uid() == owner && !is_shared).then_some(file)
}

fn read_token(file: &File) -> Option<SecretString> {
    let mut text = String::new();
    file.take(1024).read_to_string(&mut text).ok()?;
    let token = text.trim();
    let is_valid = hex::decode(token).is_ok_and(|bytes| bytes.len() == TOKEN_BYTES);
    is_valid.then(|| token.into())
}

/// The name also identifies the machine and its network namespace, because a folder may be shared
/// with another machine or a container, in which the address belongs to another listener.
fn record_prefix(address: SocketAddr) -> String {
    let boot = fs::read("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let namespace = fs::read_link("/proc/self/ns/net").unwrap_or_default();
    let network = Sha256::new()
        .chain_update(boot)
        .chain_update(namespace.as_os_str().as_bytes())
        .finalize();

    let (ip, port) = (reachable(address.ip()), address.port());
    format!("{ip}_{port}_{}_", hex::encode(&network[..8]))
}

fn recorded_token(folder: &Path, owner: u32, address: SocketAddr) -> Option<SecretString> {
    let prefix = record_prefix(address);
    let entries = fs::read_dir(folder.join(RECORDS)).ok()?.flatten();
    entries
        .filter(|entry| entry.file_name().as_bytes().starts_with(prefix.as_bytes()))
        .filter_map(|entry| open_private(&entry.path(), owner))
        .filter(|record| matches!(record.try_lock_shared(), Err(TryLockError::WouldBlock)))
        .find_map(|record| read_token(&record))
}

/// Deletes the records of services that were killed.
fn delete_stale_records(records: &Path) {
    for entry in fs::read_dir(records).into_iter().flatten().flatten() {
        if let Some(record) = open_private(&entry.path(), geteuid().as_raw())
            && read_token(&record).is_some()
            && record.try_lock_shared().is_ok()
        {
            // Commands ignore a stale record, so a failure is harmless.
            _ = fs::remove_file(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn register(folder: &Path, address: &str) -> Registration {
        Registration::in_folder(folder.to_owned(), address.parse().unwrap()).unwrap()
    }

    #[test]
    fn only_the_owner_finds_the_token_and_only_at_the_address_of_a_service() {
        let (folder, user) = (tempfile::tempdir().unwrap(), geteuid().as_raw());
        let _services = ["127.0.0.1:4002", "0.0.0.0:5002"].map(|it| register(folder.path(), it));
        for (owner, address, expected) in [
            (user, "127.0.0.1:4002", true),
            (user + 1, "127.0.0.1:4002", false),
            (user, "127.0.0.1:400", false),
            (user, "127.0.0.2:4002", false),
            (user, "[::1]:4002", false),
            (user, "127.0.0.1:5002", true),
            (user, "192.0.2.1:5002", false),
        ] {
            let token = recorded_token(folder.path(), owner, address.parse().unwrap());
            assert_eq!(token.is_some(), expected, "{address}");
        }
    }

    #[test]
    fn a_folder_that_takes_no_record_is_used_only_if_no_other_does() {
        for (unwritable, expected, is_recorded) in [
            (&[][..], "home", true),
            (&["home"], "system", true),
            (&["home", "system"], "temporary", true),
            (&["home", "system", "temporary"], "home", false),
        ] {
            let root = tempfile::tempdir().unwrap();
            let folder = |name| root.path().join(name);
            for name in unwritable {
                fs::create_dir(folder(*name)).unwrap();
                fs::write(folder(*name).join(RECORDS), "").unwrap();
            }

            let durable = ["home", "system"].map(folder).into_iter();
            let address = "127.0.0.1:4002".parse().unwrap();
            let service = Registration::in_best_folder(durable, folder("temporary"), address);

            let service = service.unwrap();
            assert_eq!(service.path(), folder(expected).join(TOKEN_FILE));
            assert_eq!(service.is_recorded(), is_recorded, "{unwritable:?}");
        }
    }

    #[test]
    fn a_token_is_replaced_only_if_it_is_corrupt_or_exposed() {
        let stored = "ab".repeat(TOKEN_BYTES);
        for (text, mode, is_reused) in [
            (&*stored, 0o600, true),
            (&stored, 0o400, true),
            (&stored, 0o640, false),
            (&stored, 0o604, false),
            ("abab", 0o600, false),
            ("", 0o600, false),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join(TOKEN_FILE);
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();

            let service = register(folder.path(), "127.0.0.1:4002");

            let token = service.token.expose_secret();
            assert_eq!(token == text, is_reused, "{text} {mode:o}");
            assert_eq!(fs::read_to_string(&path).unwrap().trim(), token);
            assert_eq!(fs::metadata(&path).unwrap().mode() & 0o077, 0);
        }
    }
}
