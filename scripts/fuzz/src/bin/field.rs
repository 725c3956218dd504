//! Checks the field reader against `serde_json`. Input: a line of paths, then a body.
#![no_main]

use dispatch_api::field::{Field, FieldValue, Fields, inflate};
use libfuzzer_sys::fuzz_target;
use serde::de::IgnoredAny;
use serde_json::Value;

const FORM: &str = "application/x-www-form-urlencoded";
const INFLATE_LIMIT: usize = 16 << 10;

fuzz_target!(|data: &[u8]| {
    let mut parts = data.splitn(2, |byte| *byte == b'\n');
    let paths = String::from_utf8_lossy(parts.next().unwrap_or_default());
    let paths: Vec<&str> = paths.split(' ').take(4).collect();
    let body = parts.next().unwrap_or_default();

    let wanted: Vec<_> = paths.iter().map(|&path| Field::Json(path.into())).collect();
    for content_type in [None, Some(FORM)] {
        let read = |wanted: &[Field]| {
            Fields::new(&[], content_type, body, wanted).with_inflate_limit(INFLATE_LIMIT)
        };
        let (together, alone) = (read(&wanted), read(&[]));
        for field in &wanted {
            assert_eq!(together.get(field), alone.get(field));
        }
    }

    if let Ok(inflated) = inflate(body, INFLATE_LIMIT)
        && let Ok(text) = str::from_utf8(&inflated)
    {
        compare_with_tree(paths[0], text);
    }
});

fn compare_with_tree(path: &str, body: &str) {
    let Ok(field) = Field::json(path) else {
        return;
    };
    let fields = Fields::new(&[], None, body.as_bytes(), [&field]);
    let value = fields.get(&field);
    let json = body.strip_prefix('\u{feff}').unwrap_or(body);
    assert_eq!(
        matches!(value, FieldValue::Unreadable(_)),
        serde_json::from_str::<IgnoredAny>(json).is_err()
    );

    let tree: Value = serde_json::from_str(json).unwrap_or_default();
    let pointer = path.replace('~', "~0").replace('/', "~1").replace('.', "/");
    if let Some(Value::String(expected)) = tree.pointer(&format!("/{pointer}")) {
        assert_eq!(value.as_text(), Some(expected.as_str()));
    }
}
