//! Waits for the attempts that `resend` or `trigger` has caused, and reports them.

use std::time::Duration;

use anyhow::Result;
use host_common::terminal::Exit;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::api::Api;
use super::output::{Output, optional, table_lines, variant};
use crate::admin::types::{HookRecord, Nodes, SinkStatus, Status, StatusQuery};
use crate::ingest::Preset;
use crate::model::{DeliveryRecord, DeliveryState, FailureRecord};
use crate::tenant::DEFAULT_TENANT;

/// Longer than the default timeout of an HTTP sink, and than the pace of a failing destination.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Tells the attempts that a command has caused from earlier ones.
#[derive(Default)]
pub(super) struct Attempts<'a> {
    /// The hook's deliveries before the command.
    pub(super) before: &'a [DeliveryRecord],
    /// The only sink that the command named.
    pub(super) sink: Option<&'a str>,
    /// The service's time just before the command's request.
    pub(super) requested_at: i64,
    /// The sinks at which no attempt can be expected. [`Attempts::wait`] finds them.
    pub(super) paused: Vec<String>,
}

impl Attempts<'_> {
    /// Returns the hook once each delivery has ended, failed again or is paused, or at the timeout.
    pub(super) async fn wait(&mut self, api: &Api, mut hook: HookRecord) -> Result<HookRecord> {
        let (id, deadline) = (optional(hook.summary.id), Instant::now() + TIMEOUT);
        for delivery in &hook.deliveries {
            if self.is_unattempted(delivery) && is_paused(api, &hook, &delivery.sink).await {
                self.paused.push(delivery.sink.clone());
            }
        }

        let is_awaited = |it: &DeliveryRecord| self.is_unattempted(it) && !self.is_paused(it);
        while self.deliveries(&hook).any(is_awaited) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            hook = api.get(&["hooks", &id]).send().await?;
        }

        // The API reads a delivery before its failures, so its state may predate the last of them.
        if self
            .deliveries(&hook)
            .any(|it| it.state == DeliveryState::Pending)
        {
            hook = api.get(&["hooks", &id]).send().await?;
        }
        Ok(hook)
    }

    pub(super) fn table(&self, hook: &HookRecord) -> Vec<String> {
        let attempted = self.deliveries(hook).map(|delivery| {
            let failure = self.new_failure(delivery);
            [
                delivery.sink.clone(),
                variant(&delivery.state),
                delivery.attempts.to_string(),
                optional(failure.map(|failure| &failure.code)),
                optional(failure.map(describe)),
            ]
        });
        let skipped = hook.skipped_sinks.iter().filter(|_| self.sink.is_none());
        let skipped = skipped.map(|sink| [sink, "filtered", "0", "-", "-"].map(str::to_owned));
        let header = ["SINK", "STATE", "ATTEMPTS", "CODE", "FAILURES"];
        table_lines(header, attempted.chain(skipped))
    }

    /// Sets the exit status by the result, and explains it.
    pub(super) fn judge(&self, hook: &HookRecord, mut output: Output) -> Output {
        let mut notes = Vec::new();
        if self.deliveries(hook).next().is_none() {
            notes.push("no sink selected this hook; see `dispatcher explain`".to_owned());
            output.exit = Exit::SomeNotDelivered;
        }

        for delivery in self.deliveries(hook) {
            if delivery.state == DeliveryState::Delivered {
                continue;
            }
            let sink = &delivery.sink;
            if self.is_paused(delivery) {
                notes.push(format!(
                    "{sink}: delivery is paused; the hook stays pending"
                ));
                continue;
            }

            output.exit = Exit::SomeNotDelivered;
            if self.is_unattempted(delivery) {
                notes.push(format!(
                    "{sink}: no attempt has ended yet, and the hook stays pending; \
                     see `dispatcher status`"
                ));
            } else if delivery.state == DeliveryState::Pending {
                notes.push(format!("{sink}: the hook will be retried"));
            }
            let failure = self.new_failure(delivery);
            notes.extend(failure.and_then(|failure| expired_signature(hook, failure)));
        }

        output.with_notes(notes)
    }

    fn deliveries<'h>(&self, hook: &'h HookRecord) -> impl Iterator<Item = &'h DeliveryRecord> {
        // A requeued delivery may have moved to the successor of the named sink.
        hook.deliveries.iter().filter(|delivery| {
            let earlier = self.earlier(delivery);
            self.sink.is_none_or(|sink| sink == delivery.sink)
                || earlier.is_none_or(|earlier| earlier.replay_id != delivery.replay_id)
        })
    }

    fn earlier(&self, delivery: &DeliveryRecord) -> Option<&DeliveryRecord> {
        self.before.iter().find(|it| it.sink == delivery.sink)
    }

    fn new_failure<'h>(&self, delivery: &'h DeliveryRecord) -> Option<&'h FailureRecord> {
        let earlier = self.earlier(delivery);
        let was_pending = earlier.is_some_and(|earlier| earlier.replay_id == delivery.replay_id);
        last_failure(delivery).filter(|failure| match delivery.state {
            DeliveryState::Delivered => false,
            DeliveryState::Dead | DeliveryState::Discarded => true,
            DeliveryState::Pending if was_pending => failure.at >= self.requested_at,
            // A new or requeued delivery counts its attempts from zero.
            DeliveryState::Pending => delivery.attempts > 0,
        })
    }

    fn is_paused(&self, delivery: &DeliveryRecord) -> bool {
        self.is_unattempted(delivery) && self.paused.contains(&delivery.sink)
    }

    fn is_unattempted(&self, delivery: &DeliveryRecord) -> bool {
        delivery.state == DeliveryState::Pending && self.new_failure(delivery).is_none()
    }
}

