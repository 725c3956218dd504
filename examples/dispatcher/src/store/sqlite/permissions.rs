//! Removes other users' access to the files of a store, which hold payloads and secrets.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use rustix::process::geteuid;

use super::backup::replaced_files;
use super::path::sibling;

/// The permission bits of users who are neither the owner nor in the group.
const OTHERS: u32 = 0o007;

/// Why other users keep their access to a file.
#[derive(Debug, thiserror::Error)]
enum ExposedError {
    #[error("it belongs to another user")]
    Foreign,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Restricts the files of the resolved path `store` that exist, and warns of those that stay exposed.
///
/// Call it before SQLite opens the store, because a new log gets the store's permissions.
pub(super) fn exclude_others(store: &Path) {
    let files = ["", "-wal", "-shm", "-journal", ".lock"].map(|suffix| sibling(store, suffix));
    for file in files.into_iter().chain(replaced_files(store)) {
        if let Err(error) = restrict(&file, geteuid().as_raw()) {
            let file = file.display();
            tracing::warn!(%error, "every user has access to {file}: run `chmod o=` on it");
        }
    }
}

/// The group keeps its access, which a backup's user may need.
fn restrict(file: &Path, user: u32) -> Result<(), ExposedError> {
    // By its path, because closing a descriptor would release the process's locks on the file.
    let metadata = match file.symlink_metadata() {
        Ok(metadata) if metadata.is_file() && metadata.mode() & OTHERS != 0 => metadata,
        _ => return Ok(()),
    };
    if metadata.uid() != user {
        return Err(ExposedError::Foreign);
    }

    let permissions = Permissions::from_mode(metadata.mode() & !OTHERS);
    Ok(fs::set_permissions(file, permissions)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_of_another_user_is_left_alone_and_reported_if_it_is_exposed() {
        let owner = geteuid().as_raw();
        for (user, before, after, is_reported) in [
            (owner, 0o664, 0o660, false),
            (owner + 1, 0o664, 0o664, true),
            (owner + 1, 0o660, 0o660, false),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            fs::set_permissions(&file, Permissions::from_mode(before)).unwrap();

            assert_eq!(restrict(file.path(), user).is_err(), is_reported);
            assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, after);
        }
    }
}
