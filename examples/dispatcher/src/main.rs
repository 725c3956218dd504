//! See the library of this package.

use std::process::ExitCode;

/// A hook is many small allocations: this one needs less CPU for them than the system's.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    dispatcher::main()
}
