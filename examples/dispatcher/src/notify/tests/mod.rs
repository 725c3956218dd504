mod alarms;
mod customers;
mod faulty;
mod histories;
mod incidents;
mod node;
mod outages;
mod timing;
mod world;

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use dispatch_api::plugin::HostServices;
use serde_json::{Value, json};

use self::world::{SinkState, StoreState, World};
use super::notice::Event::{self, Opened, Resolved};
use super::notice::Sender;
use super::turn::Turn;
use super::watch::Book;
use crate::status::Level::{self, Critical, Warning};
use crate::status::Problem;
use crate::status::ProblemKind::{self as Kind, *};
use crate::test_size::sized;

fn problem(kind: Kind, level: Level) -> Problem {
    of_file("app", kind, level)
}

fn of_file(name: &str, kind: Kind, level: Level) -> Problem {
    Problem {
        scope: Some(name.to_owned()),
        ..of_api(&[name], kind, level)
    }
}

fn of_api(sinks: &[&str], kind: Kind, level: Level) -> Problem {
    Problem {
        sink: (sinks.len() == 1).then(|| sinks[0].to_owned()),
        sinks: sinks.iter().map(|&sink| sink.to_owned()).collect(),
        ..Problem::new(kind, level, "It is broken.", "Repair it.")
    }
}

impl World {
    fn show(&mut self, problems: &[(Kind, Level)], seconds: u64) {
        let problems = problems.iter().map(|&(kind, level)| problem(kind, level));
        self.problems = problems.collect();
        self.run(seconds);
    }

    /// The notices that these problems cause.
    fn after(&mut self, problems: &[Problem]) -> Vec<(Event, Kind)> {
        self.problems = problems.to_vec();
        self.run(100);
        self.take()
    }

    /// The notices that arrived since the last call.
    fn take(&mut self) -> Vec<(Event, Kind)> {
        let notices = self.received.drain(..).map(|it| it.notice);
        notices.map(|it| (it.event, it.subject.kind)).collect()
    }
}

#[test]
fn an_outage_is_one_pair_through_all_its_forms_and_leaders() {
    let mut world = World::new(3);
    world.show(&[(TenantsFailing, Warning)], 20);
    world.show(&[(SinkDown, Critical), (SinkFailing, Warning)], 200);
    assert_eq!(world.take(), [(Opened, SinkDown)]);
    for kind in [SinkFailing, BlockedKeys, SinkDown] {
        world.crash_node(0);
        world.start_node();
        world.show(&[], 5);
        world.show(&[(kind, Warning)], 200);
    }
    world.stop_node(0);
    world.show(&[], 200);
    assert_eq!(world.take(), [(Resolved, SinkDown)]);
}

#[test]
fn a_tenant_that_always_fails_hides_neither_an_outage_nor_its_end() {
    let mut world = World::new(1);
    let tenant = (TenantsFailing, Warning);
    world.show(&[tenant], 100);
    assert_eq!(world.take(), [(Opened, TenantsFailing)]);
    for _ in 0..2 {
        world.show(&[(SinkDown, Critical)], 100);
        assert_eq!(world.take(), [(Opened, SinkDown)]);
        world.show(&[tenant], 100);
        let expected = [(Resolved, SinkDown), (Opened, TenantsFailing)];
        assert_eq!(world.take(), expected);
    }
}

#[test]
fn the_last_tenant_to_recover_does_not_replace_the_outage_of_its_sink() {
    let resolved = (Resolved, SinkDown);
    let own = [(Opened, TenantsFailing), (Resolved, TenantsFailing)];
    for (seconds, expected) in [(30, &[resolved][..]), (100, &[resolved, own[0], own[1]])] {
        let mut world = World::new(1);
        world.after(&[of_tenants(0..2, true, SinkDown, Critical)]);
        // The sink recovers just before the third tenant would be reported.
        world.problems = vec![of_tenants(0..3, true, SinkDown, Critical)];
        world.run(250);
        world.problems = vec![of_tenants(2..3, true, TenantsFailing, Critical)];
        world.run(seconds);
        assert_eq!(world.after(&[]), expected);
    }
}

