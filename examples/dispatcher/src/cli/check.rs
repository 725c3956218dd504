//! `dispatcher check`: validates a configuration, and optionally the services that it names.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dispatch_api::plugin::{HostServices, Problems, Registry};
use dispatch_api::routes::{NamedSink, SinkGuard, TenantRoutes};
use futures_util::future::join_all;
use host_common::terminal::{Exit, could_not_start, escape, print, problems_in, verdict, warn};

use crate::config::{
    Config, ConfigFile, Definitions, SinkFactory, default_store, reject_second_store,
};
use crate::reload::{CheckStatus, SinkCheck, check_labelled, check_sinks};
use crate::status::text::names;
use crate::{notify, store};

pub(super) async fn run(path: &Path, live: bool, registry: &Registry) -> Exit {
    let (config, instance) = match load(path, registry) {
        Ok(loaded) => loaded,
        Err(problems) => return could_not_start(&problems_in(path, &problems)),
    };
    config.warn(path);
    let location = config.store.clone().unwrap_or_else(default_store).location;
    if let Err(problem) = reject_second_store(path, &location) {
        return could_not_start(&problem);
    }
    if let Some(settings) = &config.store {
        store::warn_about_path(&settings.location);
        if live && let Err(problem) = store::check_connection(&settings.location).await {
            return could_not_start(&problem);
        }
    }

    let sinks: Vec<&str> = config.sinks.iter().map(|sink| &*sink.name).collect();
    let (file, sinks) = (path.display(), sinks.join(", "));
    let summary = format!("{file}: {}; sinks: {sinks}\n", verdict());
    match print(&summary) {
        Exit::Done if live => check_destinations(&config, &instance).await,
        exit => exit,
    }
}

/// Also returns the name of the instance.
fn load(path: &Path, registry: &Registry) -> Result<(Config, String), Problems> {
    let file = ConfigFile::read(path, HostServices::new())?;
    let instance = file.instance().to_owned();
    Ok((file.build(&SinkFactory::new(registry))?, instance))
}

/// Prints one line for each routed sink, each sink of `[notify]`, and the claim-check store.
async fn check_destinations(config: &Config, instance: &str) -> Exit {
    let probe = async { Some(config.claim_check.as_ref()?.bodies.probe().await) };
    let notified = config.definitions.notify.iter().flat_map(|it| &it.sinks);
    let tests = notified.map(|sink| test_notification(sink, instance, &config.services));
    let (mut checks, tests, probe) = tokio::join!(check_routes(config), join_all(tests), probe);
    checks.extend(skipped_tenants(config).await);
    checks.extend(tests);

    for warning in checks.iter().flat_map(SinkCheck::labelled_warnings) {
        warn(&escape(&warning));
    }

    let mut has_failed = checks.iter().any(|it| it.status == CheckStatus::Failed);
    let mut lines: Vec<String> = checks.iter().map(ToString::to_string).collect();
    match probe {
        Some(Ok(())) => lines.push("claim_check: ok".to_owned()),
        Some(Err(error)) => {
            has_failed = true;
            lines.push(format!("claim_check: {:#}", anyhow::Error::new(error)));
        }
        None => {}
    }

    let report: String = lines.iter().map(|line| escape(line) + "\n").collect();
    match print(&report) {
        Exit::Done if has_failed => Exit::CouldNotStart,
        exit => exit,
    }
}

async fn check_routes(config: &Config) -> Vec<SinkCheck> {
    let (file, routes) = (
        &config.definitions,
        TenantRoutes::new(config.routes.clone()),
    );
    let (mut templates, plain): (Vec<_>, Vec<_>) = routes
        .sinks()
        .into_iter()
        .partition(|sink| file.is_template(sink.name()));
    let instances = instances(file, &routes);
    let expanded = BTreeSet::from_iter(instances.values().map(SinkGuard::name));
    templates.retain(|template| !expanded.contains(template.name()));

    let instances = check_labelled(instances.into_iter().collect());
    let (mut checks, of_instances) = tokio::join!(check_sinks(plain), instances);
    checks.extend(of_instances);
    checks.extend(templates.iter().map(|template| SinkCheck {
        sink: template.name().to_owned(),
        status: CheckStatus::Skipped,
        detail: Some("a template, and no tenant of the file uses it".to_owned()),
        warnings: Vec::new(),
    }));
    checks.sort_by(|a, b| a.sink.cmp(&b.sink));
    checks
}

/// Names the tenants with API-managed definitions, so that a check of the file does not seem complete.
async fn skipped_tenants(config: &Config) -> Option<SinkCheck> {
    let mut observer = store::Observer::new(config.store.clone().unwrap_or_else(default_store));
    let whose = match observer.poll().await {
        Ok(stored) => {
            let rows = stored.filter(|it| !it.definitions.is_empty())?.definitions;
            let tenants = BTreeSet::from_iter(rows.iter().map(|row| &row.key.tenant));
            names(&tenants, tenants.len())
        }
        Err(_) => "any tenant".to_owned(),
    };

    Some(SinkCheck {
        sink: format!("API-managed sinks of {whose}"),
        status: CheckStatus::Skipped,
        detail: Some("check each with `dispatcher tenants set NAME FILE --dry-run`".to_owned()),
        warnings: Vec::new(),
    })
}

/// The instances of templates that the tenants of the file use, by label.
fn instances(file: &Definitions, routes: &TenantRoutes) -> BTreeMap<String, SinkGuard> {
    let mut instances = BTreeMap::new();
    for (id, routed) in &file.routes.sources {
        let tenants = file.routes.tenants.keys();
        for tenant in tenants.filter(|tenant| match routed.source.tenant() {
            Some(own) => own == *tenant,
            None => file.routes.declares(tenant),
        }) {
            let selection = routes.select(id, Some(tenant));
            let sinks = selection.into_iter().flat_map(|it| it.sinks);
            for sink in sinks.filter(SinkGuard::is_per_tenant) {
                instances.insert(format!("{} (tenant {tenant})", sink.name()), sink);
            }
        }
    }
    instances
}

async fn test_notification(sink: &NamedSink, instance: &str, services: &HostServices) -> SinkCheck {
    let (status, detail) = match notify::send_test(sink, instance, services).await {
        Ok(()) => (CheckStatus::Ok, "sent a test notification".to_owned()),
        Err(error) => {
            let cause = format!("{}: {}", error.code(), store::reason(&error));
            (CheckStatus::Failed, cause)
        }
    };
    SinkCheck {
        sink: format!("notify {}", sink.name()),
        status,
        detail: Some(detail),
        warnings: Vec::new(),
    }
}
