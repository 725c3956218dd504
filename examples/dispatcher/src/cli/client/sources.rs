//! `source` and its subcommands.

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use host_common::terminal::Exit;
use reqwest::Method;
use serde_json::{Map, Value, json};

use super::api::Api;
use super::output::{DRY_RUN, Output};
use super::read_object;
use crate::admin::types::{CheckStatus, DryRun, Filtered, Removed, SourceView};
use crate::cli::args::source::{NewSourceArgs, SourceCommand, SourceName};
use crate::cli::environment::{self, SECRET, SINK_SECRET, VERIFY_TOKEN};
use crate::cli::plural::counted;
use crate::config::managed::CONFIGURED;
use crate::ingest::{INTERNAL, Preset};
use crate::reload::SinkCheck;

pub(super) async fn run(api: &Api, command: SourceCommand) -> Result<Output> {
    match command {
        SourceCommand::Create(args) => create(api, args).await,
        SourceCommand::Show(source) => {
            let view: SourceView = api.get(&source.path()).send().await?;
            let text = serde_json::to_string_pretty(&view)?;
            Ok(Output::lines(&view, text.lines()))
        }
        SourceCommand::Delete {
            source,
            dead_letter,
            dry_run,
        } => delete(api, &source, dead_letter, dry_run).await,
    }
}

impl SourceName {
    fn path(&self) -> [&str; 4] {
        ["tenants", &self.tenant, "sources", &self.name]
    }
}

async fn create(api: &Api, args: NewSourceArgs) -> Result<Output> {
    let dry_run = args.dry_run;
    if dry_run {
        api.ensure_dry_run("/v1/tenants/{tenant}/sources", "post")
            .await?;
    }

    let request = api.post(&["tenants", &args.source.tenant, "sources"]);
    let request = request.query(&DryRun { dry_run })?;
    let view: SourceView = request.json(&definition(&args)?)?.send().await?;

    let result = if dry_run { DRY_RUN } else { "created" };
    let mut lines = vec![format!("source {}: {result}", view.source_id)];
    lines.extend(view.ingest_path.iter().map(|path| format!("POST {path}")));
    let checks = view.spec.get("checks").cloned().unwrap_or(json!([]));
    let checks: Vec<SinkCheck> = serde_json::from_value(checks)?;
    lines.extend(checks.iter().map(|check| format!("check of {check}")));

    let mut output = Output::lines(&view, lines);
    if checks.iter().any(|it| it.status == CheckStatus::Failed) {
        output.exit = Exit::CouldNotStart;
    }
    Ok(output.with_notes(view.warnings.iter().map(|it| format!("warning: {it}"))))
}

/// Adds the flags to the keys of the file.
fn definition(args: &NewSourceArgs) -> Result<Map<String, Value>> {
    let file = args.file.as_deref().map(read_object).transpose()?;
    let mut keys = file.unwrap_or_default();
    keys.insert("name".to_owned(), json!(args.source.name));

    match args.provider.as_deref() {
        Some(kind @ ("none" | INTERNAL)) => {
            let previous = keys.insert("verify".to_owned(), json!({"type": kind}));
            ensure!(
                previous.is_none(),
                "--provider: `{kind}` conflicts with `verify` in --file"
            );
        }
        Some(provider) => {
            let provider =
                Preset::find(provider).map_err(|error| anyhow!("--provider: {error}"))?;
            keys.insert("provider".to_owned(), json!(provider.name));
        }
        None => ensure!(
            keys.contains_key("provider") || keys.contains_key("verify"),
            "give --provider: a provider's name, `none` to accept every request, or `internal` for \
             a source without a URL; or set `verify` in --file"
        ),
    }
    if let Some(Value::String(name)) = keys.get("provider")
        && let Ok(provider) = Preset::find(name)
        && keys
            .get("verify")
            .is_none_or(|verify| verify["type"] != INTERNAL)
    {
        add_credentials(&mut keys, &provider)?;
    }

    let Value::Array(sinks) = keys.entry("sinks").or_insert(json!([])) else {
        bail!("--file: expected a list in `sinks`");
    };
    let configured = args.sinks.iter();
    sinks.extend(configured.map(|name| json!({"kind": CONFIGURED, "name": name})));
    if let Some(url) = &args.to {
        let mut sink = json!({"kind": "http", "name": "out", "url": url});
        if let Some(secret) = environment::get(SINK_SECRET) {
            sink["secret"] = secret.into();
        }
        if args.allow_private {
            sink["allow_private"] = true.into();
        }
        sinks.push(sink);
    }
    Ok(keys)
}

fn add_credentials(keys: &mut Map<String, Value>, provider: &Preset) -> Result<()> {
    let token = ("verify_token", VERIFY_TOKEN);
    let token = provider.needs_verify_token.then_some(token);
    for (key, variable) in [(provider.credential, SECRET)].into_iter().chain(token) {
        let nested = keys.get("verify").and_then(|verify| verify.get(key));
        if nested.is_none() && !keys.contains_key(key) {
            let value = environment::get(variable)
                .with_context(|| format!("set {variable} to the source's `{key}`"))?;
            keys.insert(key.to_owned(), value.into());
        }
    }
    Ok(())
}

async fn delete(
    api: &Api,
    source: &SourceName,
    dead_letter: bool,
    dry_run: bool,
) -> Result<Output> {
    if dry_run {
        api.ensure_dry_run("/v1/tenants/{tenant}/sources/{name}", "delete")
            .await?;
    }

    let query = Filtered {
        filter: match dead_letter {
            true => json!({"deliveries": "dead_letter"}),
            false => json!({}),
        },
        options: DryRun { dry_run },
    };
    let request = api.request(Method::DELETE, &source.path()).query(&query)?;
    let id = format!("{}.{}", source.tenant, source.name);

    if !dry_run {
        // The time that this takes grows with the backlog.
        request.without_timeout().bytes().await?;
        let result = json!({"source_id": id, "deleted": true});
        return Ok(Output::lines(&result, [format!("source {id}: deleted")]));
    }

    let preview: Removed = request.send().await?;
    let (count, or_more) = (
        preview.dead_lettered,
        preview.truncated.then_some(" or more"),
    );
    let lines = [
        format!("source {id}: {DRY_RUN}"),
        format!(
            "{}{} would be dead-lettered",
            counted(count, "delivery"),
            or_more.unwrap_or_default()
        ),
    ];
    Ok(Output::lines(&preview, lines))
}