#[test]
fn pausing_a_sink_that_is_down_does_not_resolve_it() {
    let mut world = World::new(1);
    world.show(&[(SinkDown, Critical)], 100);
    world.show(&[(SinkPaused, Warning)], 100);
    assert_eq!(world.take(), [(Opened, SinkDown), (Opened, SinkPaused)]);
}

#[test]
fn pausing_all_affected_tenants_does_not_resolve_an_outage() {
    for (paused, is_resolved) in [(0..2, false), (1..3, true)] {
        let mut world = World::new(1);
        world.after(&[of_tenants(0..2, true, SinkDown, Critical)]);
        let pause = of_tenants(paused, false, TenantPaused, Warning);
        let notices = world.after(&[pause]);
        assert_eq!(notices.contains(&(Resolved, SinkDown)), is_resolved);
    }
}

#[test]
fn a_paused_sink_continues_only_its_own_outage() {
    for (paused, expected) in [
        (&["a:out", "b:out"][..], &[][..]),
        (&["b:out", "c:out"], &[(Resolved, SinkDown)]),
    ] {
        let mut world = World::new(1);
        let down = of_api(&["a:out"], SinkDown, Critical);
        world.after(&[down, of_api(&["b:out", "d:out"], SinkPaused, Warning)]);
        assert_eq!(
            world.after(&[of_api(paused, SinkPaused, Warning)]),
            expected
        );
    }
}

#[test]
fn a_lasting_problem_does_not_hide_that_of_another_sink_or_source() {
    for kind in [SinkDown, Rejections] {
        for lasting in [
            of_api(&["acme:out"], kind, Critical),
            problem(kind, Critical),
        ] {
            let mut world = World::new(1);
            let problems = [lasting, of_file("main", kind, Critical)];
            assert_eq!(world.after(&problems[..1]), [(Opened, kind)]);
            assert_eq!(world.after(&problems), [(Opened, kind)]);
            assert_eq!(world.after(&problems[..1]), [(Resolved, kind)]);
        }
    }
}

#[test]
fn sinks_that_fail_together_are_one_problem_that_hides_no_later_outage() {
    let all = |kind, level| Vec::from_iter((0..9).map(|it| of_file(&it.to_string(), kind, level)));
    let (failing, down) = (all(SinkFailing, Warning), all(SinkDown, Critical));
    let mut world = World::new(1);
    assert_eq!(world.after(&failing), [(Opened, SinkFailing)]);
    assert_eq!(world.after(&down), [(Opened, SinkDown)]);
    assert_eq!(world.after(&down[1..]), []);
    assert_eq!(world.after(&down), [(Opened, SinkDown)]);
    assert_eq!(world.after(&down[1..]), [(Resolved, SinkDown)]);
    assert_eq!(world.after(&[]), [(Resolved, SinkDown)]);
    assert!(world.book.sinks.is_empty());
}

#[test]
fn further_dead_letters_are_reported_at_most_hourly() {
    let mut world = World::new(1);
    for (count, seconds, expected) in [
        (5, 100, 1),
        (19, 3_000, 0),
        (19, 900, 1),
        (2, 4_000, 0),
        (3, 9, 1),
    ] {
        world.problems = vec![Problem {
            count,
            ..of_tenants(0..count as usize, true, DeadLetters, Warning)
        }];
        world.run(seconds);
        assert_eq!(
            world.take(),
            vec![(Opened, DeadLetters); expected],
            "{count}"
        );
    }
}

