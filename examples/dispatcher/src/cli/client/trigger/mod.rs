//! `trigger`: posts a signed test hook to the listener, and follows its deliveries.

mod target;

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use dispatch_api::plugin::{HostServices, shown};
use host_common::terminal::{Exit, warn};
use reqwest::redirect::Policy;
use reqwest::{Client, StatusCode};
use serde::{Deserialize, Serialize};

use self::target::{File, Target};
use super::api::{Api, parse_url};
use super::attempts::Attempts;
use super::output::{Output, optional};
use super::{parse_header, read_bytes};
use crate::admin::types::{HookFilter, HookRecord, Page, Time};
use crate::cli::args::develop::TriggerArgs;
use crate::ingest::TestHook;

const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_CHARS: usize = 1_000;
/// How many recent hooks are compared with the one that was sent, if the response has no id.
const MAX_CANDIDATES: usize = 1_000;

/// The result, as `--json` prints it.
#[derive(Serialize)]
struct Report {
    /// Without the query, which may hold a token.
    url: String,
    status: u16,
    response: String,
    hook: Option<HookRecord>,
}

/// The listener's JSON response. A source may replace it with what its provider expects.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Receipt {
    status: String,
    id: Option<String>,
    duplicate: bool,
}

pub(super) async fn run(args: TriggerArgs) -> Result<Output> {
    let file = File::find(&args)?;
    let mut target = target::resolve(&args, file.as_ref()).await?;
    if let Some(listener) = &args.listener {
        let url = parse_url(listener).filter(|url| url.password().is_none());
        let url = url.context("--listener: expected a URL such as http://127.0.0.1:4000")?;
        target.listener = url.as_str().trim_end_matches('/').to_owned();
    }

    let headers = args.headers.iter().map(|header| parse_header(header));
    let hook = TestHook {
        path: target.path.clone(),
        event_type: args.event_type.clone(),
        headers: headers.collect::<Result<_>>()?,
        body: args.body.as_deref().map(read_bytes).transpose()?,
    };
    let request = target.sender.compose(hook, &HostServices::new());
    let request = request.with_context(|| target.source_id.clone())?;
    let body = request.body().clone();
    if let (Some(event_type), None) = (&args.event_type, &args.body)
        && !target.sender.has_sample(event_type)
    {
        warn(
            &"--event-type: there is no sample of this type, so the body has the fields of another \
               event: to test a handler, pass a real one with --body",
        );
    }

    // An unusable admin API must not prevent the hook: the listener does not depend on it.
    let observer = match args.no_wait {
        true => None,
        false => Some(Observer::start(&args).await),
    };
    let mut report = post(&target, request).await?;
    let receipt: Receipt = serde_json::from_str(&report.response).unwrap_or_default();
    if let Some((exit, note)) = not_stored(&report, &receipt, &target) {
        return Ok(report.failure(exit, note));
    }

    let Some(observer) = observer else {
        return Ok(Output::lines(&report, report.lines()));
    };

    let mut attempts = Attempts::default();
    let followed = async {
        let observer = observer?;
        match observer.find(&target, receipt.id, &body).await? {
            Some(hook) => attempts.wait(&observer.api, hook).await.map(Some),
            None => Ok(None),
        }
    };
    let hook = match followed.await {
        Ok(Some(hook)) => hook,
        Ok(None) => {
            let note = "no new hook was stored: the request was a duplicate or a handshake, or it \
                        was quarantined; see `dispatcher rejections`";
            return Ok(report.failure(Exit::SomeNotDelivered, note.to_owned()));
        }
        Err(error) => {
            let note = format!("the deliveries are unknown: {error:#}");
            return Ok(report.failure(Exit::SomeNotDelivered, note));
        }
    };

    let mut lines = report.lines();
    lines.push(format!("hook {}", optional(hook.summary.id)));
    lines.extend(attempts.table(&hook));
    let is_flagged = hook.verification.as_deref() == Some("failed");
    report.hook = Some(hook.clone());
    let output =
        Output::lines(&report, lines).with_notes(is_flagged.then(|| wrong_secret(&target)));
    Ok(attempts.judge(&hook, output))
}

