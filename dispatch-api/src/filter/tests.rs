//! Tests of parsing and evaluating filters.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::json;

use super::Verdict::{Match, NoMatch, Undecided};
use super::*;
use crate::contract::envelope::HeaderField;
use crate::plugin::read_options;

fn verdict(filter: &Value, body: &str) -> Verdict {
    let filter = Filter::parse(filter).unwrap();
    let headers = [HeaderField::new("x-region", "eu")];
    let content_type = Some("application/JSON; charset=utf-8");
    let fields = Fields::new(&headers, content_type, body.as_bytes(), filter.fields());
    filter.evaluate(&fields, None, &fields.get(&Field::Json("type".to_owned())))
}

fn nested(levels: usize) -> Value {
    (0..levels).fold(json!({"tenant": "a"}), |filter, _| json!({"not": filter}))
}

#[test]
fn evaluates_every_field_and_operator() {
    let body = r#"{"type":"invoice.paid","n":7,"live":true,"data":{"note":""},"none":null}"#;
    for (filter, expected) in [
        (json!({"event_type": "invoice.paid"}), Match),
        (json!({"event_type": "Invoice.Paid"}), NoMatch),
        (json!({"event_type": {"prefix": "invoice."}}), Match),
        (json!({"event_type": {"suffix": "invoice."}}), NoMatch),
        (json!({"tenant": ["acme", "default"]}), Match),
        (json!({"content_type": "Application/json"}), Match),
        (
            json!({"content_type": {"neq": "application/json"}}),
            NoMatch,
        ),
        (json!({"content_type": {"suffix": "utf-8"}}), Match),
        (json!({"header.X-Region": {"in": ["eu"]}}), Match),
        (json!({"header": {"X-Region": {"not_in": ["eu"]}}}), NoMatch),
        (json!({"header.Content-Type": "application/json"}), Match),
        (json!({"json.n": "7"}), Match),
        (json!({"json": {"n": {"eq": 7}}}), Match),
        (json!({"json.live": "true"}), Match),
        (json!({"json.data.note": ""}), Match),
        (json!({"json.data": {"exists": true}}), Match),
        (json!({"json.data": {"prefix": ""}}), NoMatch),
        (json!({"json.none": {"exists": false}}), Match),
        (json!({"json.absent": ""}), NoMatch),
        (json!({"json.absent": {"neq": ""}}), Match),
        (json!({"json.absent": {"not_in": [""]}}), Match),
        (json!({"all": [{"json.n": 7}, {"json.n": 8}]}), NoMatch),
        (json!({"any": [{"json.n": 8}, {"json.n": 7}]}), Match),
    ] {
        assert_eq!(verdict(&filter, body), expected, "{filter}");
    }
}

#[test]
fn an_unreadable_body_matters_only_if_the_result_depends_on_it() {
    for (filter, expected) in [
        (json!({"event_type": "a"}), Undecided),
        (json!({"not": {"json.a": 1}}), Undecided),
        (
            json!({"all": [{"json.a": 1}, {"tenant": "default"}]}),
            Undecided,
        ),
        (
            json!({"all": [{"json.a": 1}, {"tenant": "other"}]}),
            NoMatch,
        ),
        (
            json!({"any": [{"json.a": 1}, {"tenant": "default"}]}),
            Match,
        ),
    ] {
        assert_eq!(verdict(&filter, "<xml/>"), expected, "{filter}");
    }
    assert!(!Undecided.selects());
}

