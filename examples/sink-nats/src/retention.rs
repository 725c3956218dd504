//! Finds the settings by which a stream discards messages that it has confirmed.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use crate::errors::no_responders;
use crate::link::Link;
use crate::outgoing::Outgoing;
use crate::stream_info::{StreamConfig, StreamInfo};

/// The maximum number of streams to inspect. A subject template can match one for every tenant.
const MAX_STREAMS: usize = 32;

/// Looks up streams, and omits those that the user may not inspect or that do not respond.
pub(crate) async fn inspect(
    link: &Arc<Link>,
    names: &[String],
    deadline: Instant,
) -> Vec<StreamInfo> {
    // The caller must still meet its deadline if a stream does not respond.
    let limit = deadline.saturating_duration_since(Instant::now()) / 2;
    let mut lookups = Vec::new();
    for name in names.iter().take(MAX_STREAMS) {
        lookups.push(timeout(limit, look_up(link, name, deadline)));
    }
    join_all(lookups)
        .await
        .into_iter()
        .flatten()
        .flatten()
        .collect()
}

async fn look_up(link: &Arc<Link>, name: &str, deadline: Instant) -> Option<StreamInfo> {
    let subject = format!("$JS.API.STREAM.INFO.{name}");
    let request = Arc::new(Outgoing::new(subject.as_str(), ""));
    let reply = link.request(request, deadline, || no_responders(&subject));
    let stream: StreamInfo = serde_json::from_slice(&reply.await.ok()?).ok()?;
    // An error response has no configuration.
    (stream.config.name == name).then_some(stream)
}

/// Returns a warning if the stream discards the messages of `subject` for lack of interest.
/// `consumers` is the number of consumers that might read them; the server does not list filters.
pub(crate) fn interest_warning(
    stream: &StreamConfig,
    subject: &str,
    consumers: u64,
) -> Option<String> {
    (stream.retention == "interest" && consumers == 0).then(|| {
        format!(
            "the stream `{}` has interest retention and no consumer for `{subject}`, so it \
             confirms and discards those messages: create a consumer first",
            stream.name
        )
    })
}

/// Returns a warning for each limit that deletes messages whether or not they were handled.
pub(crate) fn limit_warnings(stream: &StreamConfig) -> Vec<String> {
    let discards_old = stream.discard == "old";
    let limits = [
        (
            discards_old && stream.max_msgs > 0,
            "at max_msgs: keep that above the largest backlog",
        ),
        (
            discards_old && stream.max_bytes > 0,
            "at max_bytes: keep that above the largest backlog",
        ),
        (
            stream.max_msgs_per_subject > 0 && !stream.discard_new_per_subject,
            "at max_msgs_per_subject: remove that limit",
        ),
        (
            stream.max_age > 0,
            "after max_age: keep that longer than any outage",
        ),
        (
            stream.storage == "memory",
            "when its servers stop: use file storage instead of memory",
        ),
    ];

    let name = &stream.name;
    limits
        .into_iter()
        .filter(|(applies, _)| *applies)
        .map(|(_, when)| format!("the stream `{name}` discards unhandled messages {when}"))
        .collect()
}
