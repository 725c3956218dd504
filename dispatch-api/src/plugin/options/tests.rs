//! Tests of reading, converting and validating options.

use super::*;
use serde_json::json;

#[derive(Debug, Default, PartialEq, serde::Deserialize, JsonSchema)]
#[serde(default)]
struct Options {
    queue_url: Option<String>,
    timeout_ms: Option<u64>,
    batch: Option<bool>,
    http: Option<Http>,
    mode: Option<Mode>,
    queues: std::collections::BTreeMap<String, Http>,
}

#[derive(Debug, Default, PartialEq, serde::Deserialize, JsonSchema)]
#[serde(default)]
struct Http {
    proxy: Option<String>,
    pool: Option<u32>,
}

#[derive(Default, serde::Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(extend("required" = ["servers", "user"]))]
struct Bounded {
    #[schemars(example = ["a:1"])]
    servers: Vec<String>,
    user: Option<String>,
    #[schemars(length(max = 3))]
    name: Option<String>,
    #[schemars(range(min = 1, max = 60_000))]
    wait_ms: Option<u64>,
    #[schemars(range(min = 1))]
    size: Option<u64>,
    more: Option<Box<Self>>,
}

#[derive(Debug, PartialEq, serde::Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Mode {
    Standard,
    Fair,
}

fn read(options: &Value) -> (Options, Vec<String>) {
    let mut problems = Problems::new();
    let read = read_options(options, &mut problems);
    (read, problems.iter().map(ToString::to_string).collect())
}

#[test]
fn good_options_are_read_without_a_problem() {
    let (read, problems) = read(&json!({"queue_url": "q", "http": {"pool": 3}, "mode": "fair"}));
    assert_eq!(problems, [""; 0]);
    assert_eq!(read.queue_url.as_deref(), Some("q"));
    assert_eq!(read.mode, Some(Mode::Fair));
    assert_eq!(
        read.http,
        Some(Http {
            proxy: None,
            pool: Some(3)
        })
    );
}

#[test]
fn unknown_keys_are_named_at_every_depth_with_the_nearest_known_one() {
    let (_, problems) = read(&json!({
        "queue_ulr": "q", "http": {"porxy": "p"}, "queues": {"main": {"poool": 1}},
    }));
    assert_eq!(
        problems,
        [
            "queue_ulr: unknown key `queue_ulr`, did you mean `queue_url`? known: batch, http, mode, queue_url, queues, timeout_ms",
            "http.porxy: unknown key `porxy`, did you mean `proxy`? known: pool, proxy",
            "queues.main.poool: unknown key `poool`, did you mean `pool`? known: pool, proxy",
        ]
    );
}

#[test]
fn every_wrong_type_is_reported_in_one_run_and_the_rest_is_read() {
    let (read, problems) = read(&json!({
        "queue_url": "q", "timeout_ms": "soon", "batch": 1, "http": {"pool": -1}, "mode": "fast",
    }));
    assert_eq!(read.queue_url.as_deref(), Some("q"));
    assert_eq!(
        problems,
        [
            "batch: expected true or false",
            "http.pool: expected a whole number, 0 or more",
            "mode: expected `standard` or `fair`",
            "timeout_ms: expected a duration such as \"500ms\", \"90s\", \"15m\", \"12h\" or \"3d\"",
        ]
    );
}

