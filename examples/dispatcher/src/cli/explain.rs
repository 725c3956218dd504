//! `explain --config`: routes a sample hook without a running service.

use std::path::Path;

use anyhow::{Result, anyhow};
use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::routes::TenantRoutes;
use host_common::terminal::problems_in;

use crate::config::Config;
use crate::reload::{self, Explanation, Sample};

pub(super) fn offline(path: &Path, sample: &Sample) -> Result<Explanation> {
    let config = Config::load_for_routing(path, &Registry::linked()?, HostServices::new())
        .map_err(|problems| anyhow!(problems_in(path, &problems).replace('\n', "; ")))?;
    let routes = TenantRoutes::new(config.routes);
    Ok(reload::explain(&config.sources, &routes, sample)?)
}
