//! Tests of paths, and of reading fields from JSON, form and gzip bodies.

use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::*;

const MALFORMED: FieldValue<'static> = FieldValue::Unreadable(BodyError::Malformed);

fn text(text: &str) -> FieldValue<'static> {
    FieldValue::Text(text.to_owned().into())
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

#[track_caller]
fn assert_reads(content_type: Option<&str>, body: &[u8], path: &str, expected: &FieldValue<'_>) {
    let field = Field::json(path).unwrap();
    let fields = Fields::new(&[], content_type, body, [&field]).with_inflate_limit(100);
    assert_eq!(
        &fields.get(&field),
        expected,
        "{path} in {}",
        body.escape_ascii()
    );
}

#[test]
fn path_notations_are_equivalent() {
    let body = br#"{"a":[0,{"b":"x"}],"c.d/e":"x","$id":"x"}"#;
    for path in [
        "a.1.b",
        "a[1].b",
        "$.a[1].b",
        ".a.[1].b",
        "/a/1/b",
        "$['a'][1][\"b\"]",
        " a.1.b ",
        "['c.d/e']",
        "/c.d~1e",
        "$id",
    ] {
        assert_reads(None, body, path, &text("x"));
    }
}

#[test]
fn rejects_paths_that_do_not_select_one_value() {
    for path in [
        "",
        "$",
        "/",
        "a.",
        "$..a",
        "a[0",
        "a[0]b",
        "a[-1]",
        "a[0:2]",
        "a[?(@.b)]",
    ] {
        assert_eq!(Field::json(path), Err(FieldError::Path), "{path}");
    }
    for path in ["a[].b", "a[*].b", "a.*"] {
        assert_eq!(Field::json(path), Err(FieldError::Wildcard), "{path}");
    }
    assert_eq!(Field::json(&"/a".repeat(65)), Err(FieldError::TooDeep));
}