#[test]
fn one_follower_sends_while_the_leader_does_not() {
    let (mut turns, mut revision) = (<[Turn; 3]>::default(), 0);
    for second in 0..300 {
        let (now, has_notify) = (Duration::from_secs(second), (100..200).contains(&second));
        let mut senders = Vec::new();
        for (node, turn) in turns.iter_mut().enumerate().skip(usize::from(!has_notify)) {
            turn.observe(now, revision);
            if node == 0 || turn.is_available(now) {
                senders.push(node);
                if turn.needs_write(now) {
                    revision += 1;
                    turn.record_write(now, revision);
                }
            }
        }
        let expected: &[usize] = match second {
            0..30 | 200..220 => &[],
            100..200 => &[0],
            _ => &[1],
        };
        assert_eq!(senders, expected, "at {second} s");
    }
}

#[test]
fn each_outage_of_the_database_has_one_id_and_outlasts_a_node() {
    let mut world = World::new(3);
    let mut ids = HashSet::new();
    for outages in 1..=2 {
        world.show(&[(StatusIncomplete, Warning)], 3);
        world.store = StoreState::Down;
        world.run(3_600);
        world.crash_node(0);
        world.start_node();
        world.store = StoreState::Up;
        world.show(&[(Maintenance, Warning)], 300);
        world.show(&[], 300);
        ids.extend(world.received.iter().map(|it| it.notice.problem_id));
        assert_eq!(ids.len(), outages);
        let events = [Opened, Opened, Opened, Resolved, Resolved];
        assert_eq!(world.take(), events.map(|event| (event, StoreUnavailable)));
    }
}

#[test]
fn one_follower_sends_what_a_leader_without_egress_cannot() {
    let mut world = World::new(3);
    world.without_egress.insert(1);
    for (problems, event) in [(&[(SinkDown, Critical)][..], Opened), (&[], Resolved)] {
        world.show(problems, 90);
        assert_eq!(world.take(), [(event, SinkDown)]);
        world.run(600);
        assert_eq!(world.take(), []);
    }
}

/// The problem of these tenants, each at an API-managed sink or all at one sink of the file.
fn of_tenants(
    tenants: std::ops::Range<usize>,
    is_shared: bool,
    kind: Kind,
    level: Level,
) -> Problem {
    let problem = match is_shared {
        true => problem(kind, level),
        false => Problem {
            sinks: tenants.clone().map(|it| format!("{it}:out")).collect(),
            ..of_api(&[], kind, level)
        },
    };
    Problem {
        tenants: tenants.map(|it| it.to_string()).collect(),
        ..problem
    }
}

#[test]
fn one_broken_tenant_does_not_silence_twenty_more_however_often_they_fail() {
    for (is_shared, kind, level) in [
        (false, SinkDown, Critical),
        (false, SinkFailing, Warning),
        (true, SinkDown, Critical),
        (true, TenantsFailing, Warning),
    ] {
        let mut world = World::new(2);
        let one = of_tenants(0..1, is_shared, SinkDown, Critical);
        world.problems = vec![one.clone()];
        world.run(100);
        let first = world.received.remove(0).notice;
        for _ in 0..2 {
            world.run(300);
            world
                .problems
                .push(of_tenants(1..21, is_shared, kind, level));
            world.run(62);
            let notice = &world.received[0].notice;
            assert_eq!(notice.problem_id, first.problem_id);
            let names = match is_shared {
                true => "tenant 1, tenant 10 and 18 more",
                false => "sink 10:out, sink 11:out and 38 more",
            };
            assert_eq!(
                notice.subject.summary,
                format!("It is broken. Newly affected: {names}.")
            );
            assert_eq!(world.take(), [(Opened, SinkDown)], "{kind:?}");
            assert_eq!(world.after(std::slice::from_ref(&one)), []);
        }
    }
}

