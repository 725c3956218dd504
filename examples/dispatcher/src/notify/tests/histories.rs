//! Random histories, checked against a model of what the receivers may see.
//! `NOTIFY_HISTORIES` sets their number.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use fastrand::Rng;

use super::problem;
use super::world::{Second, SinkState, StoreState, World};
use crate::notify::notice::{Event, Notice};
use crate::status::Level::{self, Critical, Info, Warning};
use crate::status::{Problem, ProblemKind as Kind};
use crate::test_size::sized;

const KINDS: [(Kind, &[Level]); 5] = [
    (Kind::SinkDown, &[Critical]),
    (Kind::SinkFailing, &[Warning]),
    (Kind::Rejections, &[Info, Warning, Critical]),
    (Kind::DeadLetters, &[Warning]),
    (Kind::StatusIncomplete, &[Warning]),
];

/// In the model, the one sink that is down or failing is one problem.
fn cause(subject: &Problem) -> Kind {
    match subject.kind {
        Kind::SinkFailing => Kind::SinkDown,
        kind => kind,
    }
}

fn level_of(problems: &[Problem], kind: Kind) -> Level {
    let matching = problems.iter().filter(|it| cause(it) == kind);
    matching.map(|it| it.level).fold(Level::Ok, Level::max)
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

#[derive(Clone, Copy)]
enum Disturbance {
    ChangeProblem,
    StartNode,
    EndNode,
    DemoteLeader,
    BreakOrRepairStore,
    RepairStoreOrChangeSink,
    ChangeSink,
    Reload,
}

/// Each with its weight.
const DISTURBANCES: [(Disturbance, usize); 8] = [
    (Disturbance::ChangeProblem, 8),
    (Disturbance::StartNode, 1),
    (Disturbance::EndNode, 1),
    (Disturbance::DemoteLeader, 1),
    (Disturbance::BreakOrRepairStore, 1),
    (Disturbance::RepairStoreOrChangeSink, 1),
    (Disturbance::ChangeSink, 1),
    (Disturbance::Reload, 2),
];

fn disturb(world: &mut World, rng: &mut Rng) {
    let node = (!world.nodes.is_empty()).then(|| rng.usize(..world.nodes.len()));
    let choices = DISTURBANCES.map(|(it, weight)| vec![it; weight]).concat();
    let disturbance = choices[usize::from(rng.u8(..choices.len() as u8))];

    match (disturbance, node) {
        (Disturbance::ChangeProblem, _) => {
            let (kind, levels) = pick(rng, &KINDS);
            world.problems.retain(|problem| problem.kind != kind);
            if rng.u8(..8) < if kind == Kind::StatusIncomplete { 1 } else { 5 } {
                world.problems.push(problem(kind, pick(rng, levels)));
            }
        }
        (Disturbance::StartNode, _) | (_, None) => world.start_node(),
        (Disturbance::EndNode, Some(node)) if rng.bool() => world.stop_node(node),
        (Disturbance::EndNode, Some(node)) => world.crash_node(node),
        (Disturbance::DemoteLeader, Some(_)) => world.demote_leader(),
        (Disturbance::BreakOrRepairStore | Disturbance::RepairStoreOrChangeSink, _)
            if world.store != StoreState::Up =>
        {
            world.store = StoreState::Up;
        }
        (Disturbance::BreakOrRepairStore, _) => {
            use StoreState::{Down, ReadOnly, Unacknowledged};
            world.store = pick(rng, &[Down, Down, ReadOnly, Unacknowledged]);
        }
        (Disturbance::RepairStoreOrChangeSink | Disturbance::ChangeSink, _) => {
            use SinkState::{Down, Unacknowledged, Up};
            world.sink = pick(rng, &[Up, Up, Down, Unacknowledged]);
        }
        (Disturbance::Reload, _) => {
            let sinks: &[&str] = pick(rng, &[&["ops"][..], &["pager"], &["ops", "pager"]]);
            world.rules.sinks = sinks.iter().map(|&sink| sink.to_owned()).collect();
            world.rules.level = pick(rng, &[Warning, Warning, Critical]);
            world.rules.after = Duration::from_secs(pick(rng, &[1, 5, 20]));
        }
    }
}

/// A series of notices about one cause. Those about the store are per node.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Thread {
    sink: String,
    cause: Kind,
    node: Option<usize>,
}

/// Checks every notice, and returns those that leave a problem open.
fn check(world: &World) -> BTreeMap<Thread, &Notice> {
    let (mut seen, mut open) = (HashMap::new(), BTreeMap::<Thread, &Notice>::new());
    for received in &world.received {
        let notice = &received.notice;
        if let Some(first) = seen.insert(notice.id, notice) {
            assert!(world.in_doubt.contains(&notice.id), "twice: {received:?}");
            assert_eq!(first, notice, "one id has two contents");
            continue;
        }
        let cause = cause(&notice.subject);
        let thread = Thread {
            sink: received.sink.clone(),
            cause,
            node: (cause == Kind::StoreUnavailable).then_some(received.node),
        };
        let last = open.remove(&thread);
        match (notice.event, last) {
            // The nodes agree on the id of the store's outage in advance.
            (Event::Opened, None) if cause == Kind::StoreUnavailable => {}
            (Event::Opened, None) => assert_eq!(notice.problem_id, notice.id, "{received:?}"),
            (Event::Resolved, None) => panic!("never opened: {received:?}"),
            (event, Some(last)) => {
                assert_eq!(notice.problem_id, last.problem_id, "{received:?}");
                let has_risen = notice.subject.level > last.subject.level;
                assert_eq!(event == Event::Opened, has_risen, "{received:?}");
            }
        }
        check_justified(&world.history, notice, last);
        if notice.event == Event::Opened {
            open.insert(thread, notice);
        }
    }
    open
}

