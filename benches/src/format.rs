//! Numbers and tables as text.

/// Rounds to about three significant digits, which is more than the benchmarks can resolve.
pub fn number(value: f64) -> String {
    // Each limit is the smallest size that rounds to a power of ten.
    match value.abs() {
        size if size >= 999.5 => {
            let unit = 10_f64.powf(size.log10().floor() - 2.0);
            let sign = if value < 0.0 { "-" } else { "" };
            format!("{sign}{}", grouped(((size / unit).round() * unit) as u64))
        }
        size if size >= 99.95 => format!("{value:.0}"),
        size if size >= 9.995 => format!("{value:.1}"),
        size if size >= 0.0995 => format!("{value:.2}"),
        _ => format!("{value:.3}"),
    }
}

/// Puts commas between thousands.
pub fn grouped(n: u64) -> String {
    if n < 1000 { n.to_string() } else { format!("{},{:03}", grouped(n / 1000), n % 1000) }
}

/// A Markdown table that is also aligned as plain text. Columns without any content are omitted.
pub fn table(header: &[&str], rows: &[Vec<String>]) -> String {
    let widest = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let used = (0..header.len()).filter(|column| widest(*column) > 0);
    let columns = Vec::from_iter(used.map(|at| (at, widest(at).max(header[at].chars().count()).max(3))));
    let line = |cell: &dyn Fn(usize, usize) -> String| {
        let cells = columns.iter().map(|&(at, width)| match at {
            0 => format!("| {:<width$} ", cell(at, width)),
            _ => format!("| {:>width$} ", cell(at, width)),
        });
        cells.collect::<String>() + "|\n"
    };
    let rule = line(&|at, width| "-".repeat(width - 1) + if at == 0 { "-" } else { ":" });
    let body: String = rows.iter().map(|row| line(&|at, _| row[at].clone())).collect();
    line(&|at, _| header[at].to_owned()) + &rule + &body
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_rounded_and_grouped() {
        let values = [2_634_567.0, 9041.0, 1000.0, 125.4, 58.44, 0.634, 0.0213, -1.5];
        let expected = ["2,630,000", "9,040", "1,000", "125", "58.4", "0.63", "0.021", "-1.50"];
        assert_eq!(values.map(number), expected);
        assert_eq!([999.7, 99.97, 9.997, 0.0997].map(number), ["1,000", "100", "10.0", "0.10"]);
    }

    #[test]
    fn a_table_is_aligned_and_omits_empty_columns() {
        let rows = [["a", "", "1"], ["long", "", "2000"]].map(|row| row.map(String::from).to_vec());
        let expected = "| x    |    z |\n| ---- | ---: |\n| a    |    1 |\n| long | 2000 |\n";
        assert_eq!(table(&["x", "y", "z"], &rows), expected);
    }
}