#[test]
fn a_number_beyond_its_type_is_reported_with_the_bounds_of_the_schema() {
    #[derive(Default, serde::Deserialize, JsonSchema)]
    #[serde(default)]
    struct Narrow {
        #[schemars(range(min = 1, max = 15))]
        db: Option<u32>,
        pool: Option<u32>,
        inner: Option<Box<Self>>,
    }

    for (options, expected) in [
        (json!({"db": 15}), ""),
        (json!({"db": 16}), "db: expected 1 to 15"),
        (json!({"db": 987_654_321_987_u64}), "db: expected 1 to 15"),
        (json!({"db": "987654321987"}), "db: expected 1 to 15"),
        (json!({"db": -1}), "db: expected 1 to 15"),
        (
            json!({"inner": {"db": 1_u64 << 32}}),
            "inner.db: expected 1 to 15",
        ),
        (json!({"db": "many"}), "db: expected a whole number"),
        (json!({"db": 1.5}), "db: expected a whole number, 0 or more"),
        (
            json!({"pool": -1}),
            "pool: expected a whole number, 0 or more",
        ),
    ] {
        let mut problems = Problems::new();
        let read: Narrow = read_options(&options, &mut problems);
        assert_eq!(problems.to_string().trim_end(), expected, "{options}");
        assert_eq!(read.db.is_some(), expected.is_empty(), "{options}");
        assert!(read.pool.is_none() && read.inner.is_none_or(|it| it.db.is_none()));
    }
}

#[test]
fn schema_violations_are_reported_at_every_depth_and_read_as_defaults() {
    let mut problems = Problems::new();
    let options = json!({
        "servers": [], "user": " ", "name": "four", "wait_ms": 60_001, "size": 0,
        "more": {"servers": ["a"], "name": "abc", "wait_ms": 0, "size": 1},
    });
    let read: Bounded = read_options(&options, &mut problems);
    let problems: Vec<_> = problems.iter().map(ToString::to_string).collect();
    assert_eq!(
        problems,
        [
            "more.user: missing",
            "more.wait_ms: expected 1 to 60000",
            "name: expected at most 3 characters",
            "servers: missing: set it, such as [\"a:1\"]",
            "size: expected 1 or more",
            "user: missing",
            "wait_ms: expected 1 to 60000",
        ]
    );
    assert_eq!((read.name, read.wait_ms, read.size), (None, None, None));
    assert_eq!(read.more.unwrap().size, Some(1));
}

#[test]
fn an_unreadable_value_is_not_also_reported_as_missing() {
    let mut problems = Problems::new();
    let options = json!({"queue_url": 5, "queues": {"main": 5}});
    let _: Options = read_options(&options, &mut problems);
    problems.add("queue_url", "missing");
    problems.add("queues", "name at least one");
    problems.add("timeout_ms", "missing");
    assert_eq!(
        problems.to_string(),
        "queue_url: expected a string\nqueues.main: expected a table\ntimeout_ms: missing"
    );
}

#[test]
fn a_problem_never_quotes_a_value() {
    let (_, problems) =
        read(&json!({"timeout_ms": "canary", "queue_url": 77_777, "mode": "canary"}));
    assert_eq!(problems.len(), 3);
    for problem in problems {
        assert!(
            !problem.contains("canary") && !problem.contains("77777"),
            "{problem}"
        );
    }
}

#[test]
fn a_hostile_key_is_shown_cut_and_without_control_characters() {
    let key = format!("\u{1b}[31m\nline 9: fine{}", "x".repeat(1_000_000));
    let (_, problems) = read(&json!({key: 1}));
    assert!(problems[0].len() < 1_000, "{} bytes", problems[0].len());
    assert!(!problems[0].contains(['\u{1b}', '\n']), "{}", problems[0]);
}

#[test]
fn options_that_are_no_table_are_one_problem() {
    let (_, problems) = read(&json!([1]));
    assert_eq!(problems, ["expected a table, found a list"]);
}

#[test]
fn problems_of_a_part_get_the_place_of_the_part() {
    let mut part = Problems::new();
    part.add("region", "missing");
    part.add("", "expected a table, found a list");
    let mut whole = Problems::new();
    whole.add_all_under("sinks.main", part);
    assert_eq!(
        whole.to_string(),
        "sinks.main.region: missing\nsinks.main: expected a table, found a list"
    );
}

