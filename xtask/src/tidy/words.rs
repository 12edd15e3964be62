//! The length of the manual: a reader who needs it should be able to read all of it.
//!
//! Words are counted as `wc -w` does, in all Markdown files. Generated text is left out, because nobody reads it from top
//! to bottom. Rejected: a limit for each page, which would move text instead of removing it.

use super::{LimitedFigure, TidyFinding};
use crate::docs;
use crate::source::SourceFile;

/// The most words of all pages together.
const WORDS_MAX: usize = 25_000;

/// The page that `cargo xtask bench` writes.
const GENERATED: &str = "docs/benchmarks.md";

/// Counts the words of the pages among `files`.
pub fn measure(files: &[SourceFile]) -> LimitedFigure {
    let pages = files
        .iter()
        .filter(|file| file.path.ends_with(".md") && file.path != GENERATED);
    let written = pages.filter_map(|page| page.text.split(docs::REFERENCE).next());
    let words: usize = written.map(|text| text.split_whitespace().count()).sum();
    let what = format!("the limit is {WORDS_MAX} words; remove duplicated or outdated text");
    LimitedFigure {
        figure: format!("{words} words are in the manual"),
        finding: (words > WORDS_MAX).then(|| TidyFinding::of("the manual", what)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_pages_count_together_and_generated_text_does_not() {
        let file = |path: &str, text: String| SourceFile {
            path: path.to_owned(),
            text,
        };
        let words = |count: usize| "word\n".repeat(count);
        let mut files = vec![
            file("README.md", words(WORDS_MAX - 1)),
            file("docs/declaration.md", format!("one {} {}", docs::REFERENCE, words(9))),
            file(GENERATED, words(9)),
            file("src/lib.rs", words(9)),
        ];
        assert_eq!(measure(&files).finding, None);
        files.push(file("docs/more.md", words(1)));
        assert!(measure(&files).finding.is_some());
    }
}
