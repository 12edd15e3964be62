//! One type, one name: how many names of types mean several types.
//!
//! A reader finds a type by searching for its name, and ten hits for `Plan` do not answer that search. Only types that
//! other modules can name are counted. Rejected: a list of forbidden words; a name is bad because of its neighbours,
//! not by itself.

use std::collections::BTreeMap;

use super::{LimitedFigure, TidyFinding};
use crate::source::{self, SourceFile};

/// The most type names that several types may share.
const SHARED_MAX: usize = 15;

/// The most names that a finding lists.
const LISTED: usize = 15;

const KEYWORDS: [&str; 5] = ["struct", "enum", "union", "trait", "type"];
const VISIBILITIES: [&str; 3] = ["pub ", "pub(crate) ", "pub(super) "];

/// Counts the names that several types in `files` have.
pub fn measure(files: &[&SourceFile]) -> LimitedFigure {
    let mut types: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for file in files {
        for (index, line) in source::code(&file.text).lines().enumerate() {
            if let Some(name) = declared(line) {
                let place = format!("{}:{}", file.path, index + 1);
                types.entry(name.to_owned()).or_default().push(place);
            }
        }
    }
    let mut shared: Vec<_> = types.into_iter().filter(|(_, places)| places.len() > 1).collect();
    shared.sort_by_key(|(_, places)| std::cmp::Reverse(places.len()));
    let figure = format!("{} type names are used by more than one type", shared.len());
    let finding = (shared.len() > SHARED_MAX).then(|| {
        let worst = shared.iter().take(LISTED);
        let worst = worst.map(|(name, places)| format!("\n  {name}: {}", places.join(" ")));
        let what = format!(
            "several types may share {SHARED_MAX} names at most. Name each type after its subject, starting with:{}",
            worst.collect::<String>()
        );
        TidyFinding::of("type names", what)
    });
    LimitedFigure { figure, finding }
}

/// The name of the public type that `line` declares at its beginning.
fn declared(line: &str) -> Option<&str> {
    let rest = VISIBILITIES
        .iter()
        .find_map(|visibility| line.strip_prefix(visibility))?;
    let (keyword, rest) = rest.split_once(' ')?;
    let name = rest.split(|c: char| !source::is_word(c)).next()?;
    KEYWORDS.contains(&keyword).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(texts: &[(&str, &str)]) -> LimitedFigure {
        let source = |(path, text): &(&str, &str)| SourceFile {
            path: (*path).to_owned(),
            text: (*text).to_owned(),
        };
        let files: Vec<SourceFile> = texts.iter().map(source).collect();
        measure(&files.iter().collect::<Vec<_>>())
    }

    #[test]
    fn a_name_counts_once_however_many_types_have_it() {
        let measured = measured(&[
            ("x.rs", "pub struct Plan;\npub(crate) enum Step {}\nstruct Own;"),
            ("y.rs", "pub(super) trait Plan {}\n// pub struct Step;\nstruct Own;"),
            ("z.rs", "pub type Plan<T> = Vec<T>;\n    pub struct Step;"),
        ]);
        assert_eq!(measured.figure, "1 type names are used by more than one type");
        assert_eq!(measured.finding, None);
    }

    #[test]
    fn beyond_the_limit_the_most_frequent_names_come_first_with_their_places() {
        let types = |count: usize| -> String { (0..count).map(|n| format!("pub struct T{n:02};\n")).collect() };
        let shared = types(SHARED_MAX);
        assert_eq!(measured(&[("a.rs", &shared), ("b.rs", &shared)]).finding, None);
        let more = [
            ("a.rs", shared.as_str()),
            ("b.rs", &shared),
            ("c.rs", "pub enum Plan {}\npub struct T01;"),
            ("d.rs", "pub enum Plan {}"),
        ];
        let found = measured(&more).finding.unwrap().to_string();
        let names: Vec<&str> = found.lines().skip(1).take(2).collect();
        assert_eq!(
            names,
            ["  T01: a.rs:2 b.rs:2 c.rs:2", "  Plan: c.rs:1 d.rs:1"],
            "{found}"
        );
    }
}
