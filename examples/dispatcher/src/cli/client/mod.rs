//! The commands that use the admin API.

mod address;
mod api;
mod attempts;
mod dashboard;
mod dead_letters;
mod history;
mod hooks;
mod names;
mod nodes;
pub(super) mod output;
mod quarantine;
mod replays;
mod search;
mod sinks;
mod sources;
mod status;
mod suggestions;
pub(super) mod tail;
mod tenants;
mod trigger;

use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use host_common::terminal::{Exit, could_not_start, escape, warn};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use self::address::admin_url;
use self::api::Api;
use self::names::Names;
use self::output::Output;
use self::suggestions::Suggestions;
use super::args::DashboardArgs;
use super::args::develop::TriggerArgs;
use super::args::operate::{Operate, WhichArgs};
use super::args::source::SourceArgs;
use crate::admin::types::{
    DeliveryFilter, LaneQuery, OutageQuery, RejectionQuery, SourceFilter, Time,
};

pub(crate) async fn run(command: Operate) -> Exit {
    let (as_json, names) = (command.admin().json, Names::of(&command));
    // It uses no service, and so needs no address.
    if let Operate::Explain { sample, .. } = &command
        && let Some(config) = &sample.config
    {
        let result = hooks::explain_offline(config, sample);
        return finish(as_json, &Suggestions::default(), result);
    }

    // The text of other commands can quote a hook, which must stay as it is.
    let is_advice = matches!(command, Operate::Status { .. } | Operate::Tenants { .. });
    let (api, suggestions) = client_for(command.admin().url.as_deref());

    let result = async {
        let api = &api?;
        let mut output = execute(api, command).await?;
        if is_advice {
            output.rewrite_lines(|line| suggestions.complete(line));
        }
        // Only a warning: scripts rely on the empty list and its exit status.
        if output.has_no_match
            && let Err(unknown) = names.check(api).await
        {
            warn(&escape(&suggestions.complete(&format!("{unknown:#}"))));
        }
        Ok(output)
    };
    finish(as_json, &suggestions, result.await)
}

pub(super) async fn source(SourceArgs { admin, command }: SourceArgs) -> Exit {
    let (api, suggestions) = client_for(admin.url.as_deref());
    let result = async { sources::run(&api?, command).await };
    finish(admin.json, &suggestions, result.await)
}

pub(super) async fn dashboard(DashboardArgs { url }: DashboardArgs) -> Exit {
    let (api, suggestions) = client_for(url.as_deref());
    let result = async { dashboard::link(&api?).await };
    finish(false, &suggestions, result.await)
}

pub(super) async fn trigger(args: TriggerArgs) -> Exit {
    // The hook itself can be sent without the admin listener.
    let url = admin_url(args.url.as_deref(), args.config.as_deref());
    let suggestions = url.as_deref().map(Suggestions::for_service);
    let suggestions = suggestions.unwrap_or_default();
    finish(args.json, &suggestions, trigger::run(args).await)
}

/// A client for the service at `url`, or else for that of the default file.
fn client_for(url: Option<&str>) -> (Result<Api>, Suggestions) {
    match admin_url(url, None) {
        Ok(url) => (Api::new(&url), Suggestions::for_service(&url)),
        Err(error) => (Err(error.into()), Suggestions::default()),
    }
}

fn finish(as_json: bool, suggestions: &Suggestions, result: Result<Output>) -> Exit {
    match result {
        Ok(mut output) => {
            for note in &mut output.notes {
                *note = suggestions.complete(note);
            }
            output.print(as_json)
        }
        Err(error) => could_not_start(&escape(&suggestions.complete(&format!("{error:#}")))),
    }
}

