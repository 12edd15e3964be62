//! Tables for people: columns as wide as their widest cell, two spaces between them, no lines.
//!
//! A table of usual data fits a terminal of [`COLUMNS`]. A table has what people compare from row to row; everything
//! else is in the JSON of the same command. Rejected: columns that depend on the terminal, which look different in
//! every report.
//!
//! Control characters in a cell are escaped, because names come from others and a terminal obeys what it is sent.

use super::style::{TextStyle, paint};
use crate::printable::printable;

/// Width that a table of usual data fits.
pub const COLUMNS: usize = 80;
/// Smallest width of a wrapped column.
const WRAPPED_COLUMNS_MIN: usize = 20;
/// Space between two columns.
const GAP_COLUMNS: usize = 2;

/// One cell.
#[derive(Debug, Clone)]
pub struct TableCell {
    text: String,
    style: TextStyle,
}

impl TableCell {
    /// A cell that stands out.
    pub fn styled(text: impl Into<String>, style: TextStyle) -> Self {
        Self {
            text: text.into(),
            style,
        }
    }
}

impl<T: Into<String>> From<T> for TableCell {
    fn from(text: T) -> Self {
        Self::styled(text, TextStyle::Plain)
    }
}

/// A table with one heading per column.
#[derive(Debug, Clone)]
pub struct TextTable {
    headings: Vec<&'static str>,
    rows: Vec<Vec<TableCell>>,
    is_wrapped: bool,
}

impl TextTable {
    /// A table without rows.
    pub fn new(headings: &[&'static str]) -> Self {
        Self {
            headings: headings.to_vec(),
            rows: Vec::new(),
            is_wrapped: false,
        }
    }

    /// Wraps the last column between words, so that the table fits [`COLUMNS`].
    #[must_use]
    pub const fn wrapped(mut self) -> Self {
        self.is_wrapped = true;
        self
    }

    /// Adds a row; a missing cell is empty.
    pub fn row(&mut self, cells: impl IntoIterator<Item = TableCell>) {
        let mut cells: Vec<TableCell> = cells
            .into_iter()
            .map(|cell| TableCell {
                text: printable(&cell.text),
                ..cell
            })
            .collect();
        cells.resize(self.headings.len(), TableCell::from(""));
        self.rows.push(cells);
    }

    /// The table as text, a line break after each row; without rows only the headings.
    pub fn render(&self, colour: bool) -> String {
        let widths: Vec<usize> = (0..self.headings.len())
            .map(|column| {
                let cells = self.rows.iter().map(|row| row[column].text.chars().count());
                cells.chain([self.headings[column].len()]).max().unwrap_or(0)
            })
            .collect();
        let mut text = String::new();
        let headings = self
            .headings
            .iter()
            .map(|heading| TableCell::styled(*heading, TextStyle::Dim));
        push_row(&mut text, &headings.collect::<Vec<_>>(), &widths, colour);
        let before_last: usize = widths.iter().rev().skip(1).map(|width| width + GAP_COLUMNS).sum();
        let width = COLUMNS.saturating_sub(before_last).max(WRAPPED_COLUMNS_MIN);
        for row in &self.rows {
            if self.is_wrapped {
                wrap_last(row, width)
                    .iter()
                    .for_each(|row| push_row(&mut text, row, &widths, colour));
            } else {
                push_row(&mut text, row, &widths, colour);
            }
        }
        text
    }
}

/// Splits a row into several, so that its last cell fits `width` in each. The other cells are in the first one.
fn wrap_last(row: &[TableCell], width: usize) -> Vec<Vec<TableCell>> {
    let Some((last, others)) = row.split_last() else {
        return Vec::new();
    };
    let mut others = others.to_vec();
    let lines = wrap(&last.text, width).into_iter().map(|text| {
        let mut cells = others.clone();
        others.fill(TableCell::from(""));
        cells.push(TableCell::styled(text, last.style));
        cells
    });
    lines.collect()
}

/// Returns a paragraph in indented lines that fit [`COLUMNS`].
pub fn indented_paragraph(text: &str) -> String {
    let lines = wrap(text, COLUMNS - GAP_COLUMNS).into_iter();
    lines.map(|line| " ".repeat(GAP_COLUMNS) + &line + "\n").collect()
}

/// Splits a text between words into lines that fit `width`, at least one. A longer word has a line of its own.
fn wrap(text: &str, width: usize) -> Vec<String> {
    let (mut lines, mut line) = (Vec::new(), String::new());
    for word in text.split(' ') {
        if !line.is_empty() {
            if line.chars().count() + 1 + word.chars().count() > width {
                lines.push(std::mem::take(&mut line));
            } else {
                line.push(' ');
            }
        }
        line.push_str(word);
    }
    lines.push(line);
    lines
}

fn push_row(text: &mut String, cells: &[TableCell], widths: &[usize], colour: bool) {
    let last = cells.iter().rposition(|cell| !cell.text.is_empty()).unwrap_or(0);
    for (column, (cell, width)) in cells.iter().zip(widths).take(last + 1).enumerate() {
        text.push_str(&paint(&cell.text, cell.style, colour));
        if column < last {
            let padding = width.saturating_sub(cell.text.chars().count()) + GAP_COLUMNS;
            text.extend(std::iter::repeat_n(' ', padding));
        }
    }
    text.push('\n');
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// Checks that a table, or another text for people, fits [`COLUMNS`].
    pub fn assert_fits(text: &str) {
        let wide: Vec<&str> = text.lines().filter(|line| line.chars().count() > COLUMNS).collect();
        assert!(wide.is_empty(), "wider than {COLUMNS} columns: {wide:#?}");
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell_and_rows_end_without_spaces() {
        let mut table = TextTable::new(&["NAME", "ROLE", "LAG"]);
        table.row([
            "node-1".into(),
            TableCell::styled("control-plane", TextStyle::Good),
            "0".into(),
        ]);
        table.row(["é".into(), "worker".into()]);
        assert_eq!(
            table.render(false),
            "NAME    ROLE           LAG\nnode-1  control-plane  0\né       worker\n"
        );
        assert!(table.render(true).contains("\x1b[32mcontrol-plane\x1b[0m"));
    }

    #[test]
    fn a_long_last_column_is_wrapped_between_words_and_stays_in_its_column() {
        let mut table = TextTable::new(&["CHECK", "DETAIL"]).wrapped();
        table.row(["quorum".into(), "it is there".into()]);
        table.row([
            "nodes".into(),
            format!("down: {}", "node-1, ".repeat(12).trim_end()).into(),
        ]);
        table.row(["empty".into()]);
        let expected = "\
CHECK   DETAIL
quorum  it is there
nodes   down: node-1, node-1, node-1, node-1, node-1, node-1, node-1, node-1,
        node-1, node-1, node-1, node-1,
empty
";
        assert_eq!(table.render(false), expected);
        assert_fits(expected);
    }

    #[test]
    fn a_cell_cannot_move_the_cursor() {
        let mut table = TextTable::new(&["NAME"]);
        table.row(["a\x1b[2Jb\n".into()]);
        assert_eq!(table.render(false), "NAME\na\\u{1b}[2Jb\\n\n");
    }
}
