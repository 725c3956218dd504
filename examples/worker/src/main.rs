//! The `worker` program, with the plugins of its library.

fn main() -> std::process::ExitCode {
    worker::main()
}
