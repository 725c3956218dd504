//! The problems of rollouts, filters and paused nodes.

use std::collections::BTreeMap;

use super::text::{argument, counted, duration, names};
use crate::admin::types::{Level, Problem, ProblemKind as Kind};
use crate::routing::{Peer, Rollout};

/// A rollout or a transfer that takes longer needs attention.
const STUCK_AFTER_MS: i64 = 5 * 60_000;
/// A shorter hold is part of every change of an ordered route.
const HOLDING_AFTER_MS: i64 = 5_000;

pub(super) fn rollout(rollout: &Rollout, now: i64) -> impl Iterator<Item = Problem> {
    let problems = [versions(rollout, now), transfers(rollout, now)];
    problems.into_iter().flatten().map(|problem| Problem {
        command: Some("dispatcher nodes".to_owned()),
        ..problem
    })
}

fn nodes(ids: &[i64]) -> String {
    let noun = if ids.len() == 1 { "node" } else { "nodes" };
    format!("{noun} {}", names(ids, ids.len()))
}

fn versions(rollout: &Rollout, now: i64) -> Option<Problem> {
    let select = |is_selected: &dyn Fn(&Peer) -> bool| {
        let selected = rollout.nodes.iter().filter(|node| is_selected(node));
        Vec::from_iter(selected.map(|node| node.id))
    };
    let older = select(&|node| node.presence.is_none());
    let voters = |is_active| {
        select(&|node| {
            node.presence
                .as_ref()
                .is_some_and(|it| it.has_vote && it.is_active == is_active)
        })
    };
    let (pending, active) = (voters(false), voters(true));
    let (summary, advice) = if !older.is_empty() {
        let summary = format!(
            "An upgrade is in progress: an older release runs on {}.",
            nodes(&older)
        );
        (
            summary,
            "Sinks cannot be replaced, and no backlog moves, until every node is upgraded.",
        )
    } else if !pending.is_empty() {
        let others = match active.is_empty() {
            true => "no node has the active file".to_owned(),
            false => format!("the active file is on {}", nodes(&active)),
        };
        let summary = format!(
            "A rollout is incomplete: the routes of {} are not active, and {others}.",
            nodes(&pending)
        );
        (
            summary,
            "Until all nodes have the same routes, swaps and removals do not take effect, and deliveries that no node can send are held. Finish the rollout, or roll it back.",
        )
    } else {
        return None;
    };
    let is_stuck = rollout
        .differs_since
        .is_some_and(|since| now - since > STUCK_AFTER_MS);
    let is_holding = rollout.is_holding || older.is_empty() && active.is_empty();
    let level = if is_stuck || is_holding {
        Level::Warning
    } else {
        Level::Info
    };
    Some(Problem {
        count: (older.len() + pending.len()) as i64,
        ..Problem::new(Kind::Rollout, level, summary, advice)
    })
}

fn transfers(rollout: &Rollout, now: i64) -> Option<Problem> {
    let (age, held) = (now - rollout.transfers_since?, &rollout.held_sinks);
    if age
        < if held.is_empty() {
            STUCK_AFTER_MS
        } else {
            HOLDING_AFTER_MS
        }
    {
        return None;
    }
    let backlogs = counted(rollout.transfers as i64, "backlog");
    let mut summary = format!(
        "A route change has been moving {backlogs} for {}.",
        duration(age)
    );
    if !held.is_empty() {
        summary += &format!(
            " Ordered deliveries to {} are held until then.",
            names(held, held.len())
        );
    }
    let advice = match &rollout.lagging[..] {
        [] => "It ends when the backlog has moved and the attempts in flight at the old sink have ended.".to_owned(),
        ids => format!("The change has not been confirmed by {}: check or stop them.", nodes(ids)),
    };
    Some(Problem {
        count: rollout.transfers as i64,
        ..Problem::new(Kind::Rollout, Level::Warning, summary, advice)
    })
}

pub(super) fn delivery_paused() -> Problem {
    let summary = "This node accepts hooks and delivers none, because dispatch.paused is set.";
    let advice = "Remove the setting from the configuration file, and reload it.";
    Problem::new(Kind::DeliveryPaused, Level::Warning, summary, advice)
}

pub(super) fn all_filtered(tenants: &BTreeMap<String, u64>) -> Option<Problem> {
    let (first, _) = tenants.first_key_value()?;
    let hooks = counted(tenants.values().sum::<u64>() as i64, "hook");
    let summary = format!(
        "Filters have rejected every hook of {}: {hooks} on this node.",
        names(tenants.keys(), tenants.len())
    );
    let advice = "If that is not intended, correct the filter and replay the filtered hooks before they expire.";
    Some(Problem {
        command: Some(format!(
            "dispatcher hooks --state filtered --tenant {}",
            argument(first)
        )),
        count: tenants.len() as i64,
        tenant_id: (tenants.len() == 1).then(|| first.clone()),
        ..Problem::new(Kind::AllFiltered, Level::Info, summary, advice)
    })
}
