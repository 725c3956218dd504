//! Raises the limit of open files: each running command takes several of the worker's.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Commands inherit the limit, and some programs close every possible descriptor when they start.
/// That takes minutes at the hard limit of some containers, which is a billion.
const WANTED_FILES: u64 = 65_536;

/// Raises the soft limit as far as is wanted and allowed.
pub(crate) fn raise() {
    // The worker can run with the old limit, and reports each command that it cannot start.
    let _ = setrlimit(Resource::Nofile, raised(getrlimit(Resource::Nofile)));
}

/// In an [`Rlimit`], `None` means unlimited.
fn raised(limit: Rlimit) -> Rlimit {
    let allowed = limit.maximum.unwrap_or(u64::MAX).min(WANTED_FILES);
    Rlimit {
        current: limit.current.map(|current| current.max(allowed)),
        ..limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_soft_limit_is_raised_within_bounds_and_never_lowered() {
        let soft = |current, maximum| raised(Rlimit { current, maximum }).current;
        assert_eq!(soft(Some(1_024), Some(4_096)), Some(4_096));
        assert_eq!(soft(Some(1_024), Some(1 << 30)), Some(65_536));
        assert_eq!(soft(Some(256), None), Some(65_536));
        assert_eq!(soft(Some(100_000), None), Some(100_000));
        assert_eq!(soft(None, None), None);
    }
}
