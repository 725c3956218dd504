//! Divides the open files among busy sinks, and detects that no further file can be opened.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Above its initial limit, a sink may have this many requests for each file that is still free.
/// Busy sinks thus converge to equal shares, and leave some files to one that becomes busy.
const REQUESTS_PER_FREE_FILE: usize = 15;

/// The files that the requests of one host may use.
#[derive(Clone, Debug)]
pub(crate) struct FileBudget {
    pub(crate) files: usize,
    /// The number of the host's connections that have a request.
    pub(crate) busy: Arc<AtomicUsize>,
}

impl FileBudget {
    /// How many requests a sink may have above its initial limit.
    pub(crate) fn spare_requests(&self) -> usize {
        let free = self.files.saturating_sub(self.busy.load(Relaxed));
        free.saturating_mul(REQUESTS_PER_FREE_FILE)
    }
}

/// Whether `error` or one of its causes is "too many open files".
pub(crate) fn is_shortage(error: &(dyn Error + 'static)) -> bool {
    let Some(error) = error.downcast_ref::<io::Error>() else {
        return error.source().is_some_and(is_shortage);
    };
    // `source` skips the error that an `io::Error` wraps.
    match error.get_ref() {
        Some(inner) => is_shortage(inner),
        None => is_shortage_code(error),
    }
}

/// Whether the process has no files to spare at this moment.
#[must_use]
pub fn is_out_of_files() -> bool {
    // This takes four files, because an operation that failed has released those that it did get.
    let pipes = io::pipe().and_then(|first| Ok((first, io::pipe()?)));
    pipes.is_err_and(|error| is_shortage_code(&error))
}

#[cfg(unix)]
fn is_shortage_code(error: &io::Error) -> bool {
    use rustix::io::Errno;

    matches!(
        Errno::from_io_error(error),
        Some(Errno::MFILE | Errno::NFILE)
    )
}

#[cfg(not(unix))]
fn is_shortage_code(_: &io::Error) -> bool {
    false
}
