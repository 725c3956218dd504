//! Parses a filter and enforces its limits.

use serde_json::Value;

use super::Parsed;
use super::expression::{Expression, Predicate, Subject};
use crate::contract::message::is_ever_forwarded;
use crate::field::Field;
use crate::plugin::options::{Problems, join, unknown};
use crate::value::{self, ValueError};

pub(super) const MAX_CONDITIONS: usize = 32;
pub(super) const MAX_VALUES: usize = 64;
pub(super) const MAX_VALUE_BYTES: usize = 256;
const MAX_LEVELS: usize = 4;

const KEYS: [&str; 8] = [
    "all",
    "any",
    "not",
    "event_type",
    "tenant",
    "content_type",
    "header.NAME",
    "json.PATH",
];
const OPERATORS: [&str; 7] = ["eq", "neq", "in", "not_in", "prefix", "suffix", "exists"];

pub(super) fn parse(written: &Value) -> Result<Parsed, Problems> {
    let mut parser = Parser::default();
    let expression = parser.filter(written, "", 0);
    let Parser {
        subjects,
        mut problems,
    } = parser;

    if subjects.len() > MAX_CONDITIONS {
        problems.add(
            "",
            format!("a filter can have at most {MAX_CONDITIONS} conditions"),
        );
    }

    match expression {
        Some(expression) if problems.is_empty() => Ok(Parsed {
            written: written.clone(),
            expression,
            subjects,
        }),
        _ => Err(problems),
    }
}

/// Collects the subjects and problems of a filter. Each method reports a problem before it returns
/// `None` or omits a list entry.
#[derive(Default)]
struct Parser {
    subjects: Vec<Subject>,
    problems: Problems,
}

impl Parser {
    fn reject<T>(&mut self, path: &str, text: impl Into<String>) -> Option<T> {
        self.problems.add(path, text);
        None
    }

    fn filter(&mut self, filter: &Value, path: &str, level: usize) -> Option<Expression> {
        let (key, operand) = self.only_member(filter, path)?;
        let path = &join(path, key);
        match key {
            "all" | "any" | "not" if level == MAX_LEVELS => self.reject(
                path,
                format!("filters can be nested at most {MAX_LEVELS} levels deep"),
            ),
            "all" => self.filters(operand, path, level + 1).map(Expression::All),
            "any" => self.filters(operand, path, level + 1).map(Expression::Any),
            "not" => Some(Expression::Not(
                self.filter(operand, path, level + 1)?.into(),
            )),
            // TOML reads the unquoted key `json.type` as a nested table.
            "header" | "json" if operand.is_object() => {
                let (name, operand) = self.only_member(operand, path)?;
                self.condition(&format!("{key}.{name}"), operand, &join(path, name))
            }
            _ => self.condition(key, operand, path),
        }
    }

