//! Finds the admin listener that a command uses.

use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use dispatch_api::plugin::Problems;

use crate::cli::args::DEFAULT_CONFIG;
use crate::config::{DEFAULT_ADMIN_PORT, admin_port};

/// The file names no usable port. The default one is no substitute, because another service that
/// accepts the same token may listen there.
#[derive(Debug, thiserror::Error)]
pub(super) enum UnknownPort {
    #[error("cannot find the admin port, so set --url or DISPATCHER_URL: {}: {problems}", .file.display())]
    Invalid { file: PathBuf, problems: Problems },
    #[error("{}: admin.port is 0, so set --url or DISPATCHER_URL to the address that `serve` printed", .0.display())]
    Dynamic(PathBuf),
}

/// The given URL, or else the loopback address with the port that `serve` would read from `config`
/// or from its default file.
pub(super) fn admin_url(url: Option<&str>, config: Option<&Path>) -> Result<String, UnknownPort> {
    if let Some(url) = url {
        return Ok(url.to_owned());
    }

    let port = match config {
        Some(file) => fixed_port(file)?,
        None => port_or_default(Path::new(DEFAULT_CONFIG))?,
    };
    // Never `admin.ip`: a file in the working directory must not send a token to another host.
    Ok(format!("http://{}:{port}", Ipv4Addr::LOCALHOST))
}

fn port_or_default(file: &Path) -> Result<u16, UnknownPort> {
    match file.symlink_metadata().map_err(|error| error.kind()) {
        // After `sudo -u`, the working directory is often one that the user cannot search.
        Err(io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied) => Ok(DEFAULT_ADMIN_PORT),
        _ => fixed_port(file),
    }
}

fn fixed_port(file: &Path) -> Result<u16, UnknownPort> {
    match admin_port(file) {
        Ok(0) => Err(UnknownPort::Dynamic(file.to_owned())),
        Ok(port) => Ok(port),
        Err(problems) => Err(UnknownPort::Invalid {
            file: file.to_owned(),
            problems,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_port_applies_only_if_no_file_sets_one() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join(DEFAULT_CONFIG);
        assert_eq!(port_or_default(&file).ok(), Some(4002));
        assert!(admin_url(None, Some(&file)).is_err());

        std::os::unix::fs::symlink("target.toml", &file).unwrap();
        assert_eq!(port_or_default(&file).ok(), None);

        for (text, expected) in [
            ("", Some(4002)),
            ("http.port = 5000", Some(4002)),
            ("admin.ip = '192.0.2.1'", Some(4002)),
            ("admin.port = 5002", Some(5002)),
            ("admin = 5002", None),
        ] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(port_or_default(&file).ok(), expected, "{text}");
        }
    }
}
