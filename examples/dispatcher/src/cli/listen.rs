//! `dispatcher listen`: `serve` with a generated configuration and a temporary store.
//!
//! The generated configuration does not retry a 500 or the common 4xx statuses. Other failures get
//! five attempts in about 15 seconds.

use std::net::{Ipv4Addr, TcpListener};

use anyhow::{Context as _, Result, anyhow, ensure};
use dispatch_api::plugin::{Problems, Registry};
use host_common::signals::Signals;
use host_common::terminal::{Exit, could_not_start, print, tell, warn};
use tokio::sync::oneshot;
use url::{Host, Url};

use super::args::develop::ListenArgs;
use super::client::tail;
use super::environment::{self, SECRET, SINK_SECRET, VERIFY_TOKEN};
use super::serve::{self, Loaded, Started};
use super::sign_in;
use crate::config::DEFAULT_ADMIN_PORT;
use crate::ingest::Preset;
use crate::tenant::DEFAULT_TENANT;

const DEFAULT_PORT: u16 = 4000;
/// The name of a source without a provider.
const PLAIN_SOURCE: &str = "hooks";
const SINK: &str = "app";

pub(super) async fn run(args: ListenArgs, registry: &Registry) -> Exit {
    let result = async {
        let plan = Plan::new(args)?;
        if plan.args.print_config {
            return Ok(print(&plan.config(|default| default)));
        }
        listen(&plan, registry).await.map(|()| Exit::Done)
    };
    let result: Result<Exit> = result.await;
    result.unwrap_or_else(|error| could_not_start(&format_args!("{error:#}")))
}

async fn listen(plan: &Plan, registry: &Registry) -> Result<()> {
    // SIGHUP stops it too, so that closing the terminal deletes the store.
    let signals = Signals::listen().context("cannot listen for signals")?;
    plan.check_variables()?;

    let directory = tempfile::tempdir().context("cannot create a temporary directory")?;
    let store = format!("sqlite:{}", directory.path().join("hooks.db").display());
    let text = format!(
        "{}\n[store]\nurl = {}\n",
        plan.config(if_free),
        quoted(&store)
    );
    let path = directory.path().join("dispatcher.toml");
    std::fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;

    let loaded = Loaded::read(&path, registry, |problems| anyhow!(describe(&problems)))?;
    // The banner explains an expiring signature, which is what `sinks` is warned of.
    for warning in &loaded.config.warnings {
        if !warning.path.ends_with(".sinks") {
            warn(&in_terms_of_flags(&warning.path, &warning.text));
        }
    }

    let (started, addresses) = oneshot::channel();
    let announce = |addresses: Started| {
        tell(&plan.banner(&addresses));
        // The receiver lives as long as the service.
        let _ = started.send(addresses.admin);
    };
    let follow = async {
        match addresses.await {
            Ok(admin) => tail::run(&format!("http://{admin}"), SINK).await,
            Err(_) => std::future::pending().await,
        }
    };
    tokio::select! {
        result = serve::run_loaded(&path, loaded, signals, None, announce) => result,
        result = follow => result,
    }
}

struct Plan {
    args: ListenArgs,
    handler: String,
    /// The handler's port, if it is on this machine. It is free while the handler is stopped.
    handler_port: Option<u16>,
    provider: Option<Preset>,
    signs_attempts: bool,
}

impl Plan {
    fn new(args: ListenArgs) -> Result<Self> {
        let provider = args.provider.as_deref().map(Preset::find).transpose();
        let handler = handler_url(&args.to)?;
        let handler_port = local_port(&handler);
        for (flag, port) in [("--port", args.port), ("--admin-port", args.admin_port)] {
            ensure!(
                port.is_none() || port != handler_port,
                "{flag}: must differ from the handler's port in --to"
            );
        }
        Ok(Self {
            handler,
            handler_port,
            provider: provider.map_err(|error| anyhow!("--provider: {error}"))?,
            signs_attempts: environment::get(SINK_SECRET).is_some(),
            args,
        })
    }

    fn source(&self) -> &str {
        self.provider.as_ref().map_or(PLAIN_SOURCE, |it| it.name)
    }

    fn check_variables(&self) -> Result<()> {
        let Some(provider) = &self.provider else {
            return Ok(());
        };
        ensure!(
            environment::get(SECRET).is_some(),
            "set {SECRET} to the {} with which {} hooks are verified",
            provider.credential.replace('_', " "),
            provider.name
        );
        ensure!(
            !provider.needs_verify_token || environment::get(VERIFY_TOKEN).is_some(),
            "set {VERIFY_TOKEN} to the token that you enter at {}",
            provider.name
        );
        Ok(())
    }