async fn post(target: &Target, request: hyper::Request<Vec<u8>>) -> Result<Report> {
    let client = Client::builder().no_proxy().redirect(Policy::none());
    let client = client.timeout(TIMEOUT).build()?;
    let url = format!("{}{}", target.listener, target.path);
    let failed = |error: reqwest::Error| {
        let error = anyhow::Error::new(error.without_url());
        anyhow!(
            "no response from {url}: {}; is the service running? --listener sets another address",
            error.root_cause()
        )
    };

    let (head, body) = request.into_parts();
    let request = client.post(format!("{}{}", target.listener, head.uri));
    let response = request.headers(head.headers).body(body).send().await;
    let response = response.map_err(failed)?;
    Ok(Report {
        status: response.status().as_u16(),
        response: response.text().await.map_err(failed)?,
        url,
        hook: None,
    })
}

/// The exit status and its cause, if the response shows that there is no new hook.
fn not_stored(report: &Report, receipt: &Receipt, target: &Target) -> Option<(Exit, String)> {
    let rejected = |note: &str| Some((Exit::CouldNotStart, note.to_owned()));
    let undelivered = |note| Some((Exit::SomeNotDelivered, note));
    match report.status {
        401 => rejected(&wrong_secret(target)),
        404 => rejected(
            "the service has no such source or tenant; see `dispatcher sources`, and send SIGHUP \
             if you have edited its file",
        ),
        300.. => rejected("the listener rejected the hook"),
        _ if receipt.status == "quarantined" => undelivered(wrong_secret(target)),
        _ if receipt.duplicate => undelivered(format!(
            "this event is a duplicate: change its id, or run `dispatcher resend {}`",
            optional(receipt.id.as_ref())
        )),
        _ => None,
    }
}

fn wrong_secret(target: &Target) -> String {
    format!(
        "verification failed: check that the service uses the secret in {}, and that the clocks agree",
        target.secret_origin
    )
}

impl Report {
    fn lines(&self) -> Vec<String> {
        let status = StatusCode::from_u16(self.status).unwrap_or_default();
        let response = shown(self.response.trim(), MAX_RESPONSE_CHARS);
        let response = format!("{status} {response}");
        vec![format!("POST {}", self.url), response.trim_end().to_owned()]
    }

    fn failure(&self, exit: Exit, note: String) -> Output {
        let mut output = Output::lines(self, self.lines()).with_notes([note]);
        output.exit = exit;
        output
    }
}

/// Finds the hook through the admin API.
struct Observer {
    api: Api,
    /// The service's time before the hook was sent.
    started_at: i64,
}

impl Observer {
    async fn start(args: &TriggerArgs) -> Result<Self> {
        let api = target::admin_api(args)?;
        let started_at = api.identity().await?.at;
        Ok(Self { api, started_at })
    }

    async fn find(
        &self,
        target: &Target,
        id: Option<String>,
        body: &[u8],
    ) -> Result<Option<HookRecord>> {
        let id = match id {
            Some(id) => Some(id),
            None => self.find_by_body(target, body).await?,
        };
        let Some(id) = id else {
            return Ok(None);
        };
        self.api.get(&["hooks", &id]).send().await.map(Some)
    }

    async fn find_by_body(&self, target: &Target, body: &[u8]) -> Result<Option<String>> {
        let filter = HookFilter {
            source_id: Some(target.source_id.clone()),
            since: Some(Time::UnixMs(self.started_at)),
            ..HookFilter::default()
        };
        let hooks = self.api.list("hooks", &filter, None, MAX_CANDIDATES);
        let hooks: Page<HookRecord> = hooks.await?;
        for hook in hooks.entries {
            let id = optional(hook.summary.id);
            if usize::try_from(hook.summary.size) == Ok(body.len())
                && self.api.get(&["hooks", &id, "body"]).bytes().await? == body
            {
                return Ok(Some(id));
            }
        }
        Ok(None)
    }
}
