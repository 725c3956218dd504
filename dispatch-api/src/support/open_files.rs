//! Detects that the process, or the system, cannot open another file.

use std::error::Error;
use std::io;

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