#[test]
fn errors_name_the_field_and_the_cause() {
    for (filter, expected) in [
        (
            json!({"header.Host": "a"}),
            "header.Host: credential and connection headers",
        ),
        (json!("push"), "expected a table with one key"),
        (
            json!({"tenant": "a", "json.a": 1}),
            "expected one key: combine",
        ),
        (
            json!({"event_typ": "a"}),
            "event_typ: unknown key `event_typ`, did you mean",
        ),
        (
            json!({"any": []}),
            "any: expected a list of 1 to 32 filters",
        ),
        (
            json!({"all": [{"tenant": "a"}, {"tenant": {"in": ["a", 1.5]}}]}),
            "all[1].tenant.in[1]: expected a string",
        ),
        (
            json!({"json": {"data": {"id": 1}}}),
            "json.data.id: unknown operator",
        ),
        (
            json!({"json.a[*]": 1}),
            "json.a[*]: a path must select one value",
        ),
        (
            json!({"header.a b": 1}),
            "header.a b: expected a header name",
        ),
        (
            json!({"json.a": {"exists": 2}}),
            "json.a.exists: expected true or false",
        ),
        (
            json!({"event_type": "invoice.*"}),
            "event_type: wildcards are not supported",
        ),
    ] {
        let problems = Filter::parse(&filter).unwrap_err().to_string();
        assert!(problems.starts_with(expected), "{problems}");
    }
}

#[test]
fn limits_are_inclusive() {
    fn assert_limit(limit: usize, filter: impl Fn(usize) -> Value) {
        Filter::parse(&filter(limit)).unwrap();
        let problems = Filter::parse(&filter(limit + 1)).unwrap_err().to_string();
        assert!(problems.contains(&format!(" {limit} ")), "{problems}");
    }
    assert_limit(4, nested);
    assert_limit(
        32,
        |count| json!({"all": [nested(0), {"any": vec![nested(0); count - 1]}]}),
    );
    assert_limit(64, |count| json!({"tenant": vec!["a"; count]}));
    assert_limit(256, |bytes| json!({"tenant": "a".repeat(bytes)}));
}

#[test]
fn a_filter_can_be_an_option() {
    #[derive(Default, Serialize, Deserialize, schemars::JsonSchema)]
    struct Options {
        filter: Option<Filter>,
    }
    let written = json!({"filter": {"not": {"json.id": "007"}}});
    let mut problems = Problems::new();
    let options: Options = read_options(&written, &mut problems);
    assert_eq!(problems, Problems::new());
    assert_eq!(json!(options), written);
}

fn filters() -> impl Strategy<Value = Value> {
    let condition = (r"json\.[ab]|tenant", "eq|neq|prefix|suffix|exists", "[01]")
        .prop_map(|(field, operator, value)| json!({field: {operator: value}}));
    condition.prop_recursive(2, 9, 3, |inner| {
        prop_oneof![
            ("all|any", vec(inner.clone(), 1..4)).prop_map(|(key, list)| json!({key: list})),
            inner.prop_map(|filter| json!({"not": filter})),
        ]
    })
}

/// Values built from the vocabulary of filters, most of them invalid.
fn near_filters() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![Just(json!(null)), Just(json!(1)), Just(json!("canary"))];
    leaf.prop_recursive(6, 32, 2, |inner| {
        let key = r"all|any|not|tenant|json|in|eq|exists|(json|header)\..{0,4}";
        prop_oneof![
            1 => vec(inner.clone(), 0..3).prop_map(Value::from),
            3 => (key, inner).prop_map(|(key, value)| json!({key: value})),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_value_is_parsed_or_rejected_without_being_quoted(value in near_filters()) {
        match Filter::parse(&value) {
            Ok(_) => prop_assert_ne!(verdict(&value, "{}"), Undecided),
            Err(problems) => {
                prop_assert!(!problems.is_empty());
                prop_assert!(!problems.to_string().contains("canary"));
            }
        }
    }

    #[test]
    fn de_morgans_law_holds(a in filters(), b in filters(), body in r#"\{"[ab]":[01]\}?"#) {
        let left = json!({"not": {"all": [a, b]}});
        let right = json!({"any": [{"not": a}, {"not": b}]});
        prop_assert_eq!(verdict(&left, &body), verdict(&right, &body));
    }

    #[test]
    fn a_verdict_without_the_body_holds_for_every_body(
        filter in filters(),
        body in r#"\{"[ab]":[01]\}"#,
    ) {
        let blind = verdict(&filter, "");
        prop_assert!(blind == Undecided || blind == verdict(&filter, &body));
    }
}
