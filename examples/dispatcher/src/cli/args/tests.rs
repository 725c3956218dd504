//! The help pages.

use clap::Command;
use clap::error::ErrorKind;

use super::parser::{command, read};

fn check_examples(page: &Command) {
    let text = page.get_after_help().unwrap().to_string();
    let (_, examples) = text.split_once("Examples:").unwrap();
    assert!(!examples.is_empty(), "{} has no example", page.get_name());
    for example in examples.trim().lines() {
        let words = example.split_whitespace();
        let words = words.skip_while(|word| *word != "dispatcher");
        match command().try_get_matches_from(words.take_while(|word| *word != ">")) {
            Ok(matches) => assert!(read(&matches).is_ok(), "{example}"),
            Err(error) => assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{example}: {error}"),
        }
    }
    page.get_subcommands().for_each(check_examples);
}

#[test]
fn every_help_page_has_examples_that_parse() {
    command().debug_assert();
    check_examples(&command());
}

#[test]
fn the_first_page_lists_every_command_once() {
    let page = command().render_help().to_string();
    for name in command().get_subcommands().map(Command::get_name) {
        assert_eq!(page.matches(&format!("\n  {name} ")).count(), 1, "{name}");
    }
}

#[test]
fn a_suggested_command_accepts_a_name_that_begins_with_a_hyphen() {
    for (line, is_valid) in [
        ("tenants resume -Xk3 --url localhost:1", true),
        ("tenants resume --dry-run -Xk3", true),
        ("resume -Xk3:main", true),
        ("lanes --tenant -Xk3 --sink -Xk3:main", true),
        ("tenants delete -- -Xk3", true),
        ("tenants delete --erse", false),
        ("tenants set --resue sinks.json", false),
    ] {
        let words = ["dispatcher"].into_iter().chain(line.split(' '));
        let parsed = command().try_get_matches_from(words);
        assert_eq!(parsed.is_ok(), is_valid, "{line}");
    }
}
