//! The program's parser: [`Cli`], with the help pages and the checks that clap cannot express.

use std::ffi::OsString;
use std::path::Path;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _};

use super::{Cli, DEFAULT_CONFIG, help};

pub(crate) fn command() -> clap::Command {
    help::complete(with_hyphenated_names(Cli::command()))
}

/// Lets the names in suggested commands begin with a hyphen. A command that creates or deletes
/// something needs `--` before such a name, so that it never acts on a mistyped option.
fn with_hyphenated_names(command: clap::Command) -> clap::Command {
    let is_resume = command.get_name() == "resume";
    command
        .mut_args(|arg| {
            let is_name = match arg.get_long() {
                Some(option) => matches!(option, "tenant" | "sink" | "source"),
                None => is_resume,
            };
            match is_name {
                true => arg.allow_hyphen_values(true),
                false => arg,
            }
        })
        .mut_subcommands(with_hyphenated_names)
}

/// Parses the program's arguments.
pub(crate) fn parse(mut command: clap::Command) -> Result<Cli, clap::Error> {
    let mut words = Vec::from_iter(std::env::args_os());
    let mut matches = command.try_get_matches_from_mut(&words);
    // Only after an error, because `sources create` alone is a search.
    let is_source = |pair: &[OsString]| {
        pair[0] == "sources" && matches!(pair[1].to_str(), Some("create" | "show" | "delete"))
    };
    if matches.is_err()
        && let Some(index) = words.windows(2).position(is_source)
    {
        words[index] = "source".into();
        matches = command.try_get_matches_from(words);
    }
    let matches = matches.map_err(with_tip)?;

    if let Some((name @ ("send" | "backup" | "restore"), args)) = matches.subcommand()
        && args.value_source("config") == Some(ValueSource::DefaultValue)
        && (name == "send" || !args.contains_id("store"))
        && !Path::new(DEFAULT_CONFIG).exists()
    {
        let message = format!("this folder has no {DEFAULT_CONFIG}: use '--config <FILE>'\n");
        return Err(clap::Error::raw(
            ErrorKind::MissingRequiredArgument,
            message,
        ));
    }
    read(&matches)
}

/// Adds what a stray argument of the program was probably meant for.
fn with_tip(mut error: clap::Error) -> clap::Error {
    // clap would suggest `replay`, which sends every dead letter again.
    if error.get(ContextKind::InvalidSubcommand) == Some(&ContextValue::String("reload".into())) {
        let message =
            "there is no command 'reload': run 'kill -HUP PID' with the process id of 'serve'\n";
        return clap::Error::raw(ErrorKind::InvalidSubcommand, message);
    }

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

pub(super) fn read(matches: &ArgMatches) -> Result<Cli, clap::Error> {
    // `conflicts_with` would also reject a URL from the environment.
    if let Some(("explain", args)) = matches.subcommand()
        && args.contains_id("config")
        && args.value_source("url") == Some(ValueSource::CommandLine)
    {
        let message = "the argument '--config <FILE>' cannot be used with '--url <URL>'\n";
        return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
    }
    Cli::from_arg_matches(matches)
}
