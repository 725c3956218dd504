//! Distinguishes a misspelled name from a filter that has no matches at the moment.

use anyhow::{Result, ensure};
use dispatch_api::message::EnvelopeId;
use reqwest::{Method, StatusCode};
use serde_json::Value;

use super::api::{Api, Rejection};
use crate::admin::types::{
    DeleteTenant, DryRun, Filtered, HookFilter, HookRecord, Page, PendingDeliveries,
};
use crate::cli::args::operate::{Operate, QuarantineCommand};
use crate::reload::{Missing, Subject};

/// The source and tenant by which a command filters.
#[derive(Default)]
pub(super) struct Names {
    source: Option<String>,
    tenant: Option<String>,
}

impl Names {
    pub(super) fn of(command: &Operate) -> Self {
        let (source, tenant) = match command {
            Operate::Hooks { which, .. } => (&which.source, &which.tenant),
            Operate::DeadLetters { which, .. } | Operate::Blocked { which, .. } => {
                (&which.source, &which.tenant)
            }
            Operate::Quarantine {
                command: QuarantineCommand::List { which, .. },
                ..
            } => (&which.source, &which.tenant),
            _ => return Self::default(),
        };
        Self {
            source: source.clone(),
            tenant: tenant.clone(),
        }
    }

    pub(super) async fn check(&self, api: &Api) -> Result<()> {
        check_source(api, self.source.as_deref()).await?;
        check_tenant(api, self.tenant.as_deref()).await
    }
}

pub(super) async fn is_hook(api: &Api, id: &str) -> Result<bool> {
    Ok(id.parse::<EnvelopeId>().is_ok() && exists(api, &["hooks", id]).await?)
}

pub(super) async fn check_sink(api: &Api, sink: Option<&str>) -> Result<()> {
    if let Some(sink) = sink {
        let response = api.get(&["sinks", sink]).bytes().await;
        let cause = cause_of(&response, Subject::Sink, sink);
        ensure!(is_found(response)?, "--sink: {cause}");
    }
    Ok(())
}

pub(super) async fn check_source(api: &Api, source: Option<&str>) -> Result<()> {
    let Some(source) = source else {
        return Ok(());
    };
    let Some(config) = if_permitted(api.get(&["config"]).send::<Value>().await)? else {
        return Ok(());
    };
    let mut is_known = config["sources"].get(source).is_some();
    if !is_known && let Some((tenant, name)) = source.split_once('.') {
        is_known = exists(api, &["tenants", tenant, "sources", name]).await?;
    }
    let in_file = config["sources"].as_object().into_iter().flatten();
    let missing = Missing::new(Subject::Source, source).among(in_file.map(|(id, _)| &**id));
    ensure!(is_known, "--source: {missing}");
    Ok(())
}

pub(super) async fn check_tenant(api: &Api, tenant: Option<&str>) -> Result<()> {
    let Some(tenant) = tenant else {
        return Ok(());
    };
    let response = api.get(&["tenants", tenant, "sinks"]).bytes().await;
    let cause = cause_of(&response, Subject::Tenant, tenant);
    if tenant == "default" || is_found(response)? {
        return Ok(());
    }

    // A hook may name a tenant that no configuration mentions.
    let filter = HookFilter {
        tenant: Some(tenant.to_owned()),
        ..HookFilter::default()
    };
    let hooks: Option<Page<HookRecord>> = if_permitted(api.list("hooks", &filter, None, 1).await)?;
    ensure!(
        hooks.is_none_or(|hooks| !hooks.entries.is_empty()),
        "--tenant: {cause}"
    );
    Ok(())
}

/// A tenant that the file has removed has no definition, but exists until it is deleted.
pub(super) async fn can_be_deleted(api: &Api, tenant: &str) -> Result<bool> {
    let request = api.request(Method::DELETE, &["tenants", tenant]);
    let query = Filtered {
        filter: DeleteTenant {
            deliveries: Some(PendingDeliveries::DeadLetter),
            erase: false,
        },
        options: DryRun { dry_run: true },
    };
    is_found(request.query(&query)?.bytes().await)
}

async fn exists(api: &Api, segments: &[&str]) -> Result<bool> {
    is_found(api.get(segments).bytes().await)
}

/// Describes a missing name, with the server's suggestion if it has one.
fn cause_of<T>(response: &Result<T>, subject: Subject, name: &str) -> String {
    let error = response.as_ref().err();
    let message = error.and_then(|it| it.downcast_ref::<Rejection>()?.body.message.clone());
    message.unwrap_or_else(|| Missing::new(subject, name).to_string())
}

fn is_found<T>(response: Result<T>) -> Result<bool> {
    let Err(error) = if_permitted(response) else {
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

/// `None` if the token lacks the scope for an optional lookup.
pub(super) fn if_permitted<T>(result: Result<T>) -> Result<Option<T>> {
    let lacks_scope = |rejection: &Rejection| rejection.body.scope.is_some();
    match result {
        Err(error) if error.downcast_ref().is_some_and(lacks_scope) => Ok(None),
        result => result.map(Some),
    }
}
