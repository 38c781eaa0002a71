//! The tables of `docs/reference/scale.md`.

use std::time::Duration;

const PAGE: &str = "../docs/reference/scale.md";

/// A table that is filled one column at a time. The text of its first cell identifies it on the page.
pub struct Table {
    /// The first row is the header.
    rows: Vec<Vec<String>>,
}

impl Table {
    pub fn new(title: &str) -> Self {
        Self { rows: vec![vec![title.to_owned()]] }
    }

    pub fn column(&mut self, heading: impl ToString) {
        self.rows[0].push(heading.to_string());
    }

    pub fn cell(&mut self, row: &str, value: String) {
        println!("{}, {}: {row}: {value}", self.rows[0][0], self.rows[0].last().unwrap());
        match self.rows.iter_mut().find(|cells| cells[0] == row) {
            Some(cells) => cells.push(value),
            None => self.rows.push(vec![row.to_owned(), value]),
        }
    }

    pub fn time(&mut self, row: &str, took: Duration) {
        let text = match took.as_secs_f64() {
            seconds if seconds < 0.1 => format!("{:.1} ms", seconds * 1e3),
            seconds if seconds < 1.0 => format!("{seconds:.2} s"),
            seconds => format!("{seconds:.1} s"),
        };
        self.cell(row, text);
    }

    /// Replaces the table on the page if `STANDIN_REWRITE` is set, as `make scale` does.
    pub fn publish(&self) {
        let page = self.replaced_in(&std::fs::read_to_string(PAGE).unwrap());
        if std::env::var_os("STANDIN_REWRITE").is_some() {
            std::fs::write(PAGE, page).unwrap();
        }
    }

    fn replaced_in(&self, page: &str) -> String {
        let header = format!("\n| {} |", self.rows[0][0]);
        let start = page.find(&header).unwrap_or_else(|| panic!("{PAGE} has no table {header}")) + 1;
        let end = page[start..].find("\n\n").map_or(page.len(), |length| start + length + 1);
        let mut lines = Vec::from_iter(self.rows.iter().map(|cells| format!("| {} |\n", cells.join(" | "))));
        lines.insert(1, format!("|---|{}\n", "---:|".repeat(self.rows[0].len() - 1)));
        format!("{}{}{}", &page[..start], lines.concat(), &page[end..])
    }
}

/// Writes a number with commas between its groups of digits.
pub fn grouped(number: usize) -> String {
    match number / 1000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", grouped(thousands), number % 1000),
    }
}
