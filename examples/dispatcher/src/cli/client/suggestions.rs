//! Adds the caller's `--url` to the commands that a response suggests.

use clap::CommandFactory as _;

use super::address::admin_url;
use super::api::parse_url;
use crate::cli::args::Cli;
use crate::status::text::argument;

const URL_VARIABLE: &str = "DISPATCHER_URL";

/// Makes suggested commands reach the service that suggested them.
#[derive(Default)]
pub(super) struct Suggestions {
    /// Absent if a command reaches that service without it.
    url: Option<String>,
}

impl Suggestions {
    pub(super) fn for_service(url: &str) -> Self {
        let implied = admin_url(std::env::var(URL_VARIABLE).ok().as_deref(), None);
        Self::unless_implied(url, implied.ok().as_deref())
    }

    fn unless_implied(url: &str, implied: Option<&str>) -> Self {
        let implied = implied.and_then(parse_url);
        let url = parse_url(url).filter(|url| implied.as_ref() != Some(url));
        let url = url.map(|url| {
            // The origin omits the password, which is a token.
            let origin = url.origin().ascii_serialization();
            let url = origin + url.path().trim_end_matches('/');
            match argument(&url.replace('/', "")).starts_with('\'') {
                true => argument(&url),
                false => url,
            }
        });
        Self { url }
    }

    /// Completes a command on a line that starts with `$`, or the commands between backticks.
    pub(super) fn complete(&self, line: &str) -> String {
        if let Some(command) = line.strip_prefix("  $ ") {
            return format!("  $ {}", self.command(command));
        }
        let parts = line
            .split('`')
            .enumerate()
            .map(|(index, part)| match index % 2 {
                0 => part.to_owned(),
                _ => self.command(part),
            });
        Vec::from_iter(parts).join("`")
    }

    fn command(&self, command: &str) -> String {
        match &self.url {
            Some(url) if uses_admin_api(command) => format!("{command} --url {url}"),
            _ => command.to_owned(),
        }
    }
}

fn uses_admin_api(command: &str) -> bool {
    let Some(arguments) = command.strip_prefix("dispatcher ") else {
        return false;
    };
    let (cli, name) = (Cli::command(), arguments.split(' ').next());
    let subcommand = name.and_then(|name| cli.find_subcommand(name));
    let mut arguments = subcommand
        .into_iter()
        .flat_map(clap::Command::get_arguments);
    arguments.any(|argument| argument.get_env().is_some_and(|name| name == URL_VARIABLE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_gets_the_url_only_if_it_takes_one_and_would_go_elsewhere() {
        const STATUS: &str = "  $ dispatcher status";
        for (url, line, expected) in [
            ("db:1", STATUS, "  $ dispatcher status --url http://db:1"),
            ("implied:1", STATUS, STATUS),
            ("db:1", "  $ dispatcher check", "  $ dispatcher check"),
            (
                "https://user:token@db/admin/",
                STATUS,
                "  $ dispatcher status --url https://db/admin",
            ),
            (
                "[::1]:1",
                STATUS,
                "  $ dispatcher status --url 'http://[::1]:1'",
            ),
            (
                "db:1",
                "see `dispatcher tenants list`, `acme` and `dispatcher schema`",
                "see `dispatcher tenants list --url http://db:1`, `acme` and `dispatcher schema`",
            ),
        ] {
            let suggestions = Suggestions::unless_implied(url, Some("http://implied:1"));
            assert_eq!(suggestions.complete(line), expected);
        }
    }
}
