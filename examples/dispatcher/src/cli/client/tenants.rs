//! `tenants` and its subcommands.

use std::path::Path;

use anyhow::{Result, ensure};
use host_common::terminal::Exit;
use reqwest::Method;

use super::api::Api;
use super::output::{DRY_RUN, Output, joined, optional, variant};
use super::{names, read_object};
use crate::admin::types::{
    CheckStatus, DeleteTenant, DryRun, Filtered, Page, PendingDeliveries, Removed, SetTenant,
    Sources, TenantChange, TenantDefinition, TenantPause, TenantSummary, TenantView,
};
use crate::cli::args::operate::TenantCommand;
use crate::cli::plural::counted;

pub(super) async fn run(api: &Api, command: TenantCommand) -> Result<Output> {
    match command {
        TenantCommand::List { broken, limit, .. } if broken => list_broken(api, limit).await,
        TenantCommand::List { after, limit, .. } => list(api, after, limit).await,
        TenantCommand::Show { tenant } => show(api, &tenant).await,
        TenantCommand::Sources { tenant } => list_sources(api, &tenant).await,
        TenantCommand::Set {
            tenant,
            file,
            reuse,
            dry_run,
        } => set(api, &tenant, file.as_deref(), SetTenant { reuse }, dry_run).await,
        TenantCommand::Pause { tenant, dry_run } => {
            pause_or_resume(api, &tenant, "pause", dry_run).await
        }
        TenantCommand::Resume { tenant, dry_run } => {
            pause_or_resume(api, &tenant, "resume", dry_run).await
        }
        TenantCommand::Delete {
            tenant,
            dead_letter,
            erase,
            dry_run,
        } => {
            let deliveries = dead_letter.then_some(PendingDeliveries::DeadLetter);
            delete(api, &tenant, DeleteTenant { deliveries, erase }, dry_run).await
        }
    }
}

async fn list(api: &Api, after: Option<String>, limit: usize) -> Result<Output> {
    let page: Page<TenantSummary> = api.list("tenants", &(), after, limit).await?;

    let header = [
        "TENANT",
        "MANAGED_BY",
        "PAUSED",
        "SINKS",
        "SOURCES",
        "ERROR",
    ];
    let rows = page.entries.iter().map(|tenant| {
        [
            tenant.tenant.clone(),
            variant(&tenant.managed_by),
            tenant.paused.to_string(),
            joined(&tenant.sinks),
            joined(&tenant.sources),
            optional(tenant.error.as_ref()),
        ]
    });

    let next = page.next_cursor.as_ref();
    let more = next.map(|last| format!("the list continues with --after {last}"));
    Ok(Output::list(&page, header, rows).with_notes(more))
}

async fn list_broken(api: &Api, limit: usize) -> Result<Output> {
    let status = api.status(limit).await?;
    let rows = status.broken.iter().map(|broken| {
        [
            broken.tenant.clone(),
            optional(broken.source.as_ref()),
            broken.error.clone(),
        ]
    });
    let total = status.broken_total;
    let more = (total > limit).then(|| format!("showing {limit} of {total}; raise --limit"));
    Ok(Output::list(&status.broken, ["TENANT", "SOURCE", "ERROR"], rows).with_notes(more))
}

async fn show(api: &Api, tenant: &str) -> Result<Output> {
    let view: TenantView = api.get(&["tenants", tenant, "sinks"]).send().await?;
    let text = serde_json::to_string_pretty(&view)?;
    Ok(Output::lines(&view, text.lines()))
}

async fn list_sources(api: &Api, tenant: &str) -> Result<Output> {
    let sources: Sources = api.get(&["tenants", tenant, "sources"]).send().await?;
    let rows = sources.entries.iter().map(|source| {
        [
            source.source_id.clone(),
            optional(source.ingest_path.as_ref()),
            optional(source.error.as_ref()),
        ]
    });
    let header = ["SOURCE_ID", "INGEST_PATH", "ERROR"];
    Ok(Output::list(&sources, header, rows))
}

