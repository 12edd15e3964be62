//! Blocks that cannot run in an empty folder: those for a clone of the repository, and those for other machines.
//!
//! The first kind compiles for minutes, so only long runs have it. The second kind names a test, which boots machines and
//! reads the commands from the page. Rejected: a list of exceptions, which would grow with each block that is hard to run.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, anyhow, ensure};

use super::console::{self, CLONE, ConsoleBlock, PageCommand};
use super::{DocsReport, is_manual};
use crate::source::{self, SourceFile};
use crate::{cargo, released, test};

/// The programs that a block may need: those that a machine for tests has. Any other need would never be met.
const PROGRAMS: [&str; 10] = [
    "curl",
    "etcd",
    "etcdctl",
    "jq",
    "kube-apiserver",
    "kubectl",
    "nomad",
    "openssl",
    "restic",
    released::OLD_PROGRAM,
];

/// Returns true if a block is not for the empty folder of its page.
pub fn runs_elsewhere(block: &ConsoleBlock) -> bool {
    block.test.is_some() || block.needs.as_deref() == Some(CLONE)
}

/// Returns the reason if nothing runs a block of `page`. `files` are those of the repository.
pub fn never_run(page: &str, block: &ConsoleBlock, files: &[SourceFile]) -> Option<String> {
    if let Some(test) = &block.test {
        let function = format!("fn {test}(");
        let runs_it = |file: &SourceFile| {
            file.path.ends_with(".rs") && file.text.contains(&function) && file.text.contains(&format!("{page}\""))
        };
        return (!files.iter().any(runs_it)).then(|| format!("no file has a function {test} and reads {page}"));
    }
    let needs = block.needs.as_deref()?;
    if needs == CLONE {
        let other = block
            .commands
            .iter()
            .find(|command| !command.text.starts_with("cargo "))?;
        return Some(format!("only cargo commands run in a clone, not `{}`", other.text));
    }
    let unknown = needs.split(',').map(str::trim).find(|need| !PROGRAMS.contains(need))?;
    Some(format!(
        "no test machine has {unknown}; run the block in a test, and name that with test=\"…\""
    ))
}

/// Returns the commands of each block of `page` that names `test`. An error unless there are `N` such blocks, so that a
/// test notices a new one.
pub fn blocks_of<const N: usize>(page: &str, test: &str) -> Result<[Vec<PageCommand>; N]> {
    let text = fs::read_to_string(cargo::root().join(page)).with_context(|| format!("cannot read {page}"))?;
    let blocks = console::blocks(&text).into_iter().flatten();
    let named = blocks.filter(|block| block.test.as_deref() == Some(test));
    <[Vec<PageCommand>; N]>::try_from(named.map(|block| block.commands).collect::<Vec<_>>())
        .map_err(|found| anyhow!("{page} has {} blocks for {test}, which runs {N}", found.len()))
}

/// As [`blocks_of`], with only the text of each command.
pub fn commands_of<const N: usize>(page: &str, test: &str) -> Result<[Vec<String>; N]> {
    let blocks = blocks_of::<N>(page, test)?;
    Ok(blocks.map(|block| block.into_iter().map(|command| command.text).collect()))
}

/// Runs the blocks of all pages that need a clone, in this checkout. Cargo builds to `target`; `binary` is the program.
pub fn check_in_clone(binary: &Path, target: &Path) -> Result<DocsReport> {
    let mut report = DocsReport::default();
    for page in source::files(&cargo::root())?
        .iter()
        .filter(|file| is_manual(&file.path))
    {
        let blocks = console::blocks(&page.text).into_iter().flatten();
        let blocks: Vec<_> = blocks.filter(|block| block.needs.as_deref() == Some(CLONE)).collect();
        report.pages += usize::from(!blocks.is_empty());
        for command in blocks.iter().flat_map(|block| &block.commands) {
            report.commands += 1;
            println!("{}:{}: {}", page.path, command.line, command.text);
            if let Err(error) = run_cargo(console::without_comment(&command.text), binary, target) {
                report.fail(page, command.line, &format!("{error:#}"), "");
            }
        }
    }
    Ok(report)
}

fn run_cargo(line: &str, binary: &Path, target: &Path) -> Result<()> {
    let arguments: Vec<&str> = line.split_whitespace().skip(1).collect();
    let mut command = cargo::command(target, &arguments);
    let status = command.env(test::BINARY, binary).stdin(Stdio::null()).status();
    let status = status.with_context(|| format!("cannot start `{line}`"))?;
    ensure!(status.success(), "`{line}` exited with {status}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_needs_known_programs_or_a_test_that_reads_its_page() {
        let files = [SourceFile {
            path: "a.rs".to_owned(),
            text: "fn it_works() { include_str!(\"../docs/a.md\") }".to_owned(),
        }];
        for (page, attribute, command, is_run) in [
            ("docs/a.md", "", "ls", true),
            ("docs/a.md", "needs=\"etcd, jq\"", "ls", true),
            ("docs/a.md", "needs=\"etcd, three servers\"", "ls", false),
            ("docs/a.md", "needs=\"a clone of this repository\"", "cargo doc", true),
            ("docs/a.md", "needs=\"a clone of this repository\"", "ls", false),
            ("docs/a.md", "test=\"it_works\"", "ls", true),
            ("docs/a.md", "test=\"it\"", "ls", false),
            ("docs/b.md", "test=\"it_works\"", "ls", false),
        ] {
            let text = format!("```console {attribute}\n$ {command}\n```");
            let block = console::blocks(&text).remove(0).unwrap();
            assert_eq!(never_run(page, &block, &files).is_none(), is_run, "{page}: {text}");
        }
    }
}
