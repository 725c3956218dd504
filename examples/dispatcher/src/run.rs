//! Runs the program's commands and returns their exit status.

use std::path::Path;
use std::time::Duration;

use dispatch_api::dispatch::Stop;
use dispatch_api::plugin::{HostServices, Problems, Registry};
use dispatch_api::routes::{RouteTable, TenantRoutes};
use futures_util::future::join_all;
use metrics_exporter_prometheus::PrometheusHandle;
use tokio::time::{Instant, timeout_at};

use crate::cli::{Cli, Command, SendArgs};
use crate::config::{Access, Config};
use crate::dead_letters::DeadLetters;
use crate::health::Health;
use crate::input::Input;
use crate::operate::{commands, record_metrics};
use crate::report::Summary;
use crate::send::{Output, drain_deadline, send};
use crate::signals::Signals;
use crate::store::{self, Location, Sqlite, Store, StoreError, reason};
use crate::terminal::{Exit, could_not_start, log, print, problems_in, tell};
use crate::{backup, demo, operate, serve, sinks, sqs, traces};

/// Runs a command to its end. What went wrong is on standard error.
pub async fn run(cli: Cli) -> Exit {
    log(cli.log);
    let registry = match Registry::linked() {
        Ok(registry) => registry,
        Err(error) => return could_not_start(&error),
    };
    let exit = match cli.command {
        Command::Demo => demo::run().await,
        Command::Serve { config } => serve::run(&config, &registry).await,
        Command::Send(args) => {
            let sent = run_send(args, &registry).await;
            sent.unwrap_or_else(|problem| could_not_start(&problem))
        }
        Command::Check { config, live } => check(&config, live, &registry).await,
        Command::Schema {
            url,
            serve,
            enqueue,
        } => match store::install(&url, &serve, &enqueue).await {
            Ok(version) => print(&format!("the schema `dispatch` is of version {version}\n")),
            Err(problem) => could_not_start(&problem),
        },
        Command::Backup { store, output } => backup::create(store, &output),
        Command::Restore { store, input } => backup::restore(store, &input),
        Command::Operate(asks) => commands::run(asks).await,
        Command::Sinks { json } => sinks::list(&registry, json),
        Command::Sqs { addr, queues } => sqs::serve(addr, &queues).await,
    };
    traces::flush().await;
    exit
}

async fn check(path: &Path, live: bool, registry: &Registry) -> Exit {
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

async fn run_send(args: SendArgs, registry: &Registry) -> Result<Exit, String> {
    let metrics = args.metrics_addr.map(|_| record_metrics(Some("default")));
    let metrics = metrics.transpose().map_err(|error| error.to_string())?;
    let (config, store) = open_for_send(&args.config, registry).await?;
    let summary = send_input(args, config, store.clone(), metrics).await;
    serve::close(&Store::Sqlite(store)).await;
    let summary = summary?;
    tell(&summary);
    Ok(match summary.is_complete() {
        true => Exit::Done,
        false => Exit::SomeNotDelivered,
    })
}

async fn send_input(
    args: SendArgs,
    config: Config,
    store: Sqlite,
    metrics: Option<PrometheusHandle>,
) -> Result<Summary, String> {
    // Whoever starts it again has mended what was wrong.
    let position = async {
        store.revive_dead_letters().await?;
        store.position(&Input::name_of(&args.input)).await
    };
    let read = position.await.map_err(|error| error.to_string())?;
    let path = args.input.display();
    let input = Input::open(&args.input, read).await;
    let input = input.map_err(|error| format!("cannot read {path}: {error}"))?;
    let stop = Stop::new();
    let mut output = Output {
        json: args.json,
        ..Output::default()
    };
    if let Some(letters) = &args.dead_letters {
        let (name, opened) = (letters.display(), DeadLetters::open(letters).await);
        let opened = opened.map_err(|error| format!("cannot write {name}: {error}"))?;
        output.dead_letters = Some(opened);
        if same_file(letters, &args.input) {
            return Err(format!(
                "{name} is both the input and the file of dead letters: it would never end; name two"
            ));
        }
    }
    if let (Some(address), Some(metrics)) = (args.metrics_addr, metrics) {
        let health = Health::new("default", Store::Sqlite(store.clone()), stop.clone());
        let open_to_all = Access {
            is_behind_proxy: true,
            ..Access::default()
        };
        operate::serve(address, open_to_all, metrics, health, None).await?;
    }
    if input.line() > 0 {
        let line = input.line();
        tell(&format!(
            "{path}: goes on after line {line}, where an earlier run stopped"
        ));
    }
    let signals = Signals::listen();
    let signals = signals.map_err(|error| format!("cannot listen for signals: {error}"))?;
    tokio::spawn(stop_on_request(signals, stop.clone()));
    let summary = send(config, store, input, output, stop).await;
    summary.map_err(|error| error.to_string())
}

/// The configuration, with the sources that the API made in its store.
async fn open_for_send(path: &Path, registry: &Registry) -> Result<(Config, Sqlite), String> {
    let wrong = |problems: Problems| problems_in(path, &problems);
    let (text, services) = (Config::read(path).map_err(wrong)?, HostServices::new());
    let config = Config::parse(&text, registry, services.clone()).map_err(wrong)?;
    let settings = config.store.clone().unwrap_or_default();
    if let Location::Postgres(_) = settings.location {
        return Err(
            "`send` keeps hooks in a store of its own: set `store.url` to a file of SQLite, or \
                    leave `[store]` out; to add hooks to PostgreSQL, call `dispatch.enqueue` there"
                .to_owned(),
        );
    }
    let sqlite = Sqlite::open(&settings, &config.services)?;
    let store = Store::Sqlite(sqlite.clone());
    let known = async {
        Ok::<_, StoreError>((
            store.backend().overview().await?,
            store.backend().sources().await?,
        ))
    };
    let (overview, made) = known.await.map_err(|error| error.to_string())?;
    let mut sinks = overview.sinks.iter();
    if let Some(sink) = sinks.find(|sink| sink.paused_at.is_some()) {
        return Err(format!(
            "the sink `{}` is paused in this store, and its hooks would wait for ever: start `serve`, \
             and resume it there",
            sink.name
        ));
    }
    let config = match made.is_empty() {
        true => config,
        false => Config::parse_with(&text, &made, registry, services).map_err(wrong)?,
    };
    if let Some(claims) = &config.claim_check {
        claims.bodies.known_to(&store);
    }
    Ok((config, sqlite))
}

fn same_file(one: &Path, other: &Path) -> bool {
    match (one.canonicalize(), other.canonicalize()) {
        (Ok(one), Ok(other)) => one == other,
        _ => false,
    }
}

/// The first request stops in order, the second ends what still runs, and the third the
/// process, whatever it does.
async fn stop_on_request(mut signals: Signals, stop: Stop) {
    signals.next().await;
    tell(&"stopping: what is in flight is finished; a second request stops at once");
    stop.by(drain_deadline());
    signals.next().await;
    stop.by(Instant::now());
    signals.next().await;
    std::process::exit(130);
}