async fn execute(api: &Api, command: Operate) -> Result<Output> {
    match command {
        Operate::DeadLetters { which, .. } => dead_letters::list(api, which.into()).await,
        Operate::Replay { which, rate, .. } => replays::run(api, which, rate).await,
        Operate::Abandon { which, all, id, .. } => {
            let filter = DeliveryFilter {
                id: id.map(|id| id.parse()).transpose().context("invalid id")?,
                ..which.into()
            };
            dead_letters::abandon(api, filter, all).await
        }
        Operate::Pause { sink, .. } => sinks::pause(api, &sink).await,
        Operate::Resume { sink, .. } => sinks::resume(api, &sink).await,
        Operate::Blocked { which, .. } => sinks::blocked_keys(api, which.into()).await,
        Operate::Hooks {
            which,
            state,
            limit,
            id,
            ..
        } => search::run(api, which, state, id, limit).await,
        Operate::Status {
            tenant,
            limit,
            level,
            ..
        } => status::show(api, tenant, limit, variant_of(level)?).await,
        Operate::Lanes {
            sink,
            tenant,
            state,
            limit,
            ..
        } => {
            let query = LaneQuery {
                sink,
                tenant,
                state: variant_of(state)?,
                limit: Some(limit),
            };
            sinks::lanes(api, query).await
        }
        Operate::Rejections { tenant, since, .. } => {
            let since = Some(Time::Text(since));
            status::rejections(api, RejectionQuery { since, tenant }).await
        }
        Operate::Activity {
            period,
            sink,
            tenant,
            ..
        } => status::activity(api, period, sink, tenant).await,
        Operate::Outages {
            sink,
            tenant,
            since,
            ..
        } => {
            let query = OutageQuery {
                since: Some(Time::Text(since)),
                sink,
                tenant,
            };
            status::outages(api, query).await
        }
        Operate::Sources {
            tenant,
            search,
            limit,
            ..
        } => status::sources(api, SourceFilter { tenant, search }, limit).await,
        Operate::Nodes { .. } => nodes::list(api).await,
        Operate::Whoami { .. } => status::whoami(api).await,
        Operate::Replays { cancel: None, .. } => replays::list(api).await,
        Operate::Replays {
            cancel: Some(id), ..
        } => replays::cancel(api, &id).await,
        Operate::Discard { which, id, .. } => {
            dead_letters::discard(api, DeliveryFilter { id, ..which.into() }).await
        }
        Operate::Resend {
            sink, id, no_wait, ..
        } => hooks::resend(api, &id, sink, !no_wait).await,
        Operate::Explain { sample, .. } => hooks::explain(api, &sample).await,
        Operate::Tenants { command, .. } => tenants::run(api, command).await,
        Operate::Quarantine { command, .. } => quarantine::run(api, command).await,
    }
}

impl<More: clap::Args> From<WhichArgs<More>> for DeliveryFilter {
    fn from(which: WhichArgs<More>) -> Self {
        Self {
            source_id: which.source,
            tenant: which.tenant,
            deleted: which.deleted,
            sink: which.sink,
            code: which.code,
            since: which.since.map(Time::Text),
            until: which.until.map(Time::Text),
            ..Self::default()
        }
    }
}

/// Converts the value of a flag, which the parser has checked.
fn variant_of<T: DeserializeOwned>(name: Option<String>) -> Result<Option<T>> {
    Ok(serde_json::from_value(name.into())?)
}

fn parse_header(header: &str) -> Result<(String, String)> {
    let (name, value) = header
        .split_once(':')
        .context("--header: expected NAME: VALUE")?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}

/// Reads a file, or standard input for `-`.
fn read_bytes(path: &Path) -> Result<Vec<u8>> {
    if path != Path::new("-") {
        return std::fs::read(path).with_context(|| format!("cannot read {}", path.display()));
    }
    let mut bytes = Vec::new();
    let read = std::io::stdin().read_to_end(&mut bytes);
    read.context("cannot read standard input")?;
    Ok(bytes)
}

fn read_input(path: &Path) -> Result<String> {
    String::from_utf8(read_bytes(path)?).with_context(|| format!("cannot read {}", path.display()))
}

/// Reads the definition of a tenant or source.
fn read_object(file: &Path) -> Result<Map<String, Value>> {
    let text = host_common::document::text::decode(&read_bytes(file)?);
    let text = text.with_context(|| format!("cannot read {}", file.display()))?;
    let expected = format!(
        r#"{}: expected JSON such as {{"sinks":[…]}}"#,
        file.display()
    );
    // Parsed as any JSON first, because a type error would quote the input.
    let parsed = serde_json::from_str(&text);
    match parsed.with_context(|| expected.clone())? {
        Value::Object(definition) => Ok(definition),
        _ => bail!(expected),
    }
}
