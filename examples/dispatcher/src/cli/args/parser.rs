//! The program's parser: [`Cli`], with the help pages, the full `resend` and a check that clap cannot
//! express.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _};

use super::resend::ResendArgs;
use super::{Cli, Command, Operate, help};

pub(crate) fn command() -> clap::Command {
    help::complete(Cli::command().mut_subcommand("resend", ResendArgs::augment))
}

/// Adds the option that a stray argument of the program was probably meant for.
pub(crate) fn with_tip(mut error: clap::Error) -> clap::Error {
    let is_stray = matches!(
        error.get(ContextKind::InvalidArg),
        Some(ContextValue::String(argument)) if !argument.starts_with('-')
    );
    if error.kind() != ErrorKind::UnknownArgument || !is_stray {
        return error;
    }
    let partial = command().ignore_errors(true).try_get_matches().ok();
    let tip = match partial.as_ref().and_then(ArgMatches::subcommand_name) {
        Some("check" | "serve") => "to name the configuration file, use '--config <FILE>'",
        Some("trigger") => {
            "to set the event type, use '--event-type <TYPE>'; to send a file, '--body <FILE>'"
        }
        _ => return error,
    };
    error.insert(
        ContextKind::Suggested,
        ContextValue::StyledStrs(vec![tip.into()]),
    );
    error
}

pub(crate) fn read(matches: &ArgMatches) -> Result<Cli, clap::Error> {
    // `conflicts_with` would also reject a URL from the environment.
    if let Some(("explain", args)) = matches.subcommand()
        && args.contains_id("config")
        && args.value_source("url") == Some(ValueSource::CommandLine)
    {
        let message = "the argument '--config <FILE>' cannot be used with '--url <URL>'\n";
        return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
    }
    let mut cli = Cli::from_arg_matches(matches)?;
    if let Command::Operate(Operate::Resend { more, .. }) = &mut cli.command
        && let Some((_, args)) = matches.subcommand()
    {
        *more = ResendArgs::read(args);
    }
    Ok(cli)
}
