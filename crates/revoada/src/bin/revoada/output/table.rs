//! Tables for people: columns as wide as their widest cell, two spaces between them, no lines.
//!
//! A table of usual data fits [`COLUMNS`]. It has what people compare from row to row; everything else is in the JSON of
//! the same command. If a table is wider than its terminal, the last column wraps; if that is not enough, the last
//! columns move below their row. Rejected: doing so in a pipe, where scripts expect a row on one line.
//!
//! Control characters in a cell are escaped, because names come from others and a terminal obeys what it is sent.

use super::device::OutputDevice;
use super::style::{TextStyle, paint};
use super::wrapping::{COLUMNS, continuation_lines, wrap_words, wrap_words_and_lists};
use crate::printable::printable;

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

    /// Wraps the last column between words, so that the table fits [`COLUMNS`] in a pipe too.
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
    pub fn render(&self, device: OutputDevice) -> String {
        let widths: Vec<usize> = (0..self.headings.len())
            .map(|column| {
                let cells = self.rows.iter().map(|row| row[column].text.chars().count());
                cells.chain([self.headings[column].len()]).max().unwrap_or(0)
            })
            .collect();
        let widths = &widths[..self.columns_side_by_side(&widths, device)];
        let (headings, moved_headings) = self.headings.split_at(widths.len());
        let mut text = String::new();
        let headings = headings
            .iter()
            .map(|heading| TableCell::styled(*heading, TextStyle::Dim));
        push_row(&mut text, &headings.collect::<Vec<_>>(), widths, device);
        for row in &self.rows {
            let (cells, moved) = row.split_at(widths.len());
            let is_all_moved = !moved.is_empty() && cells.iter().all(|cell| cell.text.is_empty());
            if !is_all_moved {
                self.push_wrapped_row(&mut text, cells, widths, device);
            }
            for (heading, cell) in moved_headings.iter().zip(moved) {
                push_moved_cell(&mut text, heading, cell, device);
            }
        }
        text
    }

    /// Returns the number of leading columns that fit the device. The first column always counts.
    fn columns_side_by_side(&self, widths: &[usize], device: OutputDevice) -> usize {
        let Some(columns) = device.columns else {
            return widths.len();
        };
        let fits = |&last: &usize| {
            let widths = &widths[..=last];
            let room = columns.saturating_sub(start_of_last(widths));
            let mut lines = self
                .rows
                .iter()
                .flat_map(|row| self.wrap_last(&row[last], widths, device));
            self.headings[last].len() <= room && lines.all(|line| line.chars().count() <= room)
        };
        let last = (0..widths.len()).rev().find(fits).unwrap_or(0);
        widths.len().min(last + 1)
    }

    /// Returns the lines of a cell in the last of the columns with these widths.
    fn wrap_last(&self, cell: &TableCell, widths: &[usize], device: OutputDevice) -> Vec<String> {
        let room = |columns: usize| columns.saturating_sub(start_of_last(widths)).max(WRAPPED_COLUMNS_MIN);
        match device.columns {
            Some(columns) => wrap_words_and_lists(&cell.text, room(columns)),
            None if self.is_wrapped => wrap_words(&cell.text, room(COLUMNS)),
            None => vec![cell.text.clone()],
        }
    }

    /// Appends one line for each line of the last cell. The other cells are in the first one.
    fn push_wrapped_row(&self, text: &mut String, cells: &[TableCell], widths: &[usize], device: OutputDevice) {
        let Some(last) = cells.last() else { return };
        let mut line_cells = cells.to_vec();
        for line in self.wrap_last(last, widths, device) {
            line_cells[cells.len() - 1] = TableCell::styled(line, last.style);
            push_row(text, &line_cells, widths, device);
            line_cells.fill(TableCell::from(""));
        }
    }
}

/// Returns the position at which the last of the columns with these widths starts.
fn start_of_last(widths: &[usize]) -> usize {
    widths.iter().rev().skip(1).map(|width| width + GAP_COLUMNS).sum()
}

/// Appends a cell below its row, after its heading, unless it has no value.
fn push_moved_cell(text: &mut String, heading: &str, cell: &TableCell, device: OutputDevice) {
    if matches!(cell.text.as_str(), "" | "-") {
        return;
    }
    let labelled = format!("{heading}: {}", cell.text);
    for line in continuation_lines(&labelled, device.columns.unwrap_or(COLUMNS)) {
        text.push_str(&paint(&line, cell.style, device));
        text.push('\n');
    }
}

fn push_row(text: &mut String, cells: &[TableCell], widths: &[usize], device: OutputDevice) {
    let last = cells.iter().rposition(|cell| !cell.text.is_empty()).unwrap_or(0);
    for (column, (cell, width)) in cells.iter().zip(widths).take(last + 1).enumerate() {
        text.push_str(&paint(&cell.text, cell.style, device));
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
            table.render(OutputDevice::PLAIN),
            "NAME    ROLE           LAG\nnode-1  control-plane  0\né       worker\n"
        );
        let coloured = OutputDevice {
            has_colour: true,
            columns: None,
        };
        assert!(table.render(coloured).contains("\x1b[32mcontrol-plane\x1b[0m"));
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
        assert_eq!(table.render(OutputDevice::PLAIN), expected);
        assert_fits(expected);
    }

    fn resources() -> TextTable {
        let mut table = TextTable::new(&["NAME", "KIND", "LABELS"]);
        table.row(["storefront", "ConfigMap", "example.com/name=web,example.com/tier=front"].map(TableCell::from));
        table.row(["plain", "Secret", "-"].map(TableCell::from));
        table
    }

    #[test]
    fn a_row_stays_on_one_line_in_a_pipe_and_on_a_wide_terminal() {
        let expected = "\
NAME        KIND       LABELS
storefront  ConfigMap  example.com/name=web,example.com/tier=front
plain       Secret     -
";
        assert_eq!(resources().render(OutputDevice::PLAIN), expected);
        assert_eq!(resources().render(OutputDevice::terminal(66)), expected);
    }

    #[test]
    fn a_narrow_terminal_wraps_the_last_column_and_then_moves_it_below_its_row() {
        let wrapped = "\
NAME        KIND       LABELS
storefront  ConfigMap  example.com/name=web,
                       example.com/tier=front
plain       Secret     -
";
        assert_eq!(resources().render(OutputDevice::terminal(45)), wrapped);
        let moved = "\
NAME        KIND
storefront  ConfigMap
  LABELS:
  example.com/name=web,
  example.com/tier=front
plain       Secret
";
        assert_eq!(resources().render(OutputDevice::terminal(44)), moved);
    }

    #[test]
    fn no_width_loses_a_word_and_only_a_single_word_exceeds_it() {
        for columns in 1..=COLUMNS {
            let text = resources().render(OutputDevice::terminal(columns));
            for word in [
                "storefront",
                "ConfigMap",
                "example.com/name=web",
                "example.com/tier=front",
                "Secret",
            ] {
                assert!(text.contains(word), "{columns} columns:\n{text}");
            }
            let fits = |line: &str| line.len() <= columns || !line.trim_start().contains(' ');
            assert!(text.lines().all(fits), "{columns} columns:\n{text}");
        }
    }

    #[test]
    fn a_cell_cannot_move_the_cursor() {
        let mut table = TextTable::new(&["NAME"]);
        table.row(["a\x1b[2Jb\n".into()]);
        assert_eq!(table.render(OutputDevice::PLAIN), "NAME\na\\u{1b}[2Jb\\n\n");
    }
}