async fn set(
    api: &Api,
    tenant: &str,
    file: Option<&Path>,
    options: SetTenant,
    dry_run: bool,
) -> Result<Output> {
    let definition = file.map(read_object).transpose()?.unwrap_or_default();
    let sets_sinks = !definition.is_empty();
    let query = Filtered {
        filter: options,
        options: DryRun { dry_run },
    };
    let change: TenantChange = api
        .request(Method::PUT, &["tenants", tenant, "sinks"])
        .query(&query)?
        .json(&TenantDefinition(definition))?
        .send()
        .await?;

    let result = match (change.dry_run, change.created) {
        (true, _) => DRY_RUN,
        (false, true) if !sets_sinks => "its name is released; declare the tenant to use it",
        (false, false) if !sets_sinks => "unchanged; its name is not reserved",
        (false, true) => "created",
        (false, false) => "updated",
    };
    let mut lines = vec![format!("tenant {}: {result}", change.tenant)];

    for check in &change.checks {
        let sink = &check.sink;
        let status = match check.status {
            CheckStatus::Skipped => "not verified".to_owned(),
            _ => variant(&check.status),
        };
        lines.push(match &check.detail {
            Some(detail) => format!("check of {sink}: {status} ({detail})"),
            None => format!("check of {sink}: {status}"),
        });
    }

    for backlog in &change.moves {
        let mut target = match backlog.to.is_empty() {
            true => variant(&backlog.outcome),
            false => joined(&backlog.to),
        };
        if let (Some(old), [_, ..]) = (&backlog.from_destination, &backlog.to_destinations[..]) {
            target += &format!(" (from {old} to {})", joined(&backlog.to_destinations));
        }

        let (from, pending) = (&backlog.from, backlog.pending);
        let or_more = if backlog.truncated { " or more" } else { "" };
        let dead = backlog.dead_letters;
        if pending > 0 || dead == 0 {
            lines.push(format!("backlog of {from}: {pending}{or_more} -> {target}"));
        }
        if dead > 0 {
            lines.push(format!(
                "dead letters of {from}: {dead}{or_more} -> {target}"
            ));
        }
    }

    let mut output = Output::lines(&change, lines);
    if change
        .checks
        .iter()
        .any(|check| matches!(check.status, CheckStatus::Failed))
    {
        output.exit = Exit::CouldNotStart;
    }
    let unchecked = (change.dry_run && sets_sinks && change.sinks.is_none())
        .then_some("no sink was checked: to check those of the file, list their names");
    let warnings = change.warnings.iter().map(String::as_str).chain(unchecked);
    Ok(output.with_notes(warnings.map(|warning| format!("warning: {warning}"))))
}

async fn pause_or_resume(api: &Api, tenant: &str, action: &str, dry_run: bool) -> Result<Output> {
    if dry_run {
        api.ensure_dry_run("/v1/tenants/{tenant}/pause", "post")
            .await?;
    }
    let request = api.post(&["tenants", tenant, action]);
    let state: TenantPause = request.query(&DryRun { dry_run })?.send().await?;
    let row = [state.tenant.clone(), state.paused.to_string()];
    Ok(Output::table(&state, ["TENANT", "PAUSED"], [row])
        .with_notes(state.dry_run.then_some(DRY_RUN)))
}

async fn delete(api: &Api, tenant: &str, options: DeleteTenant, dry_run: bool) -> Result<Output> {
    // The API erases any name, so that an interrupted erasure can be repeated.
    let is_known = !options.erase || names::can_be_deleted(api, tenant).await?;
    let request = api.request(Method::DELETE, &["tenants", tenant]);
    let query = Filtered {
        filter: options,
        options: DryRun { dry_run },
    };
    // The time that this takes grows with the tenant's data.
    let removed: Removed = request.query(&query)?.without_timeout().send().await?;
    ensure!(
        is_known || removed.erased > 0 || removed.truncated,
        "there is no tenant named `{tenant}`, and no hook was erased"
    );

    let header = ["TENANT", "DEAD_LETTERED", "ERASED"];
    let row = [
        removed.tenant.clone(),
        removed.dead_lettered.to_string(),
        removed.erased.to_string(),
    ];
    let quarantined = removed.erased_quarantined.filter(|count| *count > 0);
    Ok(Output::table(&removed, header, [row])
        .with_notes(
            quarantined
                .map(|count| format!("{} would be erased", counted(count, "quarantined request"))),
        )
        .with_notes(
            removed
                .truncated
                .then_some("counting stopped early; there may be more"),
        )
        .with_notes(removed.warnings.iter().map(|it| format!("warning: {it}")))
        .with_notes(removed.dry_run.then_some(DRY_RUN)))
}
