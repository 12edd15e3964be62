//! Commands that a page mentions within a sentence, such as `revoada recover --quorum-lost --from NODE`.
//!
//! They have placeholders and need a cluster in some state, so they cannot run. Their help shows that the command and its
//! flags exist. Rejected: parsing the whole line, which fails at the first placeholder of a number or a digest.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use super::{DocsReport, console};
use crate::source::SourceFile;

/// A command within a sentence.
#[derive(Debug, PartialEq, Eq)]
struct MentionedCommand<'a> {
    /// The line on which it starts, from 1.
    line: usize,
    /// The words before the first flag or placeholder.
    words: Vec<&'a str>,
    /// Its long flags, without values.
    flags: Vec<&'a str>,
}

/// Checks that `binary` has each command that `page` mentions, and that its help lists the flags.
pub fn check(page: &SourceFile, binary: &Path, report: &mut DocsReport) -> Result<()> {
    for MentionedCommand { line, words, flags } in mentioned(&without_blocks(&page.text)) {
        let output = Command::new(binary)
            .args(&words)
            .arg("--help")
            .stdin(Stdio::null())
            .output();
        let output = output.with_context(|| format!("cannot start {}", binary.display()))?;
        let asked = [&["revoada"][..], &words, &["--help"]].concat().join(" ");
        if !output.status.success() {
            let what = format!("`{asked}` exited with {}", output.status);
            report.fail(page, line, &what, &String::from_utf8_lossy(&output.stderr));
            continue;
        }
        let help = String::from_utf8_lossy(&output.stdout);
        let is_listed = |flag: &str| help.split(|c| !is_name_char(c)).any(|word| word == flag);
        for flag in flags.into_iter().filter(|flag| !is_listed(flag)) {
            report.fail(page, line, &format!("`{asked}` does not list {flag}"), "");
        }
    }
    Ok(())
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-'
}

/// Returns a page with empty lines instead of its fenced blocks.
fn without_blocks(page: &str) -> String {
    let mut lines: Vec<&str> = page.lines().collect();
    for block in console::fenced(page) {
        let with_fences = lines.iter_mut().skip(block.line - 1).take(block.lines.len() + 2);
        with_fences.for_each(|line| *line = "");
    }
    lines.join("\n")
}

fn mentioned(prose: &str) -> Vec<MentionedCommand<'_>> {
    let (mut commands, mut line) = (Vec::new(), 1);
    for (index, span) in prose.split('`').enumerate() {
        let mut words = span.split_whitespace();
        if index % 2 == 1 && words.next() == Some("revoada") {
            let is_name = |word: &&str| !word.starts_with('-') && word.chars().all(is_name_char);
            let flags = words.clone().filter(|word| word.starts_with("--"));
            commands.push(MentionedCommand {
                line,
                flags: flags.filter_map(|flag| flag.split('=').next()).collect(),
                words: words.take_while(is_name).collect(),
            });
        }
        line += span.matches('\n').count();
    }
    commands
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mentions_are_read_across_lines_and_not_from_blocks() {
        let page =
            "`a` revoada up `b`\n```\nrevoada no\n```\nRun `revoada job\nstop JOB --yes --wait=2s`, or `revoada`.";
        let command = |line, words: &[&'static str], flags: &[&'static str]| MentionedCommand {
            line,
            words: words.to_vec(),
            flags: flags.to_vec(),
        };
        assert_eq!(
            mentioned(&without_blocks(page)),
            [command(5, &["job", "stop"], &["--yes", "--wait"]), command(6, &[], &[])]
        );
    }

    #[test]
    fn an_unknown_command_or_flag_fails_its_page() {
        // Cargo stands in for revoada: it has commands, and their help lists flags.
        let program = Path::new(env!("CARGO"));
        let page = SourceFile {
            path: "a.md".to_owned(),
            text: "`revoada build --jobs 3`\n`revoada build --job`\n`revoada built`".to_owned(),
        };
        let mut report = DocsReport::default();
        check(&page, program, &mut report).unwrap();
        assert_eq!(report.failures, ["a.md:2", "a.md:3"]);
    }
}
