//! The retry loop that a user would write: 8 workers for each destination take the hooks in the order
//! of their due times, and each hook has the backoff of the retry policy.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::num::NonZeroU32;
use std::time::Duration;

use dispatch_api::ErrorClass;

use super::case::{Case, Order};
use super::world::{Figures, World, secs};
use crate::support::services;

const WORKERS: usize = 8;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Arrives,
    Ends { backoff: Option<Duration> },
    IsDue,
}

#[derive(Default)]
struct Destination {
    busy: usize,
    due: VecDeque<usize>,
}

#[derive(Clone, Copy, Default)]
struct Tries {
    attempts: u32,
    first_at: Option<Duration>,
}

pub(super) fn run(case: &Case) -> Figures {
    let (mut world, retry, services) = (World::new(case), case.settings().retry, services());
    let arrivals = case.hooks.iter().enumerate();
    let arrivals = arrivals.map(|(number, hook)| Reverse((secs(hook.at), number, Event::Arrives)));
    let mut events = BinaryHeap::from_iter(arrivals);
    let mut tries = vec![Tries::default(); case.hooks.len()];
    let mut destinations = BTreeMap::<usize, Destination>::new();
    let mut keys = BTreeMap::<(usize, usize), BTreeSet<usize>>::new();

    while let Some(Reverse((now, number, event))) = events.pop()
        && !world.is_done(now.as_secs_f64())
    {
        let hook = case.hooks[number];
        let destination = hook.tenant * usize::from(case.is_template);
        let Destination { busy, due } = destinations.entry(destination).or_default();
        let key = if case.order == Order::None {
            number
        } else {
            hook.key
        };
        let key = keys.entry((hook.tenant, key)).or_default();

        *busy -= usize::from(matches!(event, Event::Ends { .. }));
        match event {
            Event::Arrives => {
                key.insert(number);
                due.extend((key.len() == 1).then_some(number));
            }
            Event::IsDue => due.push_back(number),
            Event::Ends {
                backoff: Some(backoff),
            } => {
                events.push(Reverse((now + backoff, number, Event::IsDue)));
            }
            Event::Ends { backoff: None } => {
                key.remove(&number);
                due.extend(key.first());
            }
        }

        while *busy < WORKERS
            && let Some(number) = due.pop_front()
        {
            *busy += 1;
            let Tries { attempts, first_at } = &mut tries[number];
            let attempt = NonZeroU32::MIN.saturating_add(*attempts);
            *attempts += 1;
            let elapsed = now - *first_at.get_or_insert(now);

            let (took, result) = world.respond(number, attempt.get(), now.as_secs_f64());
            let class = result.as_ref().err().map(dispatch_api::SinkError::class);
            let retried = class.filter(|class| *class != ErrorClass::Config);
            let backoff = retried.and_then(|it| retry.pause(attempt, elapsed, it, services.draw()));
            if result.is_err() && backoff.is_none() {
                world.dead_letter(number);
            }
            events.push(Reverse((now + secs(took), number, Event::Ends { backoff })));
        }
    }
    world.figures()
}
