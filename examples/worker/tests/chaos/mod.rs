//! Misbehaving commands, broker restarts and signals, in a random order.
//!
//! `WORKER_CHAOS_SEED` selects another sequence.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Duration;

use dispatch_api::message::Message;
use rustix::process::Signal;
use sink_testkit::sqs::{Answer, ErrorCode, Fault};
use tokio::time::{sleep, timeout};

use crate::support::{Place, envelope, signal};
use crate::test_size::sized;
use crate::wait::{HANG_TIMEOUT, until};

const HOOKS_PER_ROUND: usize = 12;
const BEHAVIOURS: [&str; 8] = [
    "succeed", "fail", "crash", "hang", "ignore", "stop", "fork", "daemon",
];

/// A body is `NUMBER BEHAVIOUR`, a line of padding and `end`. A hook misbehaves once, and is then
/// recorded as handled.
const SCRIPT: &str = r#"
body=$(cat) || exit 1
case $body in *end) ;; *) touch truncated; exit 1 ;; esac
set -- $body
if mkdir "tried.$1" 2>/dev/null; then
    case $2 in
    fail) sleep 600 & exit 3 ;;
    crash) sleep 600 & kill -9 $$$$ ;;
    hang) sleep 600 | sleep 600 ;;
    ignore) trap '' TERM INT HUP; sleep 600 & sleep 600 ;;
    stop) kill -STOP $$$$ ;;
    fork) (sleep 0.5; echo late) & ;;
    daemon) (trap '' TERM; sleep 600) & ;;
    esac
fi
echo "$1" >> handled
"#;

fn number_of(message: &str) -> usize {
    let message = Message::decode(message.as_bytes()).unwrap();
    let dispatch_api::message::Content::Inline(body) = &message.content else {
        unreachable!("the bodies are inline");
    };
    let (number, _) = std::str::from_utf8(body).unwrap().split_once(' ').unwrap();
    number.parse().unwrap()
}

fn handled(place: &Place) -> BTreeSet<usize> {
    let lines = std::fs::read_to_string(place.path("handled")).unwrap_or_default();
    lines.lines().map(|line| line.parse().unwrap()).collect()
}

#[tokio::test]
async fn every_message_is_handled_or_queued_and_no_process_is_left() {
    let seed = std::env::var("WORKER_CHAOS_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut random = fastrand::Rng::with_seed(seed);
    let place = Place::new().await;
    let more = "handler.timeout_ms = 2000\nhandler.kill_after_ms = 300\n\
                handler.max_retry_pause_ms = 1000\nsource.concurrency = 6";
    place.configure(SCRIPT, more);
    place.shorten_visibility();
    let start = || place.command(&[]).stderr(Stdio::null()).spawn().unwrap();
    let mut sent = BTreeSet::new();
    let rounds = sized(2, 8);
    for round in 0..=rounds {
        let is_last = round == rounds;
        for _ in 0..HOOKS_PER_ROUND {
            let behaviour = random.choice(BEHAVIOURS).unwrap();
            let padding = "x".repeat(random.choice([1, 1, 1, 200_000]).unwrap());
            let body = format!("{} {behaviour}\n{padding}\nend", sent.len());
            place.send(&envelope(body)).await;
            sent.insert(sent.len());
        }
        let mut worker = start();
        until("a command has started", async || {
            place.processes().len() > 1 || place.stored().is_empty()
        })
        .await;
        for _ in 0..random.usize(..4) {
            sleep(Duration::from_millis(random.u64(..500))).await;
            // A restart: open requests break off, and the next ones fail.
            place.server.cut_connections();
            let starting = Fault::answer(Answer::error(ErrorCode::ServiceUnavailable));
            place.server.fault(None, starting);
        }
        if is_last {
            until("the queue is empty", async || place.stored().is_empty()).await;
        }
        let (term, kill) = (Signal::TERM, Signal::KILL);
        let endings = [
            &[kill][..],
            &[term, kill],
            &[term, term],
            &[term, term, term],
            &[term],
        ];
        for &next in endings[(round + seed as usize) % endings.len()] {
            signal(&worker, next);
            sleep(Duration::from_millis(random.u64(..300))).await;
        }
        timeout(HANG_TIMEOUT, worker.wait()).await.unwrap().unwrap();
        until("no process is left", async || place.processes().is_empty()).await;

        let mut known = handled(&place);
        known.extend(
            place
                .stored()
                .iter()
                .map(|message| number_of(&message.body)),
        );
        assert_eq!(known, sent, "seed {seed}, round {round}");
        assert!(
            !place.path("truncated").exists(),
            "seed {seed}, round {round}"
        );
    }
    assert_eq!(handled(&place), sent);
}
