//! Distinguishes a misspelled name from a filter that has no matches at the moment.

use anyhow::{Result, ensure};
use reqwest::StatusCode;
use serde_json::Value;

use super::api::{Api, Rejection};
use crate::admin::types::{HookFilter, HookRecord, Page};

pub(super) async fn check_sink(api: &Api, sink: Option<&str>) -> Result<()> {
    if let Some(sink) = sink {
        let is_known = exists(api, &["sinks", sink]).await?;
        ensure!(is_known, "--sink: there is no sink named `{sink}`");
    }
    Ok(())
}

pub(super) async fn check_source(api: &Api, source: Option<&str>) -> Result<()> {
    let Some(source) = source else {
        return Ok(());
    };
    let config: Value = api.get(&["config"]).send().await?;
    let mut is_known = config["sources"].get(source).is_some();
    if !is_known && let Some((tenant, name)) = source.split_once('.') {
        is_known = exists(api, &["tenants", tenant, "sources", name]).await?;
    }
    ensure!(is_known, "--source: there is no source named `{source}`");
    Ok(())
}

pub(super) async fn check_tenant(api: &Api, tenant: Option<&str>) -> Result<()> {
    let Some(tenant) = tenant else {
        return Ok(());
    };
    if tenant == "default" || exists(api, &["tenants", tenant, "sinks"]).await? {
        return Ok(());
    }
    // A hook may name a tenant that no configuration mentions.
    let filter = HookFilter {
        tenant: Some(tenant.to_owned()),
        ..HookFilter::default()
    };
    let hooks: Page<HookRecord> = api.list("hooks", &filter, None, 1).await?;
    ensure!(
        !hooks.entries.is_empty(),
        "--tenant: there is no tenant named `{tenant}`"
    );
    Ok(())
}

async fn exists(api: &Api, segments: &[&str]) -> Result<bool> {
    let Err(error) = api.get(segments).bytes().await else {
        return Ok(true);
    };
    let rejection = error.downcast::<Rejection>()?;
    match rejection.status {
        // An older server lacks the route, which says nothing about the name.
        StatusCode::NOT_FOUND => Ok(rejection.body.error == "not_found"),
        StatusCode::BAD_REQUEST => Ok(false),
        _ => Err(rejection.into()),
    }
}
