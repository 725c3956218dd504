//! Reads `store.url` alone, for commands that need neither the sinks nor their secrets.

use std::path::Path;

use dispatch_api::plugin::{HostServices, Problems};
use host_common::document::{environment, file};
use serde_json::Value;

use super::Config;

pub(crate) fn store_url(path: &Path) -> Result<Option<String>, Problems> {
    let document = file::parse(&Config::read(path)?)?;
    let mut problems = Problems::new();
    let url = document["store"]["url"].clone();
    let url = environment::fill(url, "store.url", &HostServices::new(), &mut problems);
    if !matches!(url, Value::Null | Value::String(_)) {
        problems.add("store.url", "expected a string");
    }
    problems.into_result(url.as_str().map(str::to_owned))
}