/// Whether the sink, the hook's tenant or the only node is paused, as far as the token may know.
pub(super) async fn is_paused(api: &Api, hook: &HookRecord, sink: &str) -> bool {
    let tenant = hook.summary.tenant_id.as_deref().unwrap_or(DEFAULT_TENANT);
    let status = async {
        let query = StatusQuery {
            search: None,
            tenant: Some(tenant.to_owned()),
            limit: Some(1),
        };
        api.get(&["sinks"]).query(&query)?.send::<Status>().await
    };

    let (sink, status, config, nodes) = tokio::join!(
        api.get(&["sinks", sink]).send::<SinkStatus>(),
        status,
        api.get(&["config"]).send::<Value>(),
        api.get(&["nodes"]).send::<Nodes>(),
    );

    let has_peers = nodes.is_ok_and(|all| all.nodes.len() > 1);
    sink.is_ok_and(|sink| sink.paused_at.is_some())
        || status.is_ok_and(|status| status.paused_tenants.iter().any(|it| it == tenant))
        || (!has_peers && config.is_ok_and(|config| config["dispatch"]["paused"] == true))
}

fn last_failure(delivery: &DeliveryRecord) -> Option<&FailureRecord> {
    delivery.failures.as_ref()?.last()
}

/// The cause of a failure, and the destination's response on the same line.
pub(super) fn describe(failure: &FailureRecord) -> String {
    let response = failure.response.as_ref().map_or("", |it| &it.0);
    let words: Vec<&str> = response.split_whitespace().collect();
    match words.is_empty() {
        true => failure.reason.clone(),
        false => format!("{}: {}", failure.reason, words.join(" ")),
    }
}

/// Advice for an endpoint that rejected a hook after the provider's signature had expired.
pub(super) fn expired_signature(hook: &HookRecord, failure: &FailureRecord) -> Option<String> {
    failure.status?;
    let headers = hook.request.as_ref()?.headers.as_ref()?;
    let age = u64::try_from(failure.at - hook.summary.received_at).ok()?;
    let age = Duration::from_secs(age / 1_000);
    let mut expiries = Preset::all().filter_map(|provider| provider.expiry);
    let expiry = expiries.find(|expiry| {
        age >= expiry.tolerance && headers.iter().any(|[name, _]| name == expiry.header)
    })?;
    Some(format!(
        "the provider's `{}` is {} old, so an endpoint that verifies it rejects the hook: give the \
         sink a secret and verify `webhook-signature` instead, or sign the body again with \
         `dispatcher trigger --body`",
        expiry.header,
        humantime::format_duration(age)
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_response_to_an_expired_signature_gets_advice() {
        for (header, age_ms, status, expected) in [
            ("stripe-signature", 360_000, Some(400), Some("is 6m old")),
            ("linear-signature", 61_000, Some(500), Some("is 1m 1s old")),
            ("stripe-signature", 299_000, Some(400), None),
            ("stripe-signature", 360_000, None, None),
            ("x-hub-signature-256", 360_000, Some(400), None),
        ] {
            let hook = json!({
                "source_id": "a", "received_at": 0, "size": 0, "deliveries": [],
                "headers": [[header, "x"]],
            });
            let failure = json!({
                "sink": "a", "at": age_ms, "attempt": 1, "took_ms": 1, "class": "", "outcome": "",
                "code": "", "reason": "", "status": status,
            });
            let advice = expired_signature(
                &serde_json::from_value(hook).unwrap(),
                &serde_json::from_value(failure).unwrap(),
            );
            match expected {
                Some(text) => assert!(advice.unwrap().contains(text), "{header}"),
                None => assert_eq!(advice, None, "{header}"),
            }
        }
    }
}
