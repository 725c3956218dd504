//! The terminal of `listen`: prints each hook, attempt and rejection, and resends on Enter.

use std::collections::HashMap;
use std::io::stdin;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use dispatch_api::message::EnvelopeId;
use host_common::terminal::{escape, print, tell, warn};
use rustix::process::getpgrp;
use rustix::termios::tcgetpgrp;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::api::Api;
use super::attempts::{describe, expired_signature};
use super::output::optional;
use crate::admin::types::{HookRecord, List, Page, Rejections, Resend};
use crate::cli::environment::SECRET;
use crate::model::{DeliveryRecord, DeliveryState};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How many of the newest hooks are watched for attempts after their first report.
const WATCHED_HOOKS: usize = 200;

/// Follows the service until the future is dropped. Every hook has one delivery, to `sink`.
pub(crate) async fn run(admin_url: &str, sink: &str) -> Result<()> {
    let mut tail = Tail {
        api: Api::new(admin_url)?,
        hooks: HashMap::new(),
        rejections: HashMap::new(),
        last_hook: None,
    };
    let (key_pressed, mut keys) = mpsc::channel(1);
    tokio::spawn(read_keys(key_pressed));

    let mut last_error = None;
    loop {
        let result = tokio::select! {
            Some(()) = keys.recv() => tail.resend(sink).await,
            () = sleep(POLL_INTERVAL) => tail.poll().await,
        };
        let error = result.err().map(|error| format!("{error:#}"));
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            warn(&escape(error));
        }
        last_error = error;
    }
}

async fn read_keys(key_pressed: mpsc::Sender<()>) {
    let mut lines = BufReader::new(tokio::io::stdin()).split(b'\n');
    loop {
        // A background job that reads its terminal is stopped.
        while tcgetpgrp(stdin()).is_ok_and(|foreground| foreground != getpgrp()) {
            sleep(POLL_INTERVAL).await;
        }
        let is_line = matches!(lines.next_segment().await, Ok(Some(_)));
        if !is_line || key_pressed.send(()).await.is_err() {
            return;
        }
    }
}

struct Tail {
    api: Api,
    hooks: HashMap<EnvelopeId, Reported>,
    /// The counts that have been printed.
    rejections: HashMap<RejectionKind, i64>,
    last_hook: Option<EnvelopeId>,
}

/// What has been printed of a hook.
#[derive(Default)]
struct Reported {
    progress: Option<Progress>,
    failed_at: i64,
    delivered_at: Option<i64>,
}

/// Changes with every attempt.
#[derive(PartialEq)]
struct Progress {
    state: DeliveryState,
    attempts: i64,
    replay_id: Option<String>,
}

impl Progress {
    fn of(hook: &HookRecord) -> Option<Self> {
        hook.deliveries.first().map(|delivery| Self {
            state: delivery.state,
            attempts: delivery.attempts,
            replay_id: delivery.replay_id.clone(),
        })
    }
}

#[derive(PartialEq, Eq, Hash)]
struct RejectionKind {
    source: Option<String>,
    reason: String,
}

impl Tail {
    async fn poll(&mut self) -> Result<()> {
        for hook in self.recent_hooks().await?.iter().rev() {
            let Some(id) = hook.summary.id else {
                continue;
            };
            let reported = self.hooks.entry(id).or_insert_with(|| {
                self.last_hook = Some(id);
                print_hook(hook);
                Reported::default()
            });

            if reported.progress != Progress::of(hook) {
                let hook = read_with_failures(&self.api, id).await?;
                reported.progress = Progress::of(&hook);
                for delivery in &hook.deliveries {
                    reported.print_attempts(&hook, delivery);
                }
            }
        }

        self.print_rejections().await
    }

    /// Newest first. After a burst, it reaches back to a hook that is known.
    async fn recent_hooks(&self) -> Result<Vec<HookRecord>> {
        let (mut hooks, mut cursor) = (Vec::new(), None);
        loop {
            let page: Page<HookRecord> = self.api.list("hooks", &(), cursor, WATCHED_HOOKS).await?;
            hooks.extend(page.entries);
            cursor = page.next_cursor;
            let oldest = hooks.last().and_then(|hook| hook.summary.id);
            let progress = oldest.and_then(|id| self.hooks.get(&id)?.progress.as_ref());
            if cursor.is_none() || progress.is_some_and(|it| it.state != DeliveryState::Pending) {
                return Ok(hooks);
            }
        }
    }

