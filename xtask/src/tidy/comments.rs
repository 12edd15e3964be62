//! An item's comment begins with the thing or the action, not with a question word.
//!
//! `/// Whether it succeeds.` leaves out who does what; "The last request succeeded." cannot. Some sentences do begin
//! well with such a word, so a share of them is allowed. Rejected: counting question words anywhere in a comment, where
//! most are in their place.

use super::{LimitedFigure, TidyFinding};
use crate::source::{self, SourceFile};

/// The largest share of comments that may begin with a question word, in percent. It holds for the comments of items,
/// and for those of items, fields and variants together.
const ASKING_PERCENT_MAX: f64 = 5.0;

/// The most files that a finding lists.
const LISTED: usize = 15;

const QUESTION_WORDS: [&str; 6] = ["What", "Whether", "How", "Who", "Why", "Where"];
/// The words by which an item begins, after its visibility.
const ITEMS: [&str; 12] = [
    "async", "const", "enum", "extern", "fn", "mod", "static", "struct", "trait", "type", "union", "unsafe",
];

/// One comment of `///` lines.
#[derive(Debug, PartialEq, Eq)]
struct DocComment {
    /// Its first line in the file, from 1.
    line: usize,
    /// It describes an item, not a field or a variant.
    describes_item: bool,
    /// It begins with a question word.
    asks: bool,
}

/// Measures the comments in `files`: of items first, then of everything.
pub fn measure(files: &[&SourceFile]) -> [LimitedFigure; 2] {
    let comments: Vec<(&str, Vec<DocComment>)> = files
        .iter()
        .map(|file| (file.path.as_str(), doc_comments(&file.text)))
        .collect();
    let items = share(&comments, "item comments", |comment| comment.describes_item);
    [
        items,
        share(&comments, "comments of items, fields and variants", |_| true),
    ]
}

/// The share of comments that ask, among those that `counts`.
fn share(comments: &[(&str, Vec<DocComment>)], name: &str, counts: impl Fn(&DocComment) -> bool) -> LimitedFigure {
    let mut total = 0;
    let mut asking: Vec<(&str, Vec<String>)> = Vec::new();
    for (path, comments) in comments {
        let counted = comments.iter().filter(|comment| counts(comment));
        let lines: Vec<String> = counted
            .inspect(|_| total += 1)
            .filter(|comment| comment.asks)
            .map(|comment| comment.line.to_string())
            .collect();
        asking.push((path, lines));
    }
    asking.sort_by_key(|(_, lines)| std::cmp::Reverse(lines.len()));
    let count: usize = asking.iter().map(|(_, lines)| lines.len()).sum();
    let percent = 100.0 * count as f64 / f64::max(total as f64, 1.0);
    let figure = format!("{percent:.1} % of {total} {name} begin with a question word");
    let finding = (percent > ASKING_PERCENT_MAX).then(|| {
        let worst = asking.iter().take(LISTED).filter(|(_, lines)| !lines.is_empty());
        let worst = worst.map(|(path, lines)| format!("\n  {path}: {}, in lines {}", lines.len(), lines.join(" ")));
        let what = format!(
            "at most {ASKING_PERCENT_MAX} % of {name} may begin with {}. \
             Begin with the thing or the action; fix these first:{}",
            QUESTION_WORDS.join(", "),
            worst.collect::<String>()
        );
        TidyFinding::of("comments", what)
    });
    LimitedFigure { figure, finding }
}

/// The comments of `///` lines in a Rust file.
fn doc_comments(text: &str) -> Vec<DocComment> {
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let code = source::code(text);
    let code: Vec<&str> = code.lines().map(str::trim).collect();
    let mut comments = Vec::new();
    let mut at = 0;
    while at < lines.len() {
        let Some(opening) = lines[at].strip_prefix("///") else {
            at += 1;
            continue;
        };
        let line = at + 1;
        at += lines[at..].iter().take_while(|line| line.starts_with("///")).count();
        comments.push(DocComment {
            line,
            describes_item: is_item(&code[at..]),
            asks: QUESTION_WORDS.contains(&first_word(opening.trim_start())),
        });
    }
    comments
}

/// Tells whether `code`, from the line after a comment, declares an item once its attributes are skipped.
fn is_item(code: &[&str]) -> bool {
    let mut brackets = 0;
    for line in code.iter().filter(|line| !line.is_empty()) {
        if brackets == 0 && !line.starts_with("#[") {
            let visible = line.strip_prefix("pub").unwrap_or(line);
            let restricted = visible.strip_prefix('(').and_then(|rest| rest.split_once(')'));
            let declaration = restricted.map_or(visible, |(_, rest)| rest);
            return ITEMS.contains(&first_word(declaration.trim_start()));
        }
        brackets += line.matches('[').count();
        brackets -= line.matches(']').count().min(brackets);
    }
    false
}

fn first_word(text: &str) -> &str {
    text.split(|c: char| !source::is_word(c)).next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(text: &str) -> [LimitedFigure; 2] {
        measure(&[&SourceFile {
            path: "x.rs".to_owned(),
            text: text.to_owned(),
        }])
    }

    #[test]
    fn items_and_fields_are_told_apart() {
        let lines = [
            "/// How it is run.",
            "#[derive(Debug)]",
            "pub struct Run {",
            "    /// Whether it ended.",
            "    pub ended: bool,",
            "}",
            "/// Ends it.",
            "/// What for, is unknown.",
            "#[allow(",
            "    dead_code,",
            ")]",
            "pub(crate) async fn end() {}",
            "/// Whatever.",
            "const fn x() {}",
        ];
        let comments: Vec<_> = doc_comments(&lines.join("\n"))
            .into_iter()
            .map(|comment| (comment.line, comment.describes_item, comment.asks))
            .collect();
        assert_eq!(
            comments,
            [(1, true, true), (4, false, true), (7, true, false), (13, true, false)]
        );
    }

    #[test]
    fn both_shares_are_limited_and_the_worst_places_are_named() {
        let text = "/// Whether.\nfn a() {}\n/// The b.\nfn b() {}\nstruct C {\n/// How.\nc: u8,\n/// Who.\nd: u8 }\n";
        let [items, all] = measured(text);
        assert_eq!(items.figure, "50.0 % of 2 item comments begin with a question word");
        assert_eq!(
            all.figure,
            "75.0 % of 4 comments of items, fields and variants begin with a question word"
        );
        let found = all.finding.unwrap().to_string();
        assert!(found.ends_with("\n  x.rs: 3, in lines 1 6 8"), "{found}");
    }

    #[test]
    fn a_few_such_comments_are_allowed() {
        let good = "/// It.\nfn a() {}\n".repeat(19);
        let [items, all] = measured(&format!("{good}/// Why.\nfn b() {{}}\n"));
        assert_eq!((items.finding, all.finding), (None, None));
    }
}
