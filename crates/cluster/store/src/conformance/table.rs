//! The table of capabilities in `docs/bridges/README.md`: a column for each backend, written by its own run of the
//! suite.
//!
//! So the table contains only results from real systems, and an outdated column fails the test of its backend.
//! Rejected: one test that writes the whole table. It would need every system at once.

use std::fs::File;
use std::io::{Read as _, Seek as _, Write as _};

use super::ConformanceReport;
use crate::capability::Capability;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/bridges/README.md");
const BEGIN: &str = "<!-- written by the suite -->\n";
const END: &str = "<!-- end -->\n";
/// If this variable is set, the column is written instead of compared.
const WRITE: &str = "REVOADA_WRITE_DOCS";
/// The last row.
const PASSED: &str = "cases of the suite that it passes";

impl ConformanceReport {
    /// Compares this backend's column of the table with the report, or writes it if `REVOADA_WRITE_DOCS` is set.
    ///
    /// # Panics
    /// If the column differs, or the page cannot be used.
    pub fn assert_documented(&self) {
        let is_written = std::env::var_os(WRITE).is_some();
        let opened = File::options().read(true).write(is_written).open(PAGE);
        let mut page = opened.unwrap_or_else(|error| panic!("{PAGE}: {error}"));
        if is_written {
            // Other tests may write their columns at the same time.
            page.lock().expect("the page can be locked");
        }
        let mut text = String::new();
        page.read_to_string(&mut text).expect("the page is text");
        let (before, rest) = text.split_once(BEGIN).expect("the page says where the table begins");
        let (there, after) = rest.split_once(END).expect("the page says where the table ends");
        let found = with_column(there, self);
        if is_written {
            let text = format!("{before}{BEGIN}{found}{END}{after}");
            let written = page
                .rewind()
                .and_then(|()| page.set_len(0))
                .and_then(|()| page.write_all(text.as_bytes()));
            written.expect("the page can be written");
        } else {
            assert_eq!(there, found, "with {WRITE}=1 this test rewrites its column");
        }
    }
}

/// One backend.
struct CapabilityColumn {
    /// The name in the head of the table.
    name: String,
    /// The cells below it, in the order of the rows.
    cells: Vec<String>,
}

impl CapabilityColumn {
    fn of(report: &ConformanceReport) -> Self {
        let has = |capability| {
            if report.capabilities.has(capability) {
                "✓"
            } else {
                "–"
            }
        };
        let mut cells: Vec<String> = Capability::ALL.map(|capability| has(capability).to_owned()).into();
        let all = report.passed.len() + report.failed.len() + report.not_run.len();
        cells.push(format!("{} of {all}", report.passed.len()));
        let name = format!("`{}`", report.backend);
        Self { name, cells }
    }
}

/// Returns the table with the column of `report`.
fn with_column(table: &str, report: &ConformanceReport) -> String {
    let rows: Vec<Vec<&str>> = table
        .lines()
        .filter_map(|line| line.strip_prefix('|')?.strip_suffix('|'))
        .map(|line| line.split('|').map(str::trim).collect())
        .collect();
    let names = rows.first().map(|head| &head[1..]).unwrap_or_default();
    let mut columns: Vec<CapabilityColumn> = names
        .iter()
        .enumerate()
        .map(|(nth, name)| CapabilityColumn {
            name: (*name).to_owned(),
            cells: rows.iter().skip(2).map(|row| row[nth + 1].to_owned()).collect(),
        })
        .collect();
    let new = CapabilityColumn::of(report);
    match columns.iter_mut().find(|column| column.name == new.name) {
        Some(column) => *column = new,
        None => columns.push(new),
    }
    render(&columns)
}

fn render(columns: &[CapabilityColumn]) -> String {
    let row = |name: &str, cells: Vec<&str>| format!("| {name} | {} |\n", cells.join(" | "));
    let mut table = format!("\n{}", row("", columns.iter().map(|column| &*column.name).collect()));
    table.push_str(&row("---", vec!["---"; columns.len()]));
    let names = Capability::ALL.map(Capability::verb).into_iter().chain([PASSED]);
    for (nth, name) in names.enumerate() {
        let cells = columns
            .iter()
            .map(|column| column.cells.get(nth).map_or("", |cell| cell));
        table.push_str(&row(name, cells.collect()));
    }
    table.push('\n');
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::capability::Capabilities;

    fn report(backend: &str, capabilities: Capabilities, missing: &[Capability]) -> ConformanceReport {
        ConformanceReport {
            backend: backend.to_owned(),
            capabilities,
            passed: vec!["it keeps"],
            failed: Vec::new(),
            not_run: missing.iter().map(|missing| ("it does more", *missing)).collect(),
        }
    }

    #[test]
    fn each_backend_writes_its_own_column_and_no_other() {
        let all = report("all", Capabilities::of(&Capability::ALL), &[]);
        let some = report("some", Capabilities::of(&[Capability::Watch]), &[Capability::Leases]);
        let first = with_column("", &all);
        let both = with_column(&first, &some);
        assert!(both.contains("|  | `all` | `some` |\n"), "{both}");
        assert!(
            both.contains("| watch | ✓ | ✓ |\n| resume a watch after a revision | ✓ | – |\n"),
            "{both}"
        );
        assert!(both.ends_with("| 1 of 1 | 1 of 2 |\n\n"), "{both}");
        assert_eq!(with_column(&both, &all), both);
        let grown = report("some", Capabilities::of(&Capability::ALL), &[]);
        assert!(with_column(&both, &grown).ends_with("| 1 of 1 | 1 of 1 |\n\n"));
    }
}
