//! The table on disk: one change a line, as JSON. The node writes it, and a switch reads it when it starts.
//!
//! A change costs one appended line, and the file is rewritten when most of its lines are obsolete. Nothing is synced,
//! because the table describes processes that a power loss ends too.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::path::Path;

use revoada_system::durable_file::{DurableFile, FileReaders};

use crate::table::{SwitchTable, TableChange};

const FILE: &str = "table";
/// The number of obsolete lines that never causes a rewrite.
const OBSOLETE_LINES_MIN: usize = 1_024;

/// Reads the table in a folder. It skips a line that is cut off, or that a newer version has written.
pub(crate) fn read(folder: &Path) -> SwitchTable {
    let (text, mut table) = (std::fs::read(folder.join(FILE)), SwitchTable::default());
    for line in text.unwrap_or_default().split(|byte| *byte == b'\n') {
        if let Ok(change) = serde_json::from_slice(line) {
            table.apply(change);
        }
    }
    table
}

/// The open file. Its methods block.
pub(crate) struct TableJournal {
    file: File,
    lines: usize,
}

fn lines(changes: &[TableChange]) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    for change in changes {
        serde_json::to_writer(&mut text, change)?;
        text.push(b'\n');
    }
    Ok(text)
}

impl TableJournal {
    /// Replaces the file atomically with one that has these entries.
    pub fn create(folder: &Path, entries: &[TableChange]) -> io::Result<Self> {
        let path = folder.join(FILE);
        let mut new = DurableFile::create(&path, FileReaders::Owner)?;
        new.write_all(&lines(entries)?)?;
        new.commit_without_sync()?;
        Ok(Self {
            file: OpenOptions::new().append(true).open(path)?,
            lines: entries.len(),
        })
    }

    pub fn append(mut self, changes: &[TableChange]) -> io::Result<Self> {
        self.file.write_all(&lines(changes)?)?;
        self.lines += changes.len();
        Ok(self)
    }

    /// Returns true if the file should be rewritten for a table with this number of entries.
    pub const fn is_bloated(&self, entries: usize) -> bool {
        self.lines > 2 * entries + OBSOLETE_LINES_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appended_changes_count_and_a_line_that_is_cut_off_does_not() {
        let folder = tempfile::tempdir().unwrap();
        let port = |last, socket: Option<&str>| TableChange::Port([10, 0, 0, last].into(), socket.map(Into::into));
        let journal = TableJournal::create(folder.path(), &[port(1, Some("/a")), port(2, Some("/b"))]).unwrap();
        let mut journal = journal.append(&[port(1, None)]).unwrap();
        journal.file.write_all(br#"{"port":["10.0.0.2",nu"#).unwrap();
        let table = read(folder.path());
        let entries: Vec<_> = table.entry_keys().map(|key| table.entry(key)).collect();
        assert_eq!(entries, [port(2, Some("/b"))]);
    }
}