#[test]
fn a_hundred_tenants_that_fail_one_by_one_are_reported_every_five_minutes() {
    for (seconds_apart, expected) in sized(vec![(1, 3)], vec![(1, 3), (70, 27)]) {
        let mut world = World::new(1);
        // Each tenant is failing at first, and then down.
        for down in 0..100 {
            world.problems = vec![of_tenants(down..down + 1, false, SinkFailing, Warning)];
            world
                .problems
                .extend((down > 0).then(|| of_tenants(0..down, false, SinkDown, Critical)));
            world.run(seconds_apart);
        }
        world.run(600);
        world.show(&[], 100);
        let count = world.take().len();
        assert!(
            (2..=expected).contains(&count),
            "{count} at intervals of {seconds_apart} s"
        );
    }
}

#[test]
fn a_message_lists_the_tenants_of_milder_failures_as_far_as_they_fit() {
    for (others, listed) in [(2, 3), (150, 100)] {
        let mut world = World::new(1);
        world.problems = vec![
            of_tenants(999..1_000, false, SinkDown, Critical),
            of_tenants(0..others, false, SinkFailing, Warning),
        ];
        world.run(100);
        let tenants = &world.received[0].notice.subject.tenants;
        assert_eq!((tenants.len(), tenants.contains("999")), (listed, true));
    }
}

#[test]
fn many_warnings_hide_no_critical_problem() {
    for (mild, severe) in [(BlockedKeys, SinkDown), (Quarantine, Quarantine)] {
        let mut world = World::new(1);
        let mut after = |critical: usize| {
            let mut problems = vec![of_tenants(100..130, false, mild, Warning)];
            problems
                .extend((critical > 0).then(|| of_tenants(0..critical, false, severe, Critical)));
            world.run(300);
            world.after(&problems)
        };
        assert_eq!(after(1), [(Opened, severe)]);
        assert_eq!(after(21), [(Opened, severe)]);
        after(0);
        assert_eq!(after(1), [(Opened, severe)]);
    }
}

#[test]
fn each_newly_affected_tenant_is_reported_once_whichever_node_leads() {
    for (is_shared, kind) in [(false, SinkDown), (true, SinkDown), (true, TenantsFailing)] {
        let mut world = World::new(2);
        world.after(&[of_tenants(0..2, is_shared, kind, Critical)]);
        for (down, news) in [
            (0..3, Some("tenant 2.")),
            (2..3, None),
            (1..3, Some("tenant 1.")),
            (3..4, Some("tenant 3.")),
            (3..203, Some(" more.")),
            (3..203, None),
        ] {
            world.stop_node(0);
            world.start_node();
            world.problems = vec![of_tenants(down, is_shared, kind, Critical)];
            world.run(310);

            assert_eq!(
                world.received.len(),
                usize::from(news.is_some()),
                "{news:?}"
            );
            if let Some((received, news)) = world.received.pop().zip(news) {
                assert!(
                    received.notice.subject.summary.ends_with(news),
                    "{received:?}"
                );
            }
        }
    }
}

#[test]
fn a_brief_failure_or_recovery_of_some_tenants_is_not_notified() {
    let mut world = World::new(1);
    world.after(&[of_tenants(0..8, false, SinkDown, Critical)]);
    for tenants in [1, 8, 40, 8, 1, 8] {
        world.problems = vec![of_tenants(0..tenants, false, SinkDown, Critical)];
        world.run(if tenants == 8 { 300 } else { 50 });
    }
    assert_eq!(world.take(), []);
}

#[test]
fn a_tenant_that_is_down_stays_one_problem_until_it_recovers() {
    let mut world = World::new(1);
    world.rules.level = Critical;
    let down = |kind| [of_tenants(0..1, true, kind, Critical)];
    let other = [of_tenants(1..2, true, TenantsFailing, Warning)];

    // The whole sink counts as down while its other tenants are quiet.
    for kinds in [[SinkDown, TenantsFailing], [TenantsFailing, SinkDown]] {
        assert_eq!(world.after(&down(kinds[0])), [(Opened, kinds[0])]);
        assert_eq!(world.after(&down(kinds[1])), []);
        assert_eq!(world.after(&other), [(Resolved, kinds[0])]);
    }
}

