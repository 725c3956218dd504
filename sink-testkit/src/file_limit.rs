//! The process's limit of open files. Its usual soft value, 256 or 1,024, is too low for tests that
//! hold both ends of their connections.

/// Raises the soft limit, and returns the new one if there is any.
#[cfg(unix)]
pub(crate) fn raise() -> Option<usize> {
    use rustix::process::{Resource, getrlimit, setrlimit};

    // macOS reports an unlimited maximum, but may reject a limit above this.
    const ENOUGH: u64 = 10_240;

    let mut limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.unwrap_or(ENOUGH).min(ENOUGH);
    limit.current = Some(limit.current?.max(wanted));
    // If this fails, the caller gets the old limit.
    let _ = setrlimit(Resource::Nofile, limit);

    getrlimit(Resource::Nofile).current?.try_into().ok()
}

#[cfg(not(unix))]
pub(crate) fn raise() -> Option<usize> {
    None
}