/// Nothing that a leader saw during `after` contradicts the notice.
fn check_justified(history: &[Second], notice: &Notice, last: Option<&Notice>) {
    let at = notice.at as usize / 1_000;
    let rules = &history[at].rules;
    let start = at.checked_sub(rules.after.as_secs() as usize);
    let window = &history[start.expect("a notice came too early")..=at];
    let cause = cause(&notice.subject);
    if let (Event::Resolved, Some(last)) = (notice.event, last) {
        let lasted = Duration::from_millis((notice.at - last.at) as u64);
        assert!(lasted >= rules.after, "more than one pair: {notice:?}");
    }
    if cause == Kind::StoreUnavailable {
        let contradiction = match notice.event {
            Event::Opened => StoreState::Up,
            Event::Resolved => StoreState::Down,
        };
        let is_contradicted = window.iter().any(|it| it.store == contradiction);
        return assert!(!is_contradicted, "{notice:?}");
    }
    let is_complete = |it: &Second| level_of(&it.problems, Kind::StatusIncomplete) < Warning;
    for second in window.iter().filter(|it| it.is_observed) {
        let level = level_of(&second.problems, cause);
        let is_consistent = match (notice.event, last) {
            (Event::Resolved, _) => level < Warning,
            _ if level < Warning && !is_complete(second) => true,
            (Event::Opened, None) => level >= rules.level,
            (Event::Opened, Some(_)) => level == Critical,
        };
        assert!(is_consistent, "it was {level:?}: {notice:?}");
    }
    let is_guess = notice.event == Event::Resolved && !is_complete(&history[at]);
    assert!(!is_guess, "resolved by an incomplete status: {notice:?}");
}

/// Once nothing fails, every sink knows of exactly the problems that there are.
fn check_convergence(world: &mut World) {
    world.start_node();
    (world.store, world.sink) = (StoreState::Up, SinkState::Up);
    world.rules.sinks = vec!["ops".to_owned(), "pager".to_owned()];
    world.rules.level = Warning;
    world
        .problems
        .retain(|problem| problem.kind != Kind::StatusIncomplete);
    for seconds in [480, 40] {
        world.run(seconds);
        let mut open = check(world);
        // A node's report of the store ends with its process.
        let is_alive = |id| world.nodes.iter().any(|node| node.id == id);
        open.retain(|thread, _| thread.node.is_none_or(is_alive));
        for sink in &world.rules.sinks {
            let known = open.iter().filter(|(thread, _)| thread.sink == *sink);
            let causes = known.map(|(thread, notice)| {
                assert!(notice.subject.level >= level_of(&world.problems, thread.cause));
                thread.cause
            });
            let expected = world.problems.iter().filter(|it| it.level >= Warning);
            assert_eq!(
                BTreeSet::from_iter(causes),
                BTreeSet::from_iter(expected.map(cause))
            );
        }
        world.problems.clear();
    }
    assert!(world.book.sinks.is_empty(), "{:?}", world.book);
}

#[test]
fn every_history_gives_each_sink_a_true_and_complete_account() {
    let histories = std::env::var("NOTIFY_HISTORIES");
    let histories = histories.map_or(sized(6, 100), |count| count.parse().unwrap());
    let (mut resolved, mut risen, mut of_store, mut in_doubt) = (0, 0, 0, 0);
    for seed in 0..histories {
        let _report = scopeguard::guard_on_unwind((), |()| print_seed(seed));
        let (mut rng, mut world) = (Rng::with_seed(seed), World::new(3));
        world.rules.after = Duration::from_secs(5);
        for _ in 0..150 {
            disturb(&mut world, &mut rng);
            world.run(pick(&mut rng, &[0, 1, 1, 2, 6, 12]));
        }
        check_convergence(&mut world);
        for notice in world.received.iter().map(|it| &it.notice) {
            resolved += u64::from(notice.event == Event::Resolved);
            let is_of_store = notice.subject.kind == Kind::StoreUnavailable;
            let is_repeat = notice.id != notice.problem_id && !is_of_store;
            risen += u64::from(notice.event == Event::Opened && is_repeat);
            of_store += u64::from(is_of_store);
        }
        in_doubt += world.in_doubt.len() as u64;
    }
    for count in [resolved, risen, of_store, in_doubt] {
        assert!(count > histories / 3, "the histories rarely reach a case");
    }
}

#[allow(clippy::print_stderr, reason = "the test harness captures it")]
fn print_seed(seed: u64) {
    eprintln!("in the history of seed {seed}");
}
