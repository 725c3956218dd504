//! Parses the program's command line: the public commands and the added ones.

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _, Subcommand as _};
use host_common::terminal::LogFormat;

use super::added::Added;
use super::{Cli, help};

pub(crate) enum Invocation {
    Public(Cli),
    Added { log: LogFormat, command: Added },
}

pub(crate) fn command() -> clap::Command {
    let mut root = Cli::command();
    let added = Added::augment_subcommands(clap::Command::new("added"));
    for command in added.get_subcommands() {
        root = match root.find_subcommand(command.get_name()) {
            Some(_) => root.mut_subcommand(command.get_name(), |_| command.clone()),
            None => root.subcommand(command.clone()),
        };
    }
    help::complete(root)
}

impl Invocation {
    pub(crate) fn read(matches: &ArgMatches) -> Result<Self, clap::Error> {
        match matches.subcommand() {
            Some((name, _)) if Added::has_subcommand(name) => Ok(Self::Added {
                log: matches.get_one("log").copied().unwrap_or_default(),
                command: Added::from_arg_matches(matches)?,
            }),
            // `conflicts_with` would also reject a URL from the environment.
            Some(("explain", args))
                if args.contains_id("config")
                    && args.value_source("url") == Some(ValueSource::CommandLine) =>
            {
                let message = "the argument '--config <FILE>' cannot be used with '--url <URL>'\n";
                Err(clap::Error::raw(ErrorKind::ArgumentConflict, message))
            }
            _ => Cli::from_arg_matches(matches).map(Self::Public),
        }
    }
}