    fn only_member<'v>(&mut self, table: &'v Value, path: &str) -> Option<(&'v str, &'v Value)> {
        let mut members = table.as_object().into_iter().flatten();
        match (members.next(), members.next()) {
            (Some((key, member)), None) => Some((key, member)),
            (Some(_), Some(_)) => self.reject(
                path,
                "expected one key: combine conditions with `all` or `any`",
            ),
            (None, _) => self.reject(
                path,
                r#"expected a table with one key, such as { event_type = "push" }"#,
            ),
        }
    }

    fn filters(&mut self, list: &Value, path: &str, level: usize) -> Option<Vec<Expression>> {
        let Some(filters) = bounded_list(list, MAX_CONDITIONS) else {
            return self.reject(
                path,
                format!("expected a list of 1 to {MAX_CONDITIONS} filters"),
            );
        };
        let parsed = filters
            .iter()
            .enumerate()
            .filter_map(|(index, filter)| self.filter(filter, &format!("{path}[{index}]"), level));
        Some(parsed.collect())
    }

    fn subject(&mut self, key: &str, path: &str) -> Option<Subject> {
        if key.len() > MAX_VALUE_BYTES {
            return self.reject(
                path,
                format!("a field name can have at most {MAX_VALUE_BYTES} bytes"),
            );
        }
        match (key, key.split_once('.')) {
            ("event_type", _) => Some(Subject::EventType),
            ("tenant", _) => Some(Subject::Tenant),
            ("content_type", _) => Some(Subject::ContentType),
            _ if key.eq_ignore_ascii_case("header.content-type") => Some(Subject::ContentType),
            (_, Some(("header", name))) if !is_ever_forwarded(&name.to_ascii_lowercase()) => self.reject(path, "credential and connection headers are not stored, so a filter cannot read them"),
            (_, Some(("header", name))) => self
                .problems
                .ok_at(path, Field::header(name).map(Subject::Field)),
            (_, Some(("json", name))) => self
                .problems
                .ok_at(path, Field::json(name).map(Subject::Field)),
            _ => self.reject(path, unknown("key", key, KEYS)),
        }
    }

    fn condition(&mut self, key: &str, test: &Value, path: &str) -> Option<Expression> {
        let subject = self.subject(key, path)?;
        self.subjects.push(subject.clone());

        let (operator, operand, path) = match test {
            Value::Object(_) => {
                let (operator, operand) = self.only_member(test, path)?;
                (operator, operand, join(path, operator))
            }
            Value::Array(_) => ("in", test, path.to_owned()),
            _ => ("eq", test, path.to_owned()),
        };

        let predicate = match operator {
            "eq" | "neq" => Predicate::In(vec![self.value(&subject, operand, &path)?]),
            "in" | "not_in" => Predicate::In(self.values(&subject, operand, &path)?),
            "prefix" => Predicate::Prefix(self.value(&subject, operand, &path)?),
            "suffix" => Predicate::Suffix(self.value(&subject, operand, &path)?),
            "exists" => Predicate::Exists,
            _ => {
                let mut text = unknown("operator", operator, OPERATORS);
                if matches!(subject, Subject::Field(Field::Json(_))) {
                    text.push_str(
                        r#"; write a nested path as one quoted key, such as "json.data.id""#,
                    );
                }
                return self.reject(&path, text);
            }
        };

        let is_negated = match operator {
            "exists" => !self.problems.ok_at(path, boolean(operand))?,
            _ => matches!(operator, "neq" | "not_in"),
        };
        let condition = Expression::Condition(subject, predicate);
        Some(if is_negated {
            Expression::Not(condition.into())
        } else {
            condition
        })
    }

    fn values(&mut self, subject: &Subject, list: &Value, path: &str) -> Option<Vec<String>> {
        let Some(values) = bounded_list(list, MAX_VALUES) else {
            return self.reject(path, format!("expected a list of 1 to {MAX_VALUES} values"));
        };
        let parsed = values
            .iter()
            .enumerate()
            .filter_map(|(index, value)| self.value(subject, value, &format!("{path}[{index}]")));
        Some(parsed.collect())
    }

    fn value(&mut self, subject: &Subject, value: &Value, path: &str) -> Option<String> {
        let text = match value {
            Value::String(text) => text.clone(),
            Value::Bool(boolean) => boolean.to_string(),
            Value::Number(number) if !number.is_f64() => number.to_string(),
            _ => return self.reject(path, "expected a string, an integer or a boolean"),
        };

        if text.len() > MAX_VALUE_BYTES {
            return self.reject(
                path,
                format!("a value can have at most {MAX_VALUE_BYTES} bytes"),
            );
        }

        match subject {
            Subject::Field(_) => Some(text),
            // Compared literally, `invoice.*` would filter out every hook.
            _ if text.contains('*') => self.reject(
                path,
                "wildcards are not supported: use `prefix` or `suffix`, without `*`",
            ),
            Subject::ContentType => Some(text.to_ascii_lowercase()),
            Subject::EventType | Subject::Tenant => Some(text),
        }
    }
}

fn bounded_list(list: &Value, max: usize) -> Option<&Vec<Value>> {
    list.as_array()
        .filter(|entries| (1..=max).contains(&entries.len()))
}

fn boolean(operand: &Value) -> Result<bool, ValueError> {
    match operand {
        Value::String(text) => value::boolean(text),
        _ => operand.as_bool().ok_or(ValueError::Boolean),
    }
}
