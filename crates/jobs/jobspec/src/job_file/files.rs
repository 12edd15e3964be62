//! The functions that read files. Only the command line has them: a server must not read its own files for a client.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use regex_lite::RegexBuilder;
use revoada_scheduler::limits::JOB_BYTES_MAX;
use serde_json::Value;

use super::values::{Computed, of_set, string};

/// The most files and folders that one `fileset` looks at.
const ENTRIES_MAX: usize = 100_000;

/// The files of the machine that reads a job file.
#[derive(Debug, Clone, Default)]
pub struct JobFileFolders {
    /// The folders in which a relative path is looked for. The first one that has it counts.
    pub bases: Vec<PathBuf>,
    /// The value of `~`.
    pub home: Option<String>,
}

pub(super) fn reads_files(name: &str) -> bool {
    matches!(
        name,
        "file" | "filebase64" | "fileexists" | "fileset" | "abspath" | "pathexpand"
    )
}

impl JobFileFolders {
    /// Calls a function for which [`reads_files`] is true.
    pub(super) fn call(&self, name: &str, arguments: &[Value]) -> Computed {
        let texts = arguments.iter().map(string).collect::<Computed<Vec<_>>>()?;
        Ok(match (name, &texts[..]) {
            ("file", [path]) => String::from_utf8(self.read(path)?)
                .map_err(|_| format!("{path} is not UTF-8; use filebase64"))?
                .into(),
            ("filebase64", [path]) => STANDARD.encode(self.read(path)?).into(),
            ("fileexists", [path]) => self.find(path).is_file().into(),
            ("fileset", [folder, pattern]) => matching_files(&self.find(folder), pattern)?,
            ("abspath", [path]) => {
                let absolute = std::path::absolute(self.find(path)).map_err(|error| error.to_string())?;
                absolute.to_string_lossy().into()
            }
            ("pathexpand", [path]) => self.expand(path).into(),
            _ => return Err(format!("it does not take {} arguments", texts.len())),
        })
    }

    fn expand(&self, path: &str) -> String {
        match (path.strip_prefix('~'), &self.home) {
            (Some(rest), Some(home)) if rest.is_empty() || rest.starts_with('/') => format!("{home}{rest}"),
            _ => path.to_owned(),
        }
    }

    fn find(&self, path: &str) -> PathBuf {
        let path = self.expand(path);
        let mut places = self.bases.iter().map(|base| base.join(&path));
        places.find(|place| place.exists()).unwrap_or_else(|| path.into())
    }

    fn read(&self, path: &str) -> Computed<Vec<u8>> {
        let (place, mut bytes) = (self.find(path), Vec::new());
        let unreadable = |error| format!("cannot read {path}: {error}");
        if !fs::metadata(&place).map_err(unreadable)?.is_file() {
            return Err(format!("{path} is not a regular file"));
        }
        let read = File::open(&place).and_then(|file| file.take(JOB_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
        if read.map_err(unreadable)? > JOB_BYTES_MAX {
            return Err(format!(
                "{path} has more than {JOB_BYTES_MAX} bytes; download large files as artifacts"
            ));
        }
        Ok(bytes)
    }
}

/// Returns the files below a folder whose relative paths match a pattern with `*`, `**`, `?`, `[a-z]` and `{a,b}`.
fn matching_files(folder: &Path, pattern: &str) -> Computed {
    let pattern = pattern.trim_start_matches("./");
    let regex = RegexBuilder::new(&regex_of(pattern)).size_limit(1 << 20).build();
    let regex = regex.map_err(|_| format!("{pattern:?} is not a valid pattern"))?;
    // The walk starts below the folders that the pattern spells out.
    let fixed = &pattern[..pattern.find(['*', '?', '[', '{', '\\']).unwrap_or(pattern.len())];
    let start = &fixed[..fixed.rfind('/').map_or(0, |slash| slash + 1)];
    let depth_max = if pattern.contains("**") {
        usize::MAX
    } else {
        pattern.matches('/').count()
    };
    let (mut folders, mut found, mut seen) = (vec![start.to_owned()], Vec::new(), 0);
    while let Some(inner) = folders.pop() {
        for entry in fs::read_dir(folder.join(&inner)).into_iter().flatten().flatten() {
            seen += 1;
            if seen > ENTRIES_MAX {
                return Err(format!("the folder has more than {ENTRIES_MAX} files"));
            }
            let path = format!("{inner}{}", entry.file_name().to_string_lossy());
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                folders.extend((path.matches('/').count() < depth_max).then(|| path + "/"));
            } else if regex.is_match(&path) && entry.path().is_file() {
                found.push(path.into());
            }
        }
    }
    Ok(of_set(found))
}

fn regex_of(pattern: &str) -> String {
    let (mut regex, mut rest, mut open_braces) = ("^".to_owned(), pattern, 0_usize);
    while let Some(first) = rest.chars().next() {
        let escaped = |letter: char| regex_lite::escape(letter.encode_utf8(&mut [0; 4]));
        let (part, length) = match (first, rest.find(']'), rest.chars().nth(1)) {
            _ if rest.starts_with("**/") => ("(?:.*/)?".to_owned(), 3),
            _ if rest.starts_with("**") => (".*".to_owned(), 2),
            ('*', ..) => ("[^/]*".to_owned(), 1),
            ('?', ..) => ("[^/]".to_owned(), 1),
            ('[', Some(end), _) => (rest[..=end].to_owned(), end + 1),
            ('{', ..) => {
                open_braces += 1;
                ("(?:".to_owned(), 1)
            }
            (',', ..) if open_braces > 0 => ("|".to_owned(), 1),
            ('}', ..) if open_braces > 0 => {
                open_braces -= 1;
                (")".to_owned(), 1)
            }
            ('\\', _, Some(next)) => (escaped(next), 1 + next.len_utf8()),
            (other, ..) => (escaped(other), other.len_utf8()),
        };
        regex += &part;
        rest = &rest[length..];
    }
    regex + "$"
}
