//! Compares the library with the loop that its user would otherwise have written, in simulated time.
//!
//! [`table`] lists chosen situations, [`draw`] derives others from seeds, and [`bounds`] says how
//! much worse the library may be. Pass `--nocapture` to see the results.
//!
//! | Variable | Effect |
//! |---|---|
//! | `COMPARISON_ROWS` | Selects the rows whose names contain this text |
//! | `COMPARISON_SEEDS` | Selects seeds and ranges, such as `17,100..200` |
//! | `COMPARISON_CONTROL` | If set, the draw compares the loop with itself, which shows the share of chance |
//!
//! ```sh
//! COMPARISON_SEEDS=0..1000 cargo test --profile simulation -p sink-sqs --test it drawn -- --nocapture
//! ```
//!
//! The results do not depend on the machine's speed. They can vary between runs, because Tokio's
//! choice among simultaneous events, such as which waiting poll gets a message, has no seed.

mod bounds;
mod client;
mod draw;
mod library;
mod network;
mod outcome;
mod plain;
mod promises;
mod run;
mod situation;
mod table;
mod world;

use std::{env, thread};

use self::bounds::Violation;
use self::outcome::{Outcome, print_heading, print_row};
use self::run::{Program, run};
use self::situation::Situation;
use crate::test_size::sized;

#[test]
fn the_library_is_never_much_worse_than_a_plain_loop() {
    let selected = env::var("COMPARISON_ROWS").unwrap_or_default();
    let mut rows = table::rows();
    rows.retain(|row| row.name.contains(&selected));
    assert!(!rows.is_empty(), "COMPARISON_ROWS selects no row");

    // On one thread, this test would outlast all the others of its program.
    let comparisons: Vec<Comparison> = thread::scope(|scope| {
        let compare = |row: &Situation| compare(*row, Program::Library, 1, bounds::of_table);
        let threads = rows
            .chunks(rows.len().div_ceil(4))
            .map(|rows| scope.spawn(move || Vec::from_iter(rows.iter().map(compare))));
        let threads = Vec::from_iter(threads).into_iter();
        threads.flat_map(|it| it.join().unwrap()).collect()
    });

    let mut failures = Vec::new();
    print_heading();
    for (row, comparison) in rows.iter().zip(comparisons) {
        let Comparison {
            subject,
            plain,
            violations,
        } = comparison;

        print_row(row, &subject, &plain, violations.is_empty());
        failures.extend(violations.iter().map(|it| format!("{}: {it}", row.name)));
    }

    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// No seed may break a guarantee. About 4% exceed a bound, and the control shows that chance
/// explains only a tenth of those. The library has these accepted costs:
///
/// - It makes a request for each failed or released message.
/// - Its requests are less full if there are few callers.
/// - The circuit breaker holds failed messages.
/// - It resumes one backoff after an outage.
#[test]
fn drawn_situations_keep_the_guarantees_and_rarely_exceed_a_bound() {
    let program = match env::var_os("COMPARISON_CONTROL") {
        Some(_) => Program::Plain,
        None => Program::Library,
    };

    let seeds = seeds();
    let (mut broken, mut worse) = (Vec::new(), Vec::new());
    for &seed in &seeds {
        let violations = confirmed_violations(seed, program);
        if violations.iter().any(|it| it.is_guarantee) {
            broken.push(seed);
        } else if !violations.is_empty() {
            worse.push(seed);
        }
    }

    let (count, total) = (worse.len(), seeds.len());
    println!("{count} of {total} seeds exceed a bound: {worse:?}");
    assert!(broken.is_empty(), "seeds break a guarantee: {broken:?}");
    assert!(count <= total / 20, "over 5% of the seeds exceed a bound");
}

fn seeds() -> Vec<u64> {
    let text = env::var("COMPARISON_SEEDS").unwrap_or_else(|_| sized("0", "0..60").to_owned());
    let number = |text: &str| -> u64 { text.parse().expect("COMPARISON_SEEDS is `17,100..200`") };
    let ranges = text
        .split(',')
        .flat_map(|part| match part.split_once("..") {
            Some((first, end)) => number(first)..number(end),
            None => number(part)..number(part) + 1,
        });

    let seeds = Vec::from_iter(ranges);
    assert!(!seeds.is_empty(), "COMPARISON_SEEDS selects no seed");
    seeds
}

/// Returns the broken guarantees, and the bounds that the first run and one of two repeats exceed.
fn confirmed_violations(seed: u64, program: Program) -> Vec<Violation> {
    let row = draw::situation(seed);
    let mut random = fastrand::Rng::with_seed(!seed);
    let mut attempt = || compare(row, program, random.u64(..), bounds::of_draw);

    let first = attempt();
    let mut confirmed = first.violations.clone();
    confirmed.retain(|it| it.is_guarantee);
    for _ in 0..2 {
        if first.violations.is_empty() || !confirmed.is_empty() {
            break;
        }
        confirmed = attempt().violations;
        confirmed.retain(|it| {
            it.is_guarantee || first.violations.iter().any(|first| first.name == it.name)
        });
    }

    if !confirmed.is_empty() {
        let texts = Vec::from_iter(confirmed.iter().map(Violation::to_string));
        println!("seed {seed}: {}\n{row:?}", texts.join("; "));
        print_row(&row, &first.subject, &first.plain, false);
    }
    confirmed
}

struct Comparison {
    subject: Outcome,
    plain: Outcome,
    violations: Vec<Violation>,
}

fn compare(
    row: Situation,
    program: Program,
    seed: u64,
    limits: fn(&Situation, &Outcome, &Outcome) -> Outcome,
) -> Comparison {
    // With the same seed, the control would have the same luck as the loop.
    let subject = match program {
        Program::Library | Program::Routed => run(row, program, seed),
        Program::Plain => run(row, program, !seed),
    };
    let plain = run(row, Program::Plain, seed);
    let is_faulty = plain.lost > 0 || plain.inversions > 0;
    assert!(!is_faulty, "the loop itself is faulty in {row:?}");

    let mut limits = limits(&row, &subject, &plain);
    if let (Program::Library, Some(unbatched)) = (program, row.with_breaker_but_no_batches())
        && subject.dead_letters > 0
    {
        bounds::limit_cost_of_batches(&mut limits, &run(unbatched, program, seed));
    }

    Comparison {
        violations: bounds::violations(&subject, &limits),
        subject,
        plain,
    }
}
