//! Rules for every file: a limit on its length, no unfinished work, an introduction in each crate, no path of one
//! machine, no address that only looks like the project's.

use super::TidyFinding;
use crate::source::{self, SourceFile};

/// The most lines of a source file. One that needs more has two subjects.
const LINES_MAX: usize = 800;

/// Macros that must not stay in finished code.
const MACROS: &[&str] = &["todo", "unimplemented", "dbg"];

/// Marks of unfinished work, in two halves so that this file has none.
const MARKS: &[(&str, &str)] = &[("TO", "DO"), ("FIX", "ME"), ("X", "XX")];

/// Folders that exist on somebody's machine only, in two halves for the same reason.
const MACHINE: &[(&str, &str)] = &[
    ("/ho", "me/"),
    ("/Use", "rs/"),
    ("/ro", "ot/"),
    ("/wo", "rk/"),
    ("C:", "\\"),
];

/// Addresses with the project's name that it does not control, in two halves too. Whoever owns one decides what a user
/// who follows it installs. API groups such as `revoada.dev/v1` are names, which nobody fetches.
const NOT_OURS: &[(&str, &str)] = &[
    ("github.com/", "revoada"),
    ("github.com:", "revoada"),
    ("ghcr.io/", "revoada"),
    ("://", "revoada.dev"),
];

/// All findings in `files`.
pub fn check(files: &[SourceFile]) -> Vec<TidyFinding> {
    files
        .iter()
        .filter(|file| !is_generated(&file.path))
        .flat_map(check_one)
        .collect()
}

fn is_generated(path: &str) -> bool {
    ["Cargo.lock", "go.sum", ".snap", ".txt", ".proptest-regressions"]
        .iter()
        .any(|end| path.ends_with(end))
}

fn check_one(file: &SourceFile) -> Vec<TidyFinding> {
    let mut findings = Vec::new();
    for (index, line) in file.text.lines().enumerate() {
        let at = |what: String| TidyFinding::at(&*file.path, index + 1, what);
        let marks = MARKS
            .iter()
            .map(|(a, b)| format!("{a}{b}"))
            .filter(|mark| !source::lines_with(line, mark).is_empty());
        findings.extend(marks.map(|mark| at(format!("{mark}: finish it, or open an issue"))));
        let machine = MACHINE
            .iter()
            .map(|(a, b)| format!("{a}{b}"))
            .filter(|folder| is_rooted(line, folder));
        findings.extend(machine.map(|folder| at(format!("{folder}… is a machine-specific path"))));
        let lowercase = line.to_lowercase();
        let foreign = NOT_OURS
            .iter()
            .map(|(a, b)| format!("{a}{b}"))
            .filter(|address| lowercase.contains(address));
        findings.extend(foreign.map(|address| {
            at(format!(
                "{address} is not this project's: name a manual page or the user's own clone"
            ))
        }));
    }
    if file.is_rust() {
        findings.extend(check_rust(file));
    }
    findings
}

fn check_rust(file: &SourceFile) -> Vec<TidyFinding> {
    let mut findings = Vec::new();
    let lines = file.text.lines().count();
    if lines > LINES_MAX && !file.path.contains("/generated/") {
        findings.push(TidyFinding::of(
            &*file.path,
            format!("{lines} lines; the limit is {LINES_MAX}. Split the file by subject"),
        ));
    }
    let code = source::code(&file.text);
    for name in MACROS {
        let calls = source::lines_with(&code, name)
            .into_iter()
            .filter(|line| is_call(&code, *line, name));
        findings.extend(calls.map(|line| TidyFinding::at(&*file.path, line, format!("`{name}!` is unfinished work"))));
    }
    let begins_crate = file.path.ends_with("/src/lib.rs") || file.path.ends_with("/src/main.rs");
    if begins_crate && !file.text.starts_with("//! ") {
        findings.push(TidyFinding::at(
            &*file.path,
            1,
            "a crate must begin with its description (`//! …`)",
        ));
    }
    findings
}

fn is_call(code: &str, line: usize, name: &str) -> bool {
    code.lines()
        .nth(line - 1)
        .is_some_and(|text| text.contains(&format!("{name}!")))
}

/// True if `folder` begins a path in `line`.
fn is_rooted(line: &str, folder: &str) -> bool {
    line.match_indices(folder).any(|(start, _)| {
        let before = line[..start].chars().next_back();
        !before.is_some_and(|c| c.is_alphanumeric() || matches!(c, '.' | '_' | '-' | '}' | '/' | '~'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_text(path: &str, text: &str, expected: usize) {
        let files = [SourceFile {
            path: path.to_owned(),
            text: text.to_owned(),
        }];
        let findings = check(&files);
        assert_eq!(findings.len(), expected, "{path}: {findings:?}");
    }

    #[test]
    fn unfinished_work_is_found() {
        let mark = format!("{}{}", "TO", "DO");
        check_text("a.md", &format!("text {mark}: more"), 1);
        check_text("a.rs", "fn f() { todo!() }", 1);
        check_text("a.rs", "// todo!() in a comment\nlet s = \"dbg!\"; let todo = 1;", 0);
    }

    #[test]
    fn a_path_of_a_machine_is_found() {
        let home = format!("{}{}", "/ho", "me/");
        check_text("a.md", &format!("in `{home}ada/x`"), 1);
        check_text("a.md", &format!("in `some{home}page`"), 0);
    }

    #[test]
    fn an_address_that_is_not_ours_is_found_in_any_case() {
        check_text(
            "a.service",
            &format!("https://{}{}/revoada", "GitHub.com/", "Revoada"),
            1,
        );
        check_text("a.md", "apiVersion: revoada.dev/v1; https://github.com/etcd-io/etcd", 0);
    }

    #[test]
    fn long_files_and_bare_crates_are_found() {
        check_text("a.rs", &"\n".repeat(LINES_MAX), 0);
        check_text("a.rs", &"\n".repeat(LINES_MAX + 1), 1);
        check_text("crates/x/src/lib.rs", "mod y;\n", 1);
        check_text("crates/x/src/lib.rs", "//! What it is.\n", 0);
    }
}
