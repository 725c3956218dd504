//! `dispatcher dashboard`: prints a link that signs in to the dashboard.

use std::io::IsTerminal as _;

use anyhow::Result;
use serde_json::Value;

use super::api::Api;
use super::output::Output;
use crate::cli::sign_in;

pub(super) async fn link(api: &Api) -> Result<Output> {
    // This fails unless the service is running and accepts the token.
    api.identity().await?;

    let (url, token) = api.dashboard();
    let output = |line| Output::lines(&Value::Null, [line]);
    Ok(match token {
        Some(token) if std::io::stdout().is_terminal() => output(sign_in::link(&url, &token)),
        Some(_) => output(url).with_notes(["the link that signs in is printed only to a terminal"]),
        None => output(url),
    })
}
