//! Prints results as tables or JSON.

use std::fmt::Display;
use std::time::{Duration, UNIX_EPOCH};

use comfy_table::{Table, presets};
use dispatch_api::plugin::shown;
use host_common::terminal::{Exit, escape, print, tell};
use serde::Serialize;
use serde_json::{Value, json};

pub(super) const DRY_RUN: &str = "dry run, nothing was changed";

const MAX_CELL_CHARS: usize = 2_000;
/// The end of the year 9999 in unix milliseconds. An HTTP date cannot express a later time.
const MAX_DATE_MS: u64 = 253_402_300_799_999;

/// The result of a command.
pub(super) struct Output {
    json: Value,
    text: String,
    /// Printed to standard error after the text.
    pub(super) notes: Vec<String>,
    pub(super) exit: Exit,
    /// It is a list of search results, and has none.
    pub(super) has_no_match: bool,
}

impl Output {
    pub(super) fn lines(
        response: &impl Serialize,
        lines: impl IntoIterator<Item: AsRef<str>>,
    ) -> Self {
        let mut text = String::new();
        for line in lines {
            text.push_str(&escape(line.as_ref()));
            text.push('\n');
        }
        Self {
            json: json!(response),
            text,
            notes: Vec::new(),
            exit: Exit::Done,
            has_no_match: false,
        }
    }

    pub(super) fn table<const N: usize>(
        response: &impl Serialize,
        header: [&str; N],
        rows: impl IntoIterator<Item = [String; N]>,
    ) -> Self {
        Self::lines(response, table_lines(header, rows))
    }

    /// A table of search results.
    pub(super) fn list<const N: usize>(
        response: &impl Serialize,
        header: [&str; N],
        rows: impl ExactSizeIterator<Item = [String; N]>,
    ) -> Self {
        let has_no_match = rows.len() == 0;
        let list = Self {
            has_no_match,
            ..Self::table(response, header, rows)
        };
        list.with_notes(has_no_match.then_some("nothing matches"))
    }

    pub(super) fn with_json(mut self, response: &impl Serialize) -> Self {
        self.json = json!(response);
        self
    }

    pub(super) fn with_notes(mut self, notes: impl IntoIterator<Item: Into<String>>) -> Self {
        self.notes.extend(notes.into_iter().map(Into::into));
        self
    }

    pub(super) fn rewrite_lines(&mut self, rewrite: impl Fn(&str) -> String) {
        self.text = self.text.lines().map(|line| rewrite(line) + "\n").collect();
    }

    pub(super) fn print(self, as_json: bool) -> Exit {
        let printed = if as_json {
            print(&json_line(&self.json))
        } else {
            let printed = print(&self.text);
            self.notes.iter().for_each(|note| tell(&escape(note)));
            printed
        };
        match printed {
            Exit::Done => self.exit,
            failed => failed,
        }
    }
}

pub(super) fn table_lines<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> Vec<String> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header);
    for row in rows {
        // Senders and destinations control much of this text.
        table.add_row(row.map(|cell| shown(&cell, MAX_CELL_CHARS)));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.trim_fmt().lines().map(str::to_owned).collect()
}

/// JSON allows DEL and the C1 controls in strings, but terminals interpret them.
fn json_line(value: &Value) -> String {
    let mut line = String::new();
    for character in value.to_string().chars() {
        match character.is_control() {
            true => line.push_str(&format!("\\u{:04x}", u32::from(character))),
            false => line.push(character),
        }
    }
    line + "\n"
}

pub(super) fn optional(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

pub(super) fn joined(values: &[String]) -> String {
    optional((!values.is_empty()).then(|| values.join(", ")))
}

/// The name of an enum's variant in the API.
pub(super) fn variant(value: &impl Serialize) -> String {
    optional(json!(value).as_str())
}

/// Older releases stored any number as a time, so one that is no date is shown as it is.
pub(in crate::cli) fn time(unix_ms: i64) -> String {
    match u64::try_from(unix_ms) {
        Ok(ms @ ..=MAX_DATE_MS) => httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(ms)),
        _ => unix_ms.to_string(),
    }
}
