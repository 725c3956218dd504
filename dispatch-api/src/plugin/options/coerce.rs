//! Converts options to the types that their schema declares.

use std::time::Duration;

use serde_json::{Number, Value};

use super::problems::{Problems, join};
use super::schema::{alternatives, branches};
use crate::value::{self, ValueError};

/// Rewrites options in their canonical form, at every depth, as their JSON schema directs.
///
/// | Schema | Also accepts |
/// |---|---|
/// | integer | `"8080"`, `8080.0` |
/// | integer named `*_ms` or `*_seconds` | a [duration](value::duration): `"5m"` |
/// | integer named `*_bytes` | a [size](value::size): `"10MB"` |
/// | number | `"0.5"` |
/// | boolean | a [boolean](value::boolean) as text: `"true"` |
/// | `"writeOnly": true` | trailing line ends, which are removed |
/// | `"writeOnly": true, "x-verbatim": true` | trailing line ends, which are kept with a warning |
///
/// Only warnings are added to `problems`. A value that cannot be converted is left for the
/// deserializer to reject. [`read_options`](crate::plugin::read_options) includes this step.
pub fn normalize(options: &mut Value, schema: &Value, problems: &mut Problems) {
    coerce(options, schema, problems);
}

/// A value that could not be converted.
pub(super) struct Failure {
    pub(super) path: String,
    pub(super) error: ValueError,
}

pub(super) fn coerce(options: &mut Value, schema: &Value, problems: &mut Problems) -> Vec<Failure> {
    let mut coercion = Coercion {
        root: schema,
        problems,
        failures: Vec::new(),
    };
    coercion.visit(options, &alternatives([schema], schema), "", LineEnds::Keep);
    coercion.failures
}

/// The treatment of trailing line ends. Members and list entries inherit it.
#[derive(Clone, Copy)]
enum LineEnds {
    Keep,
    Trim,
    Warn,
}

struct Coercion<'a> {
    root: &'a Value,
    problems: &'a mut Problems,
    failures: Vec<Failure>,
}

impl Coercion<'_> {
    fn visit(&mut self, option: &mut Value, schemas: &[&Value], path: &str, inherited: LineEnds) {
        let is_marked = |keyword: &str| schemas.iter().any(|schema| schema[keyword] == true);
        let line_ends = match inherited {
            _ if is_marked("x-verbatim") => LineEnds::Warn,
            LineEnds::Keep if is_marked("writeOnly") => LineEnds::Trim,
            _ => inherited,
        };

        match option {
            Value::Object(members) => {
                for (key, member) in members {
                    let declared = schemas.iter().filter_map(|schema| {
                        schema["properties"]
                            .get(key)
                            .or(schema.get("additionalProperties"))
                    });
                    let declared = alternatives(declared, self.root);
                    self.visit(member, &declared, &join(path, key), line_ends);
                }
            }
            Value::Array(items) => {
                let declared = schemas.iter().filter_map(|schema| schema.get("items"));
                let declared = alternatives(declared, self.root);
                for (index, item) in items.iter_mut().enumerate() {
                    self.visit(item, &declared, &format!("{path}[{index}]"), line_ends);
                }
            }
            Value::String(text) => match self.convert(text, schemas, path) {
                Some(Ok(converted)) => *option = converted,
                Some(Err(error)) => self.failures.push(Failure {
                    path: path.to_owned(),
                    error,
                }),
                None => self.treat_line_ends(text, path, line_ends),
            },
            Value::Number(number) if number.is_f64() => {
                if self.allows(schemas, "integer")
                    && !self.allows(schemas, "number")
                    && let Ok(integer) = value::integer::<i64>(&number.to_string())
                {
                    *option = integer.into();
                }
            }
            _ => {}
        }
    }

    /// Returns `None` if the text is to remain text.
    fn convert(
        &self,
        text: &str,
        schemas: &[&Value],
        path: &str,
    ) -> Option<Result<Value, ValueError>> {
        if self.allows(schemas, "string") {
            None
        } else if self.allows(schemas, "number") {
            Some(value::number(text).map(Value::from))
        } else if self.allows(schemas, "integer") {
            Some(quantity(text, path))
        } else if self.allows(schemas, "boolean") {
            Some(value::boolean(text).map(Value::from))
        } else {
            None
        }
    }

    fn allows(&self, schemas: &[&Value], json_type: &str) -> bool {
        schemas.iter().any(|&schema| match &schema["type"] {
            Value::String(name) => name == json_type,
            Value::Array(names) => names.iter().any(|name| name == json_type),
            _ => schema
                .as_bool()
                .unwrap_or_else(|| branches(schema, self.root).next().is_none()),
        })
    }

    fn treat_line_ends(&mut self, text: &mut String, path: &str, line_ends: LineEnds) {
        let length = value::secret(text).len();
        // The last line end of a multi-line value, such as a PEM key, is part of its format.
        if text[..length].contains('\n') {
            return;
        }

        if !matches!(line_ends, LineEnds::Keep) && text.trim().len() < length {
            let warning = "begins or ends with a space: remove it unless it is part of the secret";
            self.problems.warn(path, warning);
        }

        if length == text.len() {
            return;
        }
        match line_ends {
            LineEnds::Keep => {}
            LineEnds::Trim => text.truncate(length),
            LineEnds::Warn => self.problems.warn(
                path,
                "ends with a line break: remove it unless it is part of the secret",
            ),
        }
    }
}

/// Reads an integer in the unit that the suffix of its key names.
fn quantity(text: &str, path: &str) -> Result<Value, ValueError> {
    let key = path.rsplit('.').next().unwrap_or_default();
    let key = key.split('[').next().unwrap_or_default();
    let integer = value::integer::<i128>(text).or_else(|error| match key.rsplit('_').next() {
        Some("ms") => duration_in(text, Duration::from_millis(1), "milliseconds"),
        Some("seconds" | "secs") => duration_in(text, Duration::from_secs(1), "seconds"),
        Some("bytes") => value::size(text).map(i128::from),
        _ => Err(error),
    })?;
    Number::from_i128(integer)
        .map(Value::Number)
        .ok_or(ValueError::OutOfRange)
}

fn duration_in(text: &str, unit: Duration, name: &'static str) -> Result<i128, ValueError> {
    let nanos = value::duration(text)?.as_nanos();
    if !nanos.is_multiple_of(unit.as_nanos()) {
        return Err(ValueError::Fraction(name));
    }
    i128::try_from(nanos / unit.as_nanos()).map_err(|_| ValueError::OutOfRange)
}
