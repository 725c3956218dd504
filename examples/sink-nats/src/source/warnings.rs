//! Warns of the owner's settings that lose or repeat messages. None of them prevents a start.

use tokio::time::Instant;

use super::api::ConsumerApi;
use super::dead_letter::Destination;
use super::info::ConsumerConfig;
use crate::retention::{inspect, interest_warning, limit_warnings};
use crate::stream_info::StreamConfig;

/// Logs the warnings for a source that is being opened, whose consumer exists by now.
pub(super) async fn log(
    api: &ConsumerApi,
    stream: &StreamConfig,
    consumer: &ConsumerConfig,
    dead_letters: Option<&Destination<'_>>,
    deadline: Instant,
) {
    let mut warnings = limit_warnings(stream);
    warnings.extend(of_consumer(consumer));
    if let Some(destination) = dead_letters {
        warnings.extend(of_cycle(stream, consumer, destination));
        warnings.extend(of_destination(api, destination, deadline).await);
    }

    for warning in warnings {
        tracing::warn!(source = api.settings.name, "{warning}");
    }
}

fn of_consumer(consumer: &ConsumerConfig) -> impl Iterator<Item = String> + use<> {
    let headers_only = consumer.headers_only.then_some(
        "the consumer has headers_only, so messages and their dead letters have no body: use \
         another consumer, unless the headers suffice",
    );
    let expires = (consumer.inactive_threshold > 0).then_some(
        "the consumer has an inactive_threshold, after which the server deletes it, with its \
         position and any backlog of an interest stream: remove that setting",
    );
    headers_only.into_iter().chain(expires).map(str::to_owned)
}

/// Returns a warning if the stream copies the consumer's dead letters back to it.
fn of_cycle(
    stream: &StreamConfig,
    consumer: &ConsumerConfig,
    destination: &Destination<'_>,
) -> Option<String> {
    let Destination { subject, streams } = destination;
    let mut upstreams = stream.mirror.iter().chain(&stream.sources);
    let upstream = upstreams.find(|it| streams.contains(&it.name) && it.includes(subject))?;

    consumer.reads(subject).then(|| {
        format!(
            "the stream `{}` mirrors or sources `{}`, so the dead letters on `{subject}` return to \
             this consumer: choose a dead_letter in another stream",
            stream.name, upstream.name
        )
    })
}

async fn of_destination(
    api: &ConsumerApi,
    destination: &Destination<'_>,
    deadline: Instant,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for stream in inspect(&api.link, &destination.streams, deadline).await {
        let mut consumers = stream.state.consumer_count;
        if stream.config.name == api.settings.stream {
            // The source's consumer does not read dead letters, and the limits are already reported.
            consumers = consumers.saturating_sub(1);
        } else {
            warnings.extend(limit_warnings(&stream.config));
        }
        warnings.extend(interest_warning(
            &stream.config,
            destination.subject,
            consumers,
        ));
    }
    warnings
}
