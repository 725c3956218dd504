//! Groups the commands on the first help page, and adds examples to every page.

use clap::Command;

const GROUPS: [(&str, &str); 7] = [
    ("Run", "serve send check"),
    ("Develop", "listen trigger explain demo sqs"),
    (
        "Monitor",
        "status dashboard lanes rejections activity outages nodes whoami",
    ),
    (
        "Find and repair hooks",
        "hooks resend dead-letters replay replays discard blocked abandon quarantine",
    ),
    ("Manage routes", "sources source tenants pause resume"),
    ("Maintain the store", "backup restore schema"),
    ("Reference", "plugins config-schema openapi completions"),
];

/// Each line appears on the pages of the commands that it names.
const EXAMPLES: &str = "\
dispatcher serve
dispatcher serve -c /etc/dispatcher.toml --log json
dispatcher send --input hooks.ndjson --dead-letters failed.ndjson
dispatcher check
dispatcher check -c /etc/dispatcher.toml --live
DISPATCHER_SECRET=whsec_test dispatcher listen --provider stripe --to localhost:3000/hooks
dispatcher listen --provider github --to 3000 --print-config > dispatcher.toml
DISPATCHER_SECRET=whsec_test dispatcher trigger stripe --event-type payment_intent.created
dispatcher trigger github --tenant acme --body push.json
dispatcher explain -c dispatcher.toml --source github -H X-GitHub-Event:push push.json
dispatcher demo
dispatcher sqs --queue hooks --queue orders.fifo
dispatcher status
dispatcher status --level critical --url https://dispatcher.internal
dispatcher dashboard
dispatcher dashboard --url 127.0.0.1:5002
dispatcher lanes --state down
dispatcher rejections --since 24h
dispatcher activity --period 1h --sink main
dispatcher outages --since 12h
dispatcher nodes
dispatcher whoami
dispatcher hooks --source stripe --state dead --since 2h
dispatcher hooks --text 4711
dispatcher hooks evt_123 --body
dispatcher resend evt_123
dispatcher resend 0199f3a0-4c11-7b2e-9d10-6f2a7c55e901 --sink main
dispatcher dead-letters --tenant acme
dispatcher replay --sink main --since 2h --dry-run
dispatcher replay --to archive --since 2026-01-01
dispatcher replays
dispatcher discard --sink main --code HookRefused
dispatcher blocked --sink orders
dispatcher abandon --sink main --tenant acme
dispatcher quarantine list --source github
dispatcher quarantine show 0199f3a0-4c11-7b2e-9d10-6f2a7c55e901 --body
dispatcher quarantine release --source github
dispatcher quarantine discard --until 7d
dispatcher sources --tenant acme
DISPATCHER_SECRET=whsec_test dispatcher source create acme billing --provider stripe
dispatcher source create acme shop --file shop.json --dry-run
dispatcher source show acme billing
dispatcher source delete acme billing --dead-letter
dispatcher tenants list
dispatcher tenants show acme
dispatcher tenants sources acme
dispatcher tenants set acme sinks.json --dry-run
dispatcher tenants pause acme
dispatcher tenants resume acme
dispatcher tenants delete acme --dead-letter
dispatcher tenants set acme sinks.json --reuse
dispatcher pause main
dispatcher resume main
dispatcher backup backup.db
dispatcher restore -c /etc/dispatcher.toml backup.db
dispatcher schema --url postgres://owner@db/hooks --serve dispatcher
dispatcher plugins --json
dispatcher config-schema > schema.json
dispatcher openapi > openapi.json
dispatcher completions bash > ~/.local/share/bash-completion/completions/dispatcher
dispatcher completions fish > ~/.config/fish/completions/dispatcher.fish";

const FIRST_STEPS: &str = "\
Examples:
  DISPATCHER_SECRET=whsec_test dispatcher listen --provider stripe --to localhost:3000/hooks
  DISPATCHER_SECRET=whsec_test dispatcher trigger stripe
  dispatcher help replay";

pub(super) fn complete(root: Command) -> Command {
    // clap lists all subcommands under one heading.
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{}{}\n{{options}}{{after-help}}",
        groups(&root),
        heading(&root, "Options"),
    );
    root.help_template(template)
        .after_help(FIRST_STEPS)
        .mut_subcommands(|command| with_examples(command, "dispatcher"))
}

fn heading(root: &Command, title: &str) -> String {
    let style = root.get_styles().get_header();
    format!("{style}{title}:{style:#}")
}

fn groups(root: &Command) -> String {
    let style = root.get_styles().get_literal();
    let mut text = String::new();
    for (title, names) in GROUPS {
        text.push_str(&format!("{}\n", heading(root, title)));
        // A build may lack some commands.
        for command in names.split(' ').filter_map(|it| root.find_subcommand(it)) {
            let about = command.get_about().unwrap_or_default();
            let name = command.get_name();
            text.push_str(&format!("  {style}{name:15}{style:#}{about}\n"));
        }
        text.push('\n');
    }
    text
}

fn with_examples(command: Command, parent: &str) -> Command {
    let path = format!("{parent} {}", command.get_name());
    let mut text = match command.get_after_help() {
        Some(own) => format!("{own}\n\nExamples:"),
        None => "Examples:".to_owned(),
    };
    let names_command = |line: &&str| format!("{line} ").contains(&format!("{path} "));
    for line in EXAMPLES.lines().filter(names_command) {
        text.push_str(&format!("\n  {line}"));
    }
    command
        .after_help(text)
        .mut_subcommands(|command| with_examples(command, &path))
}
