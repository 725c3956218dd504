//! Runs the program's commands and returns their exit status.

pub(crate) mod args;
mod backup;
mod check;
mod client;
#[cfg(feature = "dev-tools")]
mod dev;
mod environment;
mod explain;
mod listen;
mod plural;
pub(crate) mod send;
mod serve;
mod sign_in;
mod sinks;

use std::process::ExitCode;

use dispatch_api::plugin::Registry;
use host_common::terminal::{Exit, could_not_start, log, log_errors, print};
use host_common::traces;
use serde_json::json;

use self::args::{Cli, Command, parser};
use crate::{admin, config, open_files, store};

/// Runs the `dispatcher` command line with every plugin that is linked into the program.
///
/// ```no_run
/// fn main() -> std::process::ExitCode {
///     dispatcher::main()
/// }
/// ```
#[must_use]
pub fn main() -> ExitCode {
    main_at_commit("")
}

/// Like [`main`], with the commit that `--version` prints unless it is empty.
#[must_use]
pub fn main_at_commit(commit: &str) -> ExitCode {
    let mut command = parser::command();
    if !commit.is_empty() {
        let version = format!("{} ({commit})", env!("CARGO_PKG_VERSION"));
        command = command.version(&*version.leak());
    }
    let cli = parser::parse(command).unwrap_or_else(|error| error.exit());
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => return could_not_start(&format!("cannot start: {error}")).into(),
    };
    let exit = runtime.block_on(run(cli));
    // A blocked read of standard input must not keep the process alive.
    runtime.shutdown_background();
    exit.into()
}

/// Runs a command to completion and returns its exit status. Errors are written to standard error.
pub async fn run(cli: Cli) -> Exit {
    match cli.command {
        // It prints failures and rejections itself.
        Command::Listen(_) => log_errors(cli.log),
        _ => log(cli.log),
    }
    open_files::raise_limit();
    let registry = match Registry::linked() {
        Ok(registry) => registry,
        Err(error) => return could_not_start(&error),
    };

    let exit = match cli.command {
        #[cfg(feature = "dev-tools")]
        Command::Demo => dev::demo::run().await,
        Command::Serve { config } => serve::run(&config, &registry).await,
        Command::Send(args) => {
            let sent = send::run(args, &registry).await;
            sent.unwrap_or_else(|problem| could_not_start(&problem))
        }
        Command::Check { config, live } => check::run(&config, live, &registry).await,
        Command::Schema {
            url,
            serve,
            enqueue,
        } => match store::install(&url, &serve, &enqueue).await {
            Ok(version) => print(&format!("the schema `dispatch` is at version {version}\n")),
            Err(problem) => could_not_start(&problem),
        },
        Command::Backup { store, output } => backup::create(store, &output),
        Command::Restore { store, input } => backup::restore(store, &input).await,
        Command::Operate(command) => client::run(command).await,
        Command::ConfigSchema => {
            let schemas =
                json!({ "file": config::schema(), "sink": config::sink_options_schema() });
            print(&format!("{schemas:#}\n"))
        }
        Command::Sinks { json } => sinks::list(&registry, json),
        #[cfg(feature = "dev-tools")]
        Command::Sqs { addr, queues } => dev::sqs::serve(addr, &queues).await,
        Command::Listen(args) => listen::run(args, &registry).await,
        Command::Trigger(args) => client::trigger(args).await,
        Command::Source(args) => client::source(args).await,
        Command::Openapi => print(&format!("{:#}\n", json!(admin::openapi_document()))),
        Command::Completions(args) => {
            let mut script = Vec::new();
            clap_complete::generate(
                args.shell,
                &mut parser::command(),
                "dispatcher",
                &mut script,
            );
            print(&String::from_utf8_lossy(&script))
        }
        Command::Dashboard(args) => client::dashboard(args).await,
    };

    traces::flush().await;
    exit
}