    async fn print_rejections(&mut self) -> Result<()> {
        let request = self.api.get(&["rejections"]).query(&[("since", "3d")])?;
        for group in request.send::<List<Rejections>>().await?.entries {
            let kind = RejectionKind {
                source: group.source_id.clone(),
                reason: group.reason.clone(),
            };
            let new = group.count - self.rejections.insert(kind, group.count).unwrap_or(0);
            if new <= 0 {
                continue;
            }

            let advice = match &*group.reason {
                "no_match" => format!("; is {SECRET} the sender's secret?"),
                "missing_signature" => "; is --provider the sender?".to_owned(),
                "unknown_source" => "; the sender must use the whole URL above".to_owned(),
                _ => String::new(),
            };
            let (source, status, reason) = (optional(group.source_id), group.status, group.reason);
            let text = format!("{new} for {source}: {status} {reason}{advice}");
            print_line(group.last_at, "rejected", &text);
        }
        Ok(())
    }

    async fn resend(&mut self, sink: &str) -> Result<()> {
        // A resend replaces the result of the previous attempt.
        self.poll().await?;
        let Some(id) = self.last_hook else {
            tell(&"no hook has arrived yet");
            return Ok(());
        };
        let request = self.api.post(&["hooks", &id.to_string(), "resend"]);
        request.json(&Resend { sink: None })?.bytes().await?;
        // The circuit breaker may have opened while the handler was stopped.
        self.api.post(&["sinks", sink, "probe"]).bytes().await?;
        Ok(())
    }
}

async fn read_with_failures(api: &Api, id: EnvelopeId) -> Result<HookRecord> {
    let read = async || api.get(&["hooks", &id.to_string()]).send().await;
    let hook: HookRecord = read().await?;
    // The API reads a delivery before its failures, so its state may predate the last of them.
    match hook
        .deliveries
        .iter()
        .any(|it| it.state == DeliveryState::Pending)
    {
        true => read().await,
        false => Ok(hook),
    }
}

impl Reported {
    fn print_attempts(&mut self, hook: &HookRecord, delivery: &DeliveryRecord) {
        let id = optional(hook.summary.id);
        let failures = delivery.failures.as_deref().unwrap_or_default();
        let new: Vec<_> = failures
            .iter()
            .filter(|it| it.at > self.failed_at)
            .collect();

        for failure in &new {
            print_line(
                failure.at,
                "failed",
                &format!("{id}  {}", describe(failure)),
            );
            self.failed_at = failure.at;
        }
        if let Some(failure) = new.last() {
            if let Some(advice) = expired_signature(hook, failure) {
                tell(&advice);
            }
            if delivery.state == DeliveryState::Pending {
                tell(&"it will be retried");
            }
        }

        if delivery.state == DeliveryState::Delivered && delivery.ended_at != self.delivered_at {
            self.delivered_at = delivery.ended_at;
            let text = format!("{id}  {} ms", optional(delivery.took_ms));
            print_line(delivery.ended_at.unwrap_or_default(), "delivered", &text);
        }
    }
}

fn print_hook(hook: &HookRecord) {
    let hook = &hook.summary;
    let mut parts = vec![optional(hook.id)];
    parts.extend(hook.event_type.clone());
    parts.extend(hook.dedupe_key.clone());
    parts.push(format!("{} bytes", hook.size));
    print_line(hook.received_at, "received", &parts.join("  "));
}

fn print_line(unix_ms: i64, event: &str, text: &str) {
    let time = UNIX_EPOCH + Duration::from_millis(unix_ms.unsigned_abs());
    let time = humantime::format_rfc3339_seconds(time).to_string();
    let (_, time) = time.split_once('T').unwrap_or_default();
    print(&format!("{time}  {event:9}  {}\n", escape(text)));
}