#[test]
fn a_failing_notification_sink_is_reported_only_to_the_others() {
    let mut world = World::new(1);
    world.rules.sinks.push("pager".to_owned());
    world.problems = vec![of_file("ops", NotificationFailing, Warning)];
    world.run(100);
    assert_eq!(
        Vec::from_iter(world.received.iter().map(|it| &it.sink)),
        ["pager"]
    );
}

#[test]
fn the_book_stays_a_list_of_notices_for_each_sink() {
    let mut world = World::new(1);
    world.show(&[(SinkDown, Critical)], 100);
    let stored = serde_json::to_value(&world.book).unwrap();
    let mut old: BTreeMap<String, Vec<Value>> = serde_json::from_value(stored).unwrap();
    // This is what the previous release writes back.
    old.retain(|_, notices| !notices.is_empty());
    let notice = &mut old.get_mut("ops").unwrap()[0];
    notice.as_object_mut().unwrap().remove("reported").unwrap();
    for field in ["lowest_extent", "lowest_critical_extent"] {
        notice[field] = json!(1);
    }
    for field in ["sources", "tenants"] {
        notice["subject"]
            .as_object_mut()
            .unwrap()
            .remove(field)
            .unwrap();
    }
    world.book = serde_json::from_value::<Book>(json!(old)).unwrap();
    world.take();
    assert_eq!(
        world.after(&[of_tenants(0..9, true, SinkDown, Critical)]),
        []
    );
    assert_eq!(world.after(&[]), [(Resolved, SinkDown)]);
}

#[test]
fn a_flapping_sink_is_reported_only_while_its_phases_last() {
    for (down, up, expected) in [(1, 1, 0), (59, 1, 0), (90, 30, 1), (90, 90, 20)] {
        let mut world = World::new(1);
        for _ in 0..10 {
            world.show(&[(SinkDown, Critical)], down);
            world.show(&[], up);
        }
        assert_eq!(world.take().len(), expected, "{down} s down, {up} s up");
    }
}

#[test]
fn a_failing_notification_sink_backs_off_and_accumulates_nothing() {
    let mut world = World::new(1);
    world.sink = SinkState::Down;
    for _ in 0..18 {
        world.show(&[(SinkDown, Critical)], 100);
        world.show(&[], 100);
    }
    assert!(world.attempts < 70, "{} in an hour", world.attempts);
    world.sink = SinkState::Up;
    world.run(200);
    assert_eq!(world.take(), [(Opened, SinkDown), (Resolved, SinkDown)]);
}

#[test]
fn the_body_has_the_problem_and_a_text_that_mentions_nobody() {
    let mut world = World::new(1);
    world.problems = vec![Problem {
        advice: "app: <!channel> & more".to_owned(),
        command: Some("dispatcher resume app".to_owned()),
        ..problem(SinkDown, Critical)
    }];
    world.run(100);
    let notice = &world.received[0].notice;
    let hook = Sender::new("shop", &HostServices::new()).hook(notice);
    assert_eq!(hook.event_type(), Some("problem.opened"));
    let expected = json!({
        "text": "[shop] Critical: It is broken.\napp: &lt;!channel&gt; &amp; more\n\
                 Next: `dispatcher resume app`",
        "event_type": "problem.opened", "id": hook.id(), "problem_id": hook.id(), "at": 60_000,
        "instance": "shop", "host": null, "kind": "sink_down", "level": "critical",
        "summary": "It is broken.", "advice": "app: <!channel> & more",
        "command": "dispatcher resume app", "count": 1, "sink": "app", "source_id": null,
        "tenant_id": null, "sinks": ["app"], "sources": [], "tenants": [],
    });
    let body: Value = serde_json::from_slice(hook.body()).unwrap();
    assert_eq!(body, expected);
}
