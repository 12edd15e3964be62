//! Finds links and source paths in the pages of the repository whose target does not exist.
//!
//! Links to other sites are not followed: a check that needs the network fails for reasons that nobody here can repair.

use super::TidyFinding;
use crate::source::SourceFile;

/// Finds broken links in Markdown pages. `exists` gets a path from the root.
pub fn check(files: &[SourceFile], exists: impl Fn(&str) -> bool) -> Vec<TidyFinding> {
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with(".md")) {
        let mut fenced = false;
        for (index, line) in file.text.lines().enumerate() {
            fenced ^= line.trim_start().starts_with("```");
            if fenced {
                continue;
            }
            for path in source_paths(line).filter(|path| !exists(path)) {
                findings.push(TidyFinding::at(
                    &*file.path,
                    index + 1,
                    format!("the path {path} does not exist"),
                ));
            }
            for target in targets(line) {
                let broken = match target.split_once('#') {
                    Some(("", heading)) => !has_heading(&file.text, heading),
                    Some((path, _)) => !exists(&resolve(&file.path, path)),
                    None => !exists(&resolve(&file.path, target)),
                };
                if broken {
                    findings.push(TidyFinding::at(
                        &*file.path,
                        index + 1,
                        format!("the target of the link {target} does not exist"),
                    ));
                }
            }
        }
    }
    findings
}

/// The targets of `[text](target)` in `line`, without those on other sites.
fn targets(line: &str) -> Vec<&str> {
    let links = line.match_indices("](").filter_map(|(start, _)| {
        let rest = &line[start + 2..];
        rest.find(')')
            .map(|end| rest[..end].split(' ').next().unwrap_or_default())
    });
    links
        .filter(|target| !target.is_empty() && !target.contains("://") && !target.starts_with("mailto:"))
        .collect()
}

/// Returns the code spans in `line` that name a file or folder of a crate from the root.
fn source_paths(line: &str) -> impl Iterator<Item = &str> {
    let spans = line.split('`').skip(1).step_by(2);
    spans.filter(|span| span.starts_with("crates/") && !span.contains(['*', ' ']))
}

fn resolve(page: &str, target: &str) -> String {
    let mut parts: Vec<&str> = if target.starts_with('/') {
        Vec::new()
    } else {
        page.split('/').collect()
    };
    parts.pop();
    for part in target.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    parts.join("/")
}

fn has_heading(page: &str, anchor: &str) -> bool {
    page.lines().filter(|line| line.starts_with('#')).any(|line| {
        let heading = line.trim_start_matches('#').trim().to_lowercase();
        let words = heading
            .chars()
            .filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
        words.map(|c| if c == ' ' { '-' } else { c }).eq(anchor.chars())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_text(text: &str, expected: &[&str]) {
        let files = [SourceFile {
            path: "docs/a.md".to_owned(),
            text: text.to_owned(),
        }];
        let found: Vec<String> = check(&files, |path| ["docs/b.md", "README.md", "crates/a"].contains(&path))
            .into_iter()
            .map(|finding| finding.what)
            .collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn links_with_a_target_pass() {
        check_text(
            "# One two\n[b](b.md) [r](../README.md#x) [w](https://x.org/c.md) [h](#one-two)",
            &[],
        );
        check_text("```\n[c](c.md)\n```", &[]);
    }

    #[test]
    fn links_without_a_target_are_found() {
        check_text("[c](c.md)", &["the target of the link c.md does not exist"]);
        check_text("# One\n[h](#two)", &["the target of the link #two does not exist"]);
    }

    #[test]
    fn a_source_path_that_has_moved_is_found() {
        check_text("`crates/a`, `crates/*/src`, crates/c and `b.rs`", &[]);
        check_text("| `crates/a` | `crates/b` |", &["the path crates/b does not exist"]);
    }
}
