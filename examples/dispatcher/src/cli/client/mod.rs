//! The commands that use the admin API.

mod api;
mod dead_letters;
mod hooks;
mod names;
mod output;
mod quarantine;
mod replays;
mod sinks;
mod tenants;

use std::path::Path;

use anyhow::{Context as _, Result};
use host_common::terminal::{Exit, could_not_start, escape};

use self::api::Api;
use self::output::Output;
use super::args::operate::{Operate, WhichArgs};
use crate::admin::types::DeliveryFilter;

pub(crate) async fn run(command: Operate) -> Exit {
    let as_json = command.admin().json;
    match execute(command).await {
        Ok(output) => output.print(as_json),
        Err(error) => could_not_start(&escape(&format!("{error:#}"))),
    }
}

async fn execute(command: Operate) -> Result<Output> {
    let api = &Api::new(&command.admin().url)?;
    match command {
        Operate::DeadLetters { which, .. } => dead_letters::list(api, which.into()).await,
        Operate::Replay { which, rate, .. } => dead_letters::replay(api, which.into(), rate).await,
        Operate::Abandon {
            which,
            code,
            all,
            id,
            ..
        } => {
            let filter = DeliveryFilter {
                code,
                id: id.map(|id| id.parse()).transpose().context("invalid id")?,
                ..which.into()
            };
            dead_letters::abandon(api, filter, all).await
        }
        Operate::Pause { sink, .. } => sinks::pause(api, &sink).await,
        Operate::Resume { sink, .. } => sinks::resume(api, &sink).await,
        Operate::Blocked { which, .. } => sinks::blocked_keys(api, which.into()).await,
        Operate::Hooks { id: Some(id), .. } => hooks::show(api, &id).await,
        Operate::Hooks {
            which,
            state,
            limit,
            ..
        } => hooks::list(api, which, state, limit).await,
        Operate::Resend { id, sink, .. } => hooks::resend(api, id, sink).await,
        Operate::Explain { sample, .. } => hooks::explain(api, sample).await,
        Operate::Tenants { command, .. } => tenants::run(api, command).await,
        Operate::Quarantine { command, .. } => quarantine::run(api, command).await,
    }
}

impl From<WhichArgs> for DeliveryFilter {
    fn from(which: WhichArgs) -> Self {
        Self {
            source_id: which.source,
            tenant: which.tenant,
            sink: which.sink,
            ..Self::default()
        }
    }
}

/// Reads a file, or standard input for `-`.
fn read_input(path: &Path) -> Result<String> {
    if path == Path::new("-") {
        return std::io::read_to_string(std::io::stdin()).context("cannot read standard input");
    }
    std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}
