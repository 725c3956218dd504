//! See the library of this package.

use std::process::ExitCode;

/// A hook is many small allocations: this one needs less CPU for them than the system's.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// From the build's environment, from `build.rs`, or else from the checkout.
fn commit() -> &'static str {
    let checkout = git_version::git_version!(args = ["--always", "--exclude=*"], fallback = "");
    let given = option_env!("DISPATCHER_COMMIT").filter(|commit| !commit.is_empty());
    given.unwrap_or(checkout)
}

fn main() -> ExitCode {
    dispatcher::__private::main_at_commit(commit())
}
