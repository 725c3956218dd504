//! Parses and evaluates filters. Input: a filter as one line of JSON, then a body.
#![no_main]

use dispatch_api::field::Fields;
use dispatch_api::filter::{Filter, Verdict};
use dispatch_api::message::HeaderField;
use libfuzzer_sys::fuzz_target;
use serde_json::{Value, json};

fuzz_target!(|data: &[u8]| {
    let mut parts = data.splitn(2, |byte| *byte == b'\n');
    let Ok(written) = serde_json::from_slice::<Value>(parts.next().unwrap_or_default()) else {
        return;
    };
    let body = parts.next().unwrap_or_default();
    let filter = match Filter::parse(&written) {
        Ok(filter) => filter,
        Err(problems) => {
            assert!(!problems.is_empty());
            for problem in problems.iter() {
                assert!(!problem.to_string().contains(char::is_control));
            }
            return;
        }
    };

    let verdict = evaluate(&filter, body);
    assert!([verdict, Verdict::Undecided].contains(&evaluate(&filter, b"")));
    if let Ok(negation) = Filter::parse(&json!({"not": filter})) {
        assert_eq!(
            evaluate(&negation, body) == verdict,
            verdict == Verdict::Undecided
        );
    }
});

fn evaluate(filter: &Filter, body: &[u8]) -> Verdict {
    let headers = [HeaderField::new("a", "b")];
    let fields = Fields::new(&headers, Some("a/b; c=d"), body, filter.fields());
    filter.evaluate(&fields, Some("a"), &Some("a.b").into())
}
