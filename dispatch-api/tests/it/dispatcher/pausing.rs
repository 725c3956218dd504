//! A dispatcher that is paused as a whole.

use dispatch_api::dispatch::{Claim, Outbox as _};
use tokio::time::sleep;

use crate::support::{SECOND, Scripted, hook, named, outbox, settings, start, stored, table};

#[tokio::test(start_paused = true)]
async fn a_paused_dispatcher_sends_nothing_and_still_claims_for_sinks_without_a_route() {
    let sink = Scripted::new(|_| (SECOND, stored()));
    let mut settings = settings();
    settings.paused = true;
    let sinks = table([named("main", &sink)]);
    let running = start(outbox(0..3, "acme", "main"), settings, sinks);
    assert!(running.dispatcher.is_paused());
    sleep(SECOND).await;
    running.outbox.push(&hook(0, "acme"), ["removed"]);
    sleep(301 * SECOND).await;
    assert_eq!(running.outbox.take_dead().len(), 1);
    assert_eq!((sink.calls().len(), running.outbox.len()), (0, 3));

    running.dispatcher.set_paused(false);
    sleep(2 * SECOND).await;
    assert_eq!(sink.numbers(), [0, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_pause_releases_the_deliveries_that_were_claimed_ahead() {
    let sink = Scripted::new(|_| (SECOND, stored()));
    let sinks = table([named("main", &sink)]);
    let running = start(outbox(0..8, "acme", "main"), settings(), sinks);
    sleep(SECOND / 2).await;
    running.dispatcher.set_paused(true);
    sleep(100 * SECOND).await;
    assert_eq!(
        (sink.numbers(), running.outbox.len()),
        (vec![0, 1, 2, 3], 4)
    );

    let mut claim = Claim::new(&settings());
    running.outbox.claim(&mut claim).await.unwrap();
    assert_eq!(claim.deliveries().len(), 4);
}