#[derive(Debug, Default, PartialEq, serde::Deserialize, JsonSchema)]
#[serde(default)]
struct Spelled {
    port: u16,
    rate: f64,
    batch: bool,
    #[schemars(range(max = 600_000))]
    wait_ms: u64,
    ttl_seconds: Option<u64>,
    max_bytes: Option<NonZeroUsize>,
    delays_ms: Vec<u64>,
    nested: std::collections::BTreeMap<String, Option<Self>>,
    label: String,
    any: Value,
    #[schemars(extend("writeOnly" = true))]
    secrets: Vec<String>,
    #[schemars(extend("writeOnly" = true, "x-verbatim" = true))]
    password: String,
}

#[test]
fn ordinary_spellings_are_read_like_canonical_ones() {
    for (key, written, canonical) in [
        ("port", json!("8080\n"), json!(8080)),
        ("port", json!(8080.0), json!(8080)),
        ("rate", json!("0.5"), json!(0.5)),
        ("batch", json!("True"), json!(true)),
        ("wait_ms", json!("250"), json!(250)),
        ("wait_ms", json!("5m"), json!(300_000)),
        ("ttl_seconds", json!("2h"), json!(7_200)),
        ("max_bytes", json!("64 KiB"), json!(65_536)),
        ("delays_ms", json!(["1s", 5]), json!([1_000, 5])),
        (
            "nested",
            json!({"a": {"port": "1"}}),
            json!({"a": {"port": 1}}),
        ),
        ("secrets", json!(["a b\r\n"]), json!(["a b"])),
        ("label", json!("80\n"), json!("80\n")),
        ("any", json!({"wait_ms": "5"}), json!({"wait_ms": "5"})),
    ] {
        let mut problems = Problems::new();
        let read: Spelled = read_options(&json!({key: written}), &mut problems);
        assert_eq!(problems, Problems::new());
        assert_eq!(
            read,
            serde_json::from_value(json!({key: canonical})).unwrap()
        );
    }
}

#[test]
fn spaces_around_a_secret_are_kept_with_a_warning() {
    for (written, kept) in [("a ", "a "), (" a", " a"), ("a \n", "a ")] {
        let mut problems = Problems::new();
        let read: Spelled = read_options(&json!({"secrets": [written]}), &mut problems);
        assert_eq!(
            read,
            serde_json::from_value(json!({"secrets": [kept]})).unwrap()
        );
        assert_eq!(problems.warnings().count(), 1, "{written:?}");
    }
}

#[test]
fn a_failed_conversion_is_one_problem_that_names_the_cause() {
    for (options, expected) in [
        (json!({"port": "70000"}), "port: expected 0 to 65535"),
        (json!({"wait_ms": "1h"}), "wait_ms: expected 0 to 600000"),
        (
            json!({"ttl_seconds": "1500ms"}),
            "ttl_seconds: expected a whole number of seconds",
        ),
        (json!({"max_bytes": "5s"}), "max_bytes: expected a size"),
        (
            json!({"delays_ms": [1, "5M"]}),
            "delays_ms[1]: the unit `M` is ambiguous",
        ),
    ] {
        let mut problems = Problems::new();
        let _: Spelled = read_options(&options, &mut problems);
        assert_eq!(problems.iter().count(), 1, "{problems}");
        assert!(problems.to_string().starts_with(expected), "{problems}");
    }
}

#[test]
fn a_verbatim_secret_keeps_its_line_end_with_a_warning() {
    let mut part = Problems::new();
    let read: Spelled = read_options(&json!({"password": "a\n"}), &mut part);
    assert_eq!(read.password, "a\n");

    let mut whole = Problems::new();
    whole.add_all_under("sinks.main", part.clone());
    whole.add_all_under("sinks.main", part);
    assert!(whole.is_empty());
    let warnings = whole.take_warnings();
    assert_eq!(warnings.len(), 1);
    assert_eq!(warnings[0].path, "sinks.main.password");
}
