//! `dispatcher check`: validates a configuration, and optionally its destinations.

use std::path::Path;
use std::time::Duration;

use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::routes::{RouteTable, TenantRoutes};
use futures_util::future::join_all;
use host_common::terminal::{Exit, could_not_start, print, problems_in};
use tokio::time::{Instant, timeout_at};

use crate::config::Config;
use crate::store::{self, Location, reason};

pub(super) async fn run(path: &Path, live: bool, registry: &Registry) -> Exit {
    let config = match Config::load(path, registry, HostServices::new()) {
        Ok(config) => config,
        Err(problems) => return could_not_start(&problems_in(path, &problems)),
    };
    if let Some(settings) = &config.store {
        store::warn_about_path(&settings.location);
    }
    if live
        && let Some(kept) = &config.store
        && let Location::Postgres(server) = &kept.location
        && let Err(problem) = store::connect_to(server).await
    {
        return could_not_start(&format!("the store {}: {problem}", kept.location));
    }
    let sinks = config.sinks.iter().map(|sink| &*sink.name);
    let sinks = sinks.collect::<Vec<_>>().join(", ");
    let told = print(&format!("{}: valid; sinks: {sinks}\n", path.display()));
    match live {
        true => ask_sinks(config.routes).await,
        false => told,
    }
}

/// How long a destination may take to answer.
const PATIENCE: Duration = Duration::from_secs(10);

/// Asks all destinations at once, and prints a line for each.
async fn ask_sinks(routes: RouteTable) -> Exit {
    let sinks = TenantRoutes::new(routes).sinks();
    let deadline = Instant::now() + PATIENCE;
    let asked = sinks.iter().map(async |sink| {
        let answer = timeout_at(deadline, sink.check(deadline)).await;
        let answer = match answer {
            Ok(None) => return (true, format!("{}: cannot be asked\n", sink.name())),
            Ok(Some(Ok(()))) => return (true, format!("{}: there\n", sink.name())),
            Ok(Some(Err(error))) => format!("{}: {}", error.code(), reason(&error)),
            Err(_) => format!("no answer within {} seconds", PATIENCE.as_secs()),
        };
        (false, format!("{}: {answer}\n", sink.name()))
    });
    let answers = join_all(asked).await;
    let text: String = answers.iter().map(|(_, line)| &**line).collect();
    match (print(&text), answers.iter().all(|(is_there, _)| *is_there)) {
        (Exit::Done, false) => Exit::CouldNotStart,
        (told, _) => told,
    }
}
