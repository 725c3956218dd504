//! Decides which of the tenants that have had one name a request selects.
//!
//! A name selects the tenant that has it now. A deleted tenant's hooks are selected by `deleted`, by
//! their id, or by a name that has not been reused, which can mean no other tenant. A token for some
//! tenants never selects them.

use super::{ApiResult, Caller};
use crate::admin::Operator;
use crate::admin::types::Selection;
use crate::http::error::ApiError;
use crate::http::grant::Rule;
use crate::model::{Filter, Life, Lives as _, Tenant};

/// The tenant to filter a query by, given the one that the request names.
pub(super) async fn select_tenant(
    operator: &Operator,
    caller: &Caller,
    requested: Option<String>,
) -> ApiResult<Option<Tenant>> {
    let Some(name) = caller.select_tenant(requested)? else {
        return Ok(None);
    };

    let life = match caller.tenants().is_none() && operator.live.is_deleted(&name).await? {
        true => Life::ALL,
        false => operator.life(&name),
    };
    Ok(Some(Tenant { name, life }))
}

/// Restricts a filter to the tenant that the request selects.
pub(super) async fn restrict(
    operator: &Operator,
    caller: &Caller,
    Selection { filter, deleted }: Selection,
) -> ApiResult<Filter> {
    if deleted {
        return restrict_to_deleted(operator, caller, filter).await;
    }
    if filter.id.is_some() && caller.tenants().is_none() {
        return Ok(filter);
    }

    let tenant = select_tenant(operator, caller, filter.tenant.clone()).await?;
    Ok(match tenant {
        Some(tenant) => tenant.restrict(filter),
        None => filter,
    })
}

async fn restrict_to_deleted(
    operator: &Operator,
    caller: &Caller,
    filter: Filter,
) -> ApiResult<Filter> {
    caller.check(Rule::Global(&[]))?;
    let Some(name) = filter.tenant.as_deref() else {
        return Err(ApiError::field("deleted", "requires `tenant`"));
    };

    // The hooks that arrive until the name is reused are also the deleted tenant's.
    Ok(match operator.live.is_deleted(name).await? {
        true => filter,
        false => operator.life(name).restrict_to_predecessors(filter),
    })
}