    /// Secrets appear as placeholders. `choose` decides about a default port.
    fn config(&self, choose: fn(u16) -> u16) -> String {
        let port = |given: Option<u16>, default| match given {
            Some(port) => port,
            None if self.handler_port == Some(default) => 0,
            None => choose(default),
        };

        let mut lines = vec![
            "[http]".to_owned(),
            r#"ip = "127.0.0.1""#.to_owned(),
            format!("port = {}", port(self.args.port, DEFAULT_PORT)),
            "drain_delay_ms = 0".to_owned(),
        ];
        let public_url = self.args.public_url.as_deref();
        lines.extend(public_url.map(|url| format!("public_url = {}", quoted(url))));

        lines.extend([
            "\n[admin]".to_owned(),
            format!("port = {}", port(self.args.admin_port, DEFAULT_ADMIN_PORT)),
            "\n# For development: long enough for a handler to restart.".to_owned(),
            "[dispatch.retry]\nbase_ms = 1000\nmax_attempts = 5".to_owned(),
            format!("\n[sources.{}]", self.source()),
            format!("sinks = [{}]", quoted(SINK)),
        ]);

        if let Some(provider) = &self.provider {
            lines.push(format!("provider = {}", quoted(provider.name)));
            lines.push(from_variable(provider.credential, SECRET));
            if provider.needs_verify_token {
                lines.push(from_variable("verify_token", VERIFY_TOKEN));
            }
            if provider.needs_tenant {
                lines.push(format!("tenant = {}", quoted(DEFAULT_TENANT)));
            }
            if provider.has_event_id {
                lines.push("# For development: an event that is sent again is delivered.".into());
                lines.push("dedupe.ttl_seconds = 1".to_owned());
            }
        } else {
            lines.push(r#"verify.type = "none""#.to_owned());
        }

        lines.extend([
            format!("\n[sinks.{SINK}]"),
            r#"kind = "http""#.to_owned(),
            format!("url = {}", quoted(&self.handler)),
            "allow_private = true".to_owned(),
            "# For development: a handler's error is not retried.".to_owned(),
            "final_statuses = [301, 302, 307, 308, 400, 401, 403, 404, 405, 413, 415, 422, 500, 501]"
                .to_owned(),
        ]);
        if self.signs_attempts {
            lines.push(from_variable("secret", SINK_SECRET));
        }
        lines.join("\n") + "\n"
    }

    fn banner(&self, addresses: &Started) -> String {
        let (source, admin) = (self.source(), addresses.admin);
        let mut lines = vec![format!("hooks      POST {}/{source}", addresses.ingest_url)];
        if let Some(url) = &self.args.public_url {
            let base = url.trim().trim_end_matches('/');
            lines.push(format!("public     POST {base}/webhooks/{source}"));
        }
        lines.push(format!("dashboard  {}", sign_in::banner_url(admin)));
        lines.push(format!(
            "sign in    dispatcher dashboard --url http://{admin}"
        ));
        let provider = self.provider.as_ref();
        if provider.is_none_or(|provider| provider.credential == "secret") {
            lines.push(format!(
                "test       dispatcher trigger {source} --url http://{admin}"
            ));
        }

        if provider.is_none() {
            lines.push("note       without --provider, every request is accepted".to_owned());
        }
        if let Some(expiry) = provider.and_then(|it| it.expiry)
            && !self.signs_attempts
        {
            lines.push(format!(
                "note       a resend carries the original `{}`, which expires after {}. To resend \
                 later, set {SINK_SECRET} and verify `webhook-signature` in the handler",
                expiry.header,
                humantime::format_duration(expiry.tolerance)
            ));
        }

        lines.push("Enter resends the last hook. Ctrl-C stops and deletes the hooks.".to_owned());
        lines.join("\n")
    }
}

/// Accepts `3000`, `:3000/hooks` and `localhost:3000/hooks` besides a URL.
fn handler_url(text: &str) -> Result<String> {
    let text = text.trim();
    let rest = text.strip_prefix(':').unwrap_or(text);
    let first = rest.split('/').next().unwrap_or_default();
    let url = if first.parse::<u16>().is_ok() {
        format!("http://localhost:{rest}")
    } else if text.contains("://") {
        text.to_owned()
    } else {
        format!("http://{text}")
    };
    let parsed = Url::parse(&url).ok().filter(|_| !first.is_empty());
    ensure!(
        parsed.is_some_and(|url| matches!(url.scheme(), "http" | "https")),
        "--to: expected a URL such as http://localhost:3000/hooks, or a port"
    );
    Ok(url)
}

fn local_port(url: &str) -> Option<u16> {
    let url = Url::parse(url).ok()?;
    let is_local = match url.host()? {
        Host::Domain(name) => name == "localhost" || name.ends_with(".localhost"),
        Host::Ipv4(ip) => ip.is_loopback() || ip.is_unspecified(),
        Host::Ipv6(ip) => ip.is_loopback() || ip.is_unspecified(),
    };
    url.port_or_known_default().filter(|_| is_local)
}

/// The port, or 0 if it is in use.
fn if_free(port: u16) -> u16 {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_or(0, |_| port)
}

/// A TOML string in which nothing is a placeholder.
fn quoted(text: &str) -> String {
    toml::Value::from(text.replace('$', "$$")).to_string()
}

fn from_variable(key: &str, variable: &str) -> String {
    format!(r#"{key} = "${{{variable}}}""#)
}

fn describe(problems: &Problems) -> String {
    let lines = problems.iter();
    let lines = lines.map(|problem| in_terms_of_flags(&problem.path, &problem.text));
    lines.collect::<Vec<_>>().join("\n")
}

/// The user has not seen the generated file, so its keys would mean nothing.
fn in_terms_of_flags(path: &str, text: &str) -> String {
    let input = match path.split('.').collect::<Vec<_>>()[..] {
        ["sources", _] => "--provider",
        ["sources", _, "secret" | "public_key"] => SECRET,
        ["sinks", _, "secret"] => SINK_SECRET,
        ["sinks", _, "url"] => "--to",
        ["http", "public_url"] => "--public-url",
        ["admin", "port"] => "--admin-port",
        _ => path,
    };
    let text = text.replace("http.public_url", "--public-url");
    format!("{input}: {}", text.replace("http.port", "--port"))
}
