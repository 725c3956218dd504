//! Compares the library with the loop that its user would otherwise have written, in simulated time.
//!
//! [`table`] lists the situations, and [`bounds`] says how much worse the library may be. Pass
//! `--nocapture` to see the results. Set `COMPARISON_ROWS` to a part of a name to select rows.
//!
//! The results do not depend on the machine's speed. They can vary between runs, because Tokio's
//! choice among simultaneous events, such as which waiting poll gets a message, has no seed.

mod bounds;
mod library;
mod network;
mod outcome;
mod plain;
mod run;
mod situation;
mod table;
mod world;

use self::outcome::{print_heading, print_row};
use self::run::{Program, run};

#[test]
fn the_library_is_never_much_worse_than_a_plain_loop() {
    let selected = std::env::var("COMPARISON_ROWS").unwrap_or_default();
    let mut rows = table::rows();
    rows.retain(|row| row.name.contains(&selected));
    assert!(!rows.is_empty(), "COMPARISON_ROWS selects no row");

    let mut failures = Vec::new();
    print_heading();
    for row in rows {
        let library = run(row, Program::Library);
        let plain = run(row, Program::Plain);
        let violations = bounds::violations(&row, &library, &plain);

        print_row(&row, &library, &plain, violations.is_empty());
        if !violations.is_empty() {
            failures.push(format!("{}: {}", row.name, violations.join("; ")));
        }
    }

    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
