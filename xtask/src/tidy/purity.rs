//! Names that must not occur in a crate.
//!
//! The invariants of ARCHITECTURE.md are mostly statements of absence, and this module enforces them. Clippy enforces
//! some of them by type (`clippy.toml` of the pure crates); matching names is coarser, but also finds macros and
//! `async`.

use super::TidyFinding;
use crate::source::{self, SourceFile};

/// Names that are forbidden in a folder.
struct ForbiddenNamesRule {
    /// The folders that it is about.
    below: &'static [&'static str],
    /// A folder or file within them that is exempt.
    but: Option<&'static str>,
    /// Tests and examples are exempt: they read their transcripts from files.
    but_tests: bool,
    names: &'static [&'static str],
    why: &'static str,
}

const RULES: &[ForbiddenNamesRule] = &[
    ForbiddenNamesRule {
        below: &[
            "crates/base/core/",
            "crates/network/routes/",
            "crates/jobs/scheduler/",
            "crates/storage/mirror/",
        ],
        but: None,
        but_tests: true,
        names: &[
            "async",
            "await",
            "tokio",
            "futures",
            "Instant",
            "SystemTime",
            "std::fs",
            "std::net",
            "std::env",
            "std::thread",
            "std::process",
            "File",
            "HashMap",
            "HashSet",
            "RandomState",
            "rand",
            "getrandom",
            "fastrand",
            "chrono",
        ],
        why: "the pure crates have no tasks, clocks, files, sockets, environment, unordered maps or randomness",
    },
    ForbiddenNamesRule {
        below: &["crates/jobs/failover/"],
        // Its tests run on tokio.
        but: Some("crates/jobs/failover/src/storage.rs"),
        but_tests: true,
        names: &["tokio", "Instant", "SystemTime", "std::fs", "std::net", "HashMap"],
        why: "the simulation runs the decisions about liveness on virtual time",
    },
    ForbiddenNamesRule {
        below: &["crates/base/attest/"],
        but: None,
        but_tests: true,
        names: &[
            "async",
            "tokio",
            "Instant",
            "SystemTime",
            "std::fs",
            "std::net",
            "std::env",
            "getrandom",
            "rand",
        ],
        why: "a block is verified by a function of bytes",
    },
    ForbiddenNamesRule {
        below: &["crates/"],
        but: Some("crates/cluster/mesh/src/consensus"),
        but_tests: false,
        names: &["openraft::", "openraft_macros::"],
        why: "Raft stays behind one module",
    },
    ForbiddenNamesRule {
        below: &["crates/cluster/store/"],
        but: None,
        but_tests: false,
        names: &[
            "hyper",
            "axum",
            "rustls",
            "TcpListener",
            "TcpStream",
            "UnixListener",
            "UnixStream",
        ],
        why: "a store depends on no protocol",
    },
    ForbiddenNamesRule {
        below: &["crates/cluster/api/", "crates/etcd/etcd-server/"],
        but: None,
        but_tests: true,
        names: &["TcpListener", "UnixListener"],
        why: "an API is a service that others host",
    },
];

/// Names in code where they must not be.
pub fn check(files: &[SourceFile]) -> Vec<TidyFinding> {
    let mut findings = Vec::new();
    for file in files
        .iter()
        .filter(|file| file.is_rust() && file.path.starts_with("crates/"))
    {
        let code = source::code(&file.text);
        for rule in RULES.iter().filter(|rule| rule.covers(file)) {
            for name in rule.names {
                let what = format!("`{name}` must not be used here: {}", rule.why);
                let lines = source::lines_with(&code, name);
                findings.extend(
                    lines
                        .into_iter()
                        .map(|line| TidyFinding::at(&*file.path, line, what.clone())),
                );
            }
        }
    }
    findings
}

impl ForbiddenNamesRule {
    fn covers(&self, file: &SourceFile) -> bool {
        let exempt = self.but.is_some_and(|but| file.path.starts_with(but)) || (self.but_tests && file.is_test());
        self.below.iter().any(|folder| file.path.starts_with(folder)) && !exempt
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_text(path: &str, text: &str, expected: &[usize]) {
        let files = [SourceFile {
            path: path.to_owned(),
            text: text.to_owned(),
        }];
        let mut lines: Vec<usize> = check(&files).iter().filter_map(|finding| finding.line).collect();
        lines.sort_unstable();
        assert_eq!(lines, expected, "{path}");
    }

    #[test]
    fn core_and_the_scheduler_name_no_task_and_no_unordered_map() {
        let text = "//! HashMap\nuse std::collections::HashMap;\nlet s = \"tokio\";\nasync fn f() {}\n";
        check_text("crates/base/core/src/x.rs", text, &[2, 4]);
        check_text("crates/jobs/scheduler/src/x.rs", text, &[2, 4]);
        check_text("crates/base/core/src/x/tests.rs", text, &[]);
        check_text("crates/cluster/node/src/x.rs", text, &[]);
    }

    /// A rule for a crate that has moved would pass without checking anything.
    #[test]
    fn every_rule_names_folders_that_exist() {
        for folder in RULES.iter().flat_map(|rule| rule.below) {
            assert!(crate::cargo::root().join(folder).is_dir(), "{folder}");
        }
    }

    #[test]
    fn raft_is_named_in_one_module_only() {
        let text = "use openraft::Raft;";
        check_text("crates/cluster/mesh/src/keyspace.rs", text, &[1]);
        check_text("crates/cluster/mesh/src/consensus/mod.rs", text, &[]);
        check_text("crates/cluster/node/tests/x.rs", text, &[1]);
    }
}
