//! Reads a TOML file.

use dispatch_api::plugin::Problems;
use serde_json::Value;

/// Parses TOML. An error gives the line and column, but never the line's text, which may contain a
/// secret.
pub fn parse(text: &str) -> Result<Value, Problems> {
    let table: toml::Table = toml::from_str(text).map_err(|error: toml::de::Error| {
        let place = error.span().map_or_else(String::new, |span| {
            let before = &text[..span.start.min(text.len())];
            let line = before.matches('\n').count() + 1;
            let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
            format!("line {line}, column {column}: ")
        });
        let mut problems = Problems::new();
        let hint = error.span().map_or("", |span| hint(text, span.start));
        problems.add("", format!("{place}not TOML: {}{hint}", error.message()));
        problems
    })?;
    let mut problems = Problems::new();
    let value = to_json(toml::Value::Table(table), "", &mut problems);
    problems.into_result(value)
}

/// Advice for common mistakes in the line that contains `offset`.
fn hint(text: &str, offset: usize) -> &'static str {
    let before = text.get(..offset).unwrap_or(text);
    let start = before.rfind('\n').map_or(0, |end| end + 1);
    let line = text[start..].lines().next().unwrap_or_default();
    if line
        .split('=')
        .any(|value| value.trim_start().starts_with('$'))
    {
        r#"; put placeholders in quotes, also for numbers: port = "${PORT}""#
    } else if line.contains(['“', '”', '‘', '’']) {
        "; replace typographic quotes with straight ones"
    } else if line.contains(['\u{a0}', '\u{200b}']) {
        "; the line contains a no-break or zero-width space"
    } else {
        ""
    }
}

/// Converts TOML to JSON. A date becomes a string, and `nan` and `inf` are reported as problems
/// because JSON cannot represent them.
fn to_json(value: toml::Value, path: &str, problems: &mut Problems) -> Value {
    match value {
        toml::Value::String(text) => Value::String(text),
        toml::Value::Integer(number) => number.into(),
        toml::Value::Boolean(value) => Value::Bool(value),
        toml::Value::Datetime(time) => Value::String(time.to_string()),
        toml::Value::Float(number) => {
            if !number.is_finite() {
                problems.add(path, "expected a number other than nan and inf");
            }
            number.into()
        }
        toml::Value::Array(items) => items
            .into_iter()
            .map(|item| to_json(item, path, problems))
            .collect(),
        toml::Value::Table(members) => members
            .into_iter()
            .map(|(key, member)| {
                let path = match path {
                    "" => key.clone(),
                    path => format!("{path}.{key}"),
                };
                (key, to_json(member, &path, problems))
            })
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn a_syntax_error_has_its_position_and_does_not_quote_the_line() {
        let problems = parse("a = 1\nsecret = \"canary\n").unwrap_err().to_string();
        assert!(problems.starts_with("line 2, column"), "{problems}");
        assert!(!problems.contains("canary"), "{problems}");
    }

    #[test]
    fn nan_and_infinity_are_rejected() {
        for number in ["nan", "inf", "-inf"] {
            let problems = parse(&format!("[sinks.main]\ntimeout_ms = {number}\n"));
            let problems = problems.unwrap_err().to_string();
            assert!(problems.starts_with("sinks.main.timeout_ms: expected a number"));
        }
    }

    #[test]
    fn common_mistakes_get_a_hint() {
        for (text, hint) in [
            ("[http]\nport = ${PORT}", "put placeholders in quotes"),
            ("kind = “log”", "typographic quotes"),
            ("port\u{a0}= 1", "no-break"),
        ] {
            let problems = parse(text).unwrap_err().to_string();
            assert!(problems.contains(hint), "{problems}");
        }
    }

    #[test]
    fn a_duplicate_key_is_rejected() {
        let problems = parse("a = 1\na = 2\n").unwrap_err().to_string();
        assert!(
            problems.starts_with("line 2, column 1: not TOML: duplicate key"),
            "{problems}"
        );
    }
}
