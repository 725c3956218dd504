//! Cases that check that messages with the same key stay in order, and that keys are independent.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dispatch_api::consume::Settlement;
use tokio::time::sleep;

use super::helpers::{Seen, until_acked};
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::queue::id_of;
use crate::conformance::{Capability, Case, Checked, StoredMessage, check, check_eq};

pub(super) const CASES: &[Case] = &[
    case!(
        order_of_a_key_outlives_a_retry,
        "messages of one key are handled one at a time and in order, also after a retry; other \
         keys run concurrently"
    )
    .needs(&[Capability::Order]),
    case!(
        order_outlives_a_handover,
        "after a subscription closes, the next subscription starts at the first unacknowledged \
         message"
    )
    .needs(&[Capability::Order]),
];

/// Tracks running handlers: their keys, the peak count for one key, and the peak count overall.
#[derive(Clone, Default)]
struct Running(Arc<Mutex<(Vec<String>, usize, usize)>>);

impl Running {
    fn begin(&self, key: &str) {
        let (keys, most, most_of_all) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        keys.push(key.to_owned());
        let of_this = keys.iter().filter(|running| *running == key).count();
        *most = of_this.max(*most);
        *most_of_all = keys.len().max(*most_of_all);
    }

    fn end(&self, key: &str) {
        let (keys, ..) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(at) = keys.iter().position(|running| running == key) {
            keys.remove(at);
        }
    }

    /// Returns the peak number of concurrent handlers for one key, and for all keys together.
    fn most(&self) -> (usize, usize) {
        let (_, most, most_of_all) = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        (most, most_of_all)
    }
}

async fn order_of_a_key_outlives_a_retry(context: &Context<'_>) -> Checked {
    const KEYS: usize = 3;
    let (queue, _) = context.queue_with(context.ample_lease(), 0).await?;
    let hooks = (0..30).map(|number| context.hook().with_key(format!("quay-{}", number % KEYS)));
    let hooks: Vec<StoredMessage> = hooks.collect();
    let ids = context.put(&queue.destination, &hooks).await?;

    // The third message of each key is retried once.
    let retries = context.has(Capability::SingleRetry);
    let retried = ids[2 * KEYS..3 * KEYS].to_vec();
    let (seen, running) = (Seen::default(), Running::default());
    // The handler's clones share their state with `seen` and `running`.
    let (noted, begun) = (seen.clone(), running.clone());

    // Handlers take a random time, so that they overlap if the source allows it.
    let pauses: Vec<u64> = (0..30).map(|_| 1 + context.random(20) as u64).collect();
    let consuming = until_acked(&queue, ids.len(), move |received| {
        let key = received.group().unwrap_or_default().to_owned();
        let id = id_of(received.body());
        let is_first = noted.note(&id) == 0;
        let settlement = match retries && is_first && retried.contains(&id) {
            true => Settlement::Retry,
            false => Settlement::Ack,
        };
        let pause = Duration::from_millis(pauses[noted.all().len() % pauses.len()]);
        begun.begin(&key);
        let begun = begun.clone();
        async move {
            sleep(pause).await;
            begun.end(&key);
            settlement
        }
    });
    consuming.await?;

    // Number each key's ten messages in the order of sending. `places` lists those numbers in the
    // order of handling, so the retried message, number 2, appears twice.
    let seen = seen.all();
    for key in 0..KEYS {
        let of_key: Vec<&String> = ids.iter().skip(key).step_by(KEYS).collect();
        let places = seen
            .iter()
            .filter_map(|id| of_key.iter().position(|known| *known == id));
        let mut places: Vec<usize> = places.collect();
        let expected = match retries {
            true => vec![0, 1, 2, 2, 3, 4, 5, 6, 7, 8, 9],
            false => {
                // Ignore duplicates, because they do not violate the order.
                let mut known = BTreeSet::new();
                places.retain(|place| known.insert(*place));
                (0..10).collect()
            }
        };
        check_eq("the order of a key", &expected, &places)?;
    }

    let (most, most_of_all) = running.most();
    check_eq("handlers of one key at once", &1, &most)?;
    let step = "handlers of all keys at once";
    check(most_of_all > 1, step, "two or more", "one")?;
    queue.expect_unsettled(0).await
}

async fn order_outlives_a_handover(context: &Context<'_>) -> Checked {
    let (first, _) = context.queue_of(0).await?;
    let hooks = [0; 4].map(|_| context.hook().with_key("quay-7"));
    let ids = context.put(&first.destination, &hooks).await?;

    // Acknowledge only the first message, and close while later ones are received but unsettled.
    let delivery = first.next_is(&ids[0]).await?;
    context.settle_ok(delivery, Settlement::Ack).await?;
    let held = first.receive(2).await?;
    first.close().await?;
    drop(held);

    // The next subscription must deliver the other three in order.
    let second = first.another().await?;
    let handled = second.handle_all(3, |_| Settlement::Ack).await?;
    check_eq("after the handover", &ids[1..].to_vec(), &handled)
}
