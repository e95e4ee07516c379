//! Collects the values of several rounds, and formats their medians as a Markdown table.

use std::collections::BTreeMap;

use basalt_bench::units::number;

/// Rows and columns appear in the order of their first value.
#[derive(Default)]
pub(super) struct Table {
    rows: Vec<String>,
    columns: Vec<String>,
    values: BTreeMap<(usize, usize), Vec<f64>>,
}

impl Table {
    pub(super) fn add(&mut self, row: &str, column: &str, value: f64) {
        let cell = (position(&mut self.rows, row), position(&mut self.columns, column));
        self.values.entry(cell).or_default().push(value);
    }

    /// Adds the ratios of the first column's medians to those of each other column.
    pub(super) fn with_ratios(mut self) -> Self {
        for other in 1..self.columns.len() {
            let title = format!("{} / {}", self.columns[0], self.columns[other]);
            for (row, name) in self.rows.clone().iter().enumerate() {
                if let Some((first, other)) = self.cell(row, 0).zip(self.cell(row, other)) {
                    self.add(name, &title, first / other);
                }
            }
        }
        self
    }

    fn cell(&self, row: usize, column: usize) -> Option<f64> {
        median(self.values.get(&(row, column))?.iter().copied())
    }

    /// The text begins with an empty line. A table without values has no text.
    pub(super) fn text(&self, title: &str) -> String {
        if self.values.is_empty() {
            return String::new();
        }
        let (heads, width) = (self.columns.join(" | "), self.columns.len());
        let mut text = format!("\n| {title} | {heads} |\n|---|{}\n", "---:|".repeat(width));
        for (row, name) in self.rows.iter().enumerate() {
            let cell = |column| self.cell(row, column).map(number).unwrap_or_default();
            text += &format!("| {name} | {} |\n", Vec::from_iter((0..width).map(cell)).join(" | "));
        }
        text
    }
}

/// Appends `name` if it is new.
fn position(names: &mut Vec<String>, name: &str) -> usize {
    names.iter().position(|known| known == name).unwrap_or_else(|| {
        names.push(name.to_owned());
        names.len() - 1
    })
}

pub(super) fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut sorted = Vec::from_iter(values);
    sorted.sort_by(f64::total_cmp);
    let upper = *sorted.get(sorted.len() / 2)?;
    Some(upper.midpoint(sorted[(sorted.len() - 1) / 2]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_are_medians_of_odd_and_even_counts() {
        let mut table = Table::default();
        table.add("volume", "4", 1000.0);
        for (column, value) in [("4", 3.0), ("4", 1.0), ("4", 2.0), ("16", 40.0), ("16", 60.0)] {
            table.add("PUT", column, value);
        }
        let expected = "\n| drives | 4 | 16 |\n|---|---:|---:|\n\
                        | volume | 1000 |  |\n| PUT | 2.00 | 50.0 |\n";
        assert_eq!(table.text("drives"), expected);
    }
}
