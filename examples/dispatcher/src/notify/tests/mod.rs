mod histories;
mod world;

use dispatch_api::plugin::HostServices;
use serde_json::{Value, json};

use self::world::{SinkState, StoreState, World};
use super::notice::Event::{self, Opened, Resolved};
use super::notice::{Sender, Subject};
use crate::admin::types::Level::{self, Critical, Warning};
use crate::admin::types::ProblemKind::{self as Kind, *};

fn problem(kind: Kind, level: Level) -> Subject {
    Subject {
        sink: Some("app".to_owned()),
        ..Subject::new(kind, level, "It is broken.", "Repair it.")
    }
}

impl World {
    fn show(&mut self, problems: &[(Kind, Level)], seconds: u64) {
        let problems = problems.iter().map(|&(kind, level)| problem(kind, level));
        self.problems = problems.collect();
        self.run(seconds);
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
fn pausing_a_sink_that_is_down_does_not_resolve_it() {
    let mut world = World::new(1);
    world.show(&[(SinkDown, Critical)], 100);
    world.show(&[(SinkPaused, Warning)], 100);
    assert_eq!(world.take(), [(Opened, SinkDown), (Opened, SinkPaused)]);
}

#[test]
fn a_stopped_database_is_one_pair_per_node() {
    let mut world = World::new(3);
    world.show(&[(StatusIncomplete, Warning)], 3);
    world.store = StoreState::Down;
    world.run(3_600);
    assert_eq!(world.take(), [(Opened, StoreUnavailable); 3]);
    world.store = StoreState::Up;
    world.show(&[(Maintenance, Warning), (Rejections, Critical)], 300);
    world.show(&[], 300);
    assert_eq!(world.take(), [(Resolved, StoreUnavailable); 3]);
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
    world.problems = vec![Subject {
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
        "tenant_id": null,
    });
    let body: Value = serde_json::from_slice(hook.body()).unwrap();
    assert_eq!(body, expected);
}