/// Existing stores contain keys that were computed by these rules, so the results must not change.
#[test]
fn keys_are_stable() {
    for (path, body, expected) in [
        (
            "id",
            r#"{"id":123456789012345678901234567890}"#,
            Some("123456789012345678901234567890"),
        ),
        ("id", r#"{"id":-0}"#, Some("-0")),
        ("id", r#"{"\u0069d":" \u00e9"}"#, Some(" é")),
        ("id", r#"{"id":1,"id":2}"#, Some("2")),
        ("id", r#"{"a":1e999,"b":"\ud800","id":1}"#, Some("1")),
        ("$.id", r#"{"$":{"id":1},"id":2}"#, Some("1")),
        ("a[0]", r#"{"a[0]":1,"a":[2]}"#, Some("1")),
        ("a..*", r#"{"a":{"":{"*":1}}}"#, Some("1")),
        ("a.id", r#"{"a":{"id":1},"a":{}}"#, None),
        ("id", r#"{"id":true}"#, None),
        ("id", r#"{"id":1.0}"#, None),
        ("id", r#"{"id":""}"#, None),
        ("id", r#"{"id":1} {"id":2}"#, None),
    ] {
        let key = Field::Json(path.to_owned()).read_parts(|_| None, body.as_bytes());
        assert_eq!(key.as_deref(), expected, "{path} in {body}");
    }
}

#[test]
fn reads_forms() {
    let form = Some("Application/X-WWW-Form-Urlencoded; charset=utf-8");
    for (body, path, expected) in [
        ("a=1&command=%2Fship+it", "command", text("/ship it")),
        ("data%5Bid%5D=7", "data.id", text("7")),
        (
            "payload=%7B%22a%22%3A%7B%22id%22%3A7%7D%7D",
            "a.id",
            text("7"),
        ),
        (r#"{"id":"a=b"}"#, "id", text("a=b")),
        ("a=1", "id", FieldValue::Missing),
        ("payload=%7B", "id", MALFORMED),
        ("id=%E9", "id", MALFORMED),
        ("plain text", "id", MALFORMED),
    ] {
        assert_reads(form, body.as_bytes(), path, &expected);
    }
    assert_reads(None, b"id=1", "id", &MALFORMED);
}

#[test]
fn a_multipart_boundary_need_not_be_quoted() {
    let body = b"--=_1\r\nContent-Disposition: form-data; name=\"id\"\r\n\r\n7\r\n--=_1--\r\n";
    for form in [
        "multipart/form-data; boundary==_1",
        "multipart/form-data ; boundary=\"=_1\"; charset=utf-8",
    ] {
        assert_reads(Some(form), body, "id", &text("7"));
    }
}

#[test]
fn reads_the_text_parts_of_a_multipart_form() {
    let form = Some("Multipart/Form-Data; boundary=\"b\"");
    let part = |disposition: &str, content: &[u8]| {
        let head = format!("--b\r\nContent-Disposition: form-data; {disposition}\r\n\r\n");
        [head.as_bytes(), content, b"\r\n"].concat()
    };
    let parts = [
        part(r#"name="thumb"; filename="a.jpg""#, b"\xff\xd8"),
        part(r#"name="payload""#, br#"{"event":"pause"}"#),
        part(r#"name="data[id]""#, b"7"),
        part(r#"name="latin""#, b"\xe9"),
    ]
    .concat();
    let body = [&parts[..], b"--b--\r\n"].concat();
    for (body, path, expected) in [
        (&body[..], "event", text("pause")),
        (&body, "data.id", text("7")),
        (&body, "thumb", FieldValue::Missing),
        (&body, "latin", MALFORMED),
        (&parts, "event", MALFORMED),
        (br#"{"event":"play"}"#, "event", text("play")),
    ] {
        assert_reads(form, body, path, &expected);
    }
}

#[test]
fn decodes_bodies_within_the_limit() {
    let padded = |length: usize| gzip(format!("{:length$}", "[7]").as_bytes());
    let too_large = FieldValue::Unreadable(BodyError::TooLarge);
    for (body, expected) in [
        ("\u{feff}[7]".into(), text("7")),
        ([gzip(b"[7"), gzip(b"]")].concat(), text("7")),
        (padded(100), text("7")),
        (padded(101), too_large.clone()),
        (gzip(b"").repeat(2_000), too_large),
        (
            padded(100)[..15].to_vec(),
            FieldValue::Unreadable(BodyError::CorruptGzip),
        ),
        (b"[7,\"\xff\"]".to_vec(), MALFORMED),
        (Vec::new(), MALFORMED),
    ] {
        assert_reads(None, &body, "0", &expected);
    }
}

#[test]
fn reads_past_a_large_deeply_nested_value() {
    let body = format!("[{}{},7]", "[".repeat(600_000), "]".repeat(600_000));
    assert_reads(None, body.as_bytes(), "1", &text("7"));
}

fn documents() -> impl Strategy<Value = Value> {
    let scalar = prop_oneof![
        Just(Value::Null),
        Just(Value::from(0.5)),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        ".{0,4}".prop_map(Value::from),
    ];
    scalar.prop_recursive(4, 64, 4, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..4).prop_map(Value::from),
            btree_map("[01\"]", inner, 0..4).prop_map(Value::from_iter),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1_000,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn agrees_with_a_tree_parser(
        document in documents(),
        pointers in vec("(/[01\"]){1,3}", 1..8),
    ) {
        let body = format!("{document:#}");
        let wanted: Vec<_> = pointers.iter().cloned().map(Field::Json).collect();
        let fields = Fields::new(&[], None, body.as_bytes(), &wanted);
        for (pointer, field) in pointers.iter().zip(&wanted) {
            let expected = match document.pointer(pointer) {
                None | Some(Value::Null) => FieldValue::Missing,
                Some(Value::Bool(value)) => FieldValue::Boolean(*value),
                Some(Value::String(value)) => text(value),
                Some(number) if number.is_i64() => text(&number.to_string()),
                Some(_) => FieldValue::Other,
            };
            prop_assert_eq!(fields.get(field), expected);
        }
    }

    #[test]
    fn a_body_is_unreadable_exactly_if_it_is_not_json(
        document in documents(),
        position: Index,
        replacement in r#"[\[\]{},:" 0]{0,2}"#,
    ) {
        let mut characters: Vec<char> = document.to_string().chars().collect();
        let at = position.index(characters.len());
        characters.splice(at..=at, replacement.chars());
        let body = String::from_iter(characters);
        let fields = Fields::new(&[], None, body.as_bytes(), []);
        prop_assert_eq!(
            fields.get(&Field::Json("0.0.0".to_owned())) == MALFORMED,
            serde_json::from_str::<IgnoredAny>(&body).is_err()
        );
    }
}
