//! Markdown tables of figures.

use std::fmt;

/// A table that omits the rows and columns without a figure.
pub(crate) struct Table {
    header: Vec<String>,
    /// How many columns hold text. The others hold figures, and are aligned to the right.
    labels: usize,
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new(labels: &[&str], figures: impl IntoIterator<Item = impl ToString>) -> Self {
        let mut header: Vec<_> = labels.iter().map(ToString::to_string).collect();
        header.extend(figures.into_iter().map(|title| title.to_string()));
        Self {
            header,
            labels: labels.len(),
            rows: Vec::new(),
        }
    }

    pub(crate) fn add(
        &mut self,
        labels: &[&str],
        figures: impl IntoIterator<Item = Option<String>>,
    ) {
        let figures: Vec<_> = figures.into_iter().collect();
        if figures.iter().any(Option::is_some) {
            let labels = labels.iter().map(ToString::to_string);
            let figures = figures.into_iter().map(Option::unwrap_or_default);
            self.rows.push(labels.chain(figures).collect());
        }
    }

    /// Prints the table below its caption, unless it is empty.
    pub(crate) fn print(&self, caption: &str) {
        if !self.rows.is_empty() {
            print!("\n{caption}\n\n{self}");
        }
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_used = |&column: &usize| self.rows.iter().any(|row| !row[column].is_empty());
        let columns: Vec<_> = (0..self.header.len()).filter(is_used).collect();
        let line = |row: &[String]| {
            let cells: Vec<_> = columns.iter().map(|&column| &*row[column]).collect();
            format!("| {} |", cells.join(" | "))
        };
        writeln!(f, "{}", line(&self.header))?;
        for &column in &columns {
            let colon = if column < self.labels { "" } else { ":" };
            write!(f, "|---{colon}")?;
        }
        writeln!(f, "|")?;
        self.rows
            .iter()
            .try_for_each(|row| writeln!(f, "{}", line(row)))
    }
}

/// Formats a figure with fewer decimals the larger it is.
pub(crate) fn number(value: f64) -> String {
    match value.round() as u64 {
        whole @ 1_000.. => format!("{},{:03}", whole / 1_000, whole % 1_000),
        whole @ 30.. => whole.to_string(),
        3.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

/// Formats a figure, followed by its ratio to the reference if there is one.
pub(crate) fn number_and_ratio(value: f64, reference: Option<f64>) -> String {
    match reference {
        Some(reference) => format!("{} ({:.2} ×)", number(value), value / reference),
        None => number(value),
    }
}

pub(crate) fn median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_unstable_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => None,
        odd if odd % 2 == 1 => Some(values[middle]),
        _ => Some(f64::midpoint(values[middle - 1], values[middle])),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_and_columns_without_a_figure_are_omitted() {
        let mut table = Table::new(&["Name"], ["A", "B"]);
        table.add(&["one"], [None, Some(number(12_045.6))]);
        table.add(&["two"], [None, None]);
        assert_eq!(
            table.to_string(),
            "| Name | B |\n|---|---:|\n| one | 12,046 |\n"
        );
    }

    #[test]
    fn the_median_of_an_even_number_lies_between_the_two_in_the_middle() {
        assert_eq!(median([4.0, 1.0, 2.0, 9.0]), Some(3.0));
        assert_eq!(median([]), None);
    }
}
