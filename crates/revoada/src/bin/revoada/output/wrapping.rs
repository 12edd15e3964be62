//! Line breaks in text for people.
//!
//! A word that is wider than the line stays whole. Rejected: truncating or splitting it, because users copy names, ids
//! and fingerprints.

/// Width that usual data fits, and that paragraphs are wrapped to.
pub const COLUMNS: usize = 80;
/// The start of a line that continues an earlier one.
const INDENT: &str = "  ";

/// Returns a paragraph in indented lines that fit [`COLUMNS`].
pub fn indented_paragraph(text: &str) -> String {
    let lines = wrap_words(text, COLUMNS - INDENT.len()).into_iter();
    lines.map(|line| format!("{INDENT}{line}\n")).collect()
}

/// Splits a text as [`wrap_words_and_lists`] does, into indented lines that fit `columns`.
pub fn continuation_lines(text: &str, columns: usize) -> Vec<String> {
    let lines = wrap_words_and_lists(text, columns.saturating_sub(INDENT.len())).into_iter();
    lines.map(|line| format!("{INDENT}{line}")).collect()
}

/// Joins parts into lines that fit `columns`, and indents all lines but the first.
pub fn hanging_lines<'a>(parts: impl Iterator<Item = &'a str>, separator: &str, columns: usize) -> Vec<String> {
    let mut lines = fill_lines(parts, separator, columns.saturating_sub(INDENT.len()));
    lines.iter_mut().skip(1).for_each(|line| line.insert_str(0, INDENT));
    lines
}

/// Splits a text between words into lines that fit `width`, at least one. A longer word has a line of its own.
pub fn wrap_words(text: &str, width: usize) -> Vec<String> {
    fill_lines(text.split(' '), " ", width)
}

/// Splits a text as [`wrap_words`] does, and a longer word after its commas.
pub fn wrap_words_and_lists(text: &str, width: usize) -> Vec<String> {
    let lines = wrap_words(text, width).into_iter();
    lines
        .flat_map(|line| fill_lines(line.split_inclusive(','), "", width))
        .collect()
}

/// Joins parts into lines that fit `width`, at least one. A longer part has a line of its own.
fn fill_lines<'a>(parts: impl Iterator<Item = &'a str>, separator: &str, width: usize) -> Vec<String> {
    let (mut lines, mut line) = (Vec::new(), String::new());
    for part in parts {
        if !line.is_empty() {
            if line.chars().count() + separator.len() + part.chars().count() > width {
                lines.push(std::mem::take(&mut line));
            } else {
                line.push_str(separator);
            }
        }
        line.push_str(part);
    }
    lines.push(line);
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_word_that_is_too_long_breaks_at_its_commas() {
        assert_eq!(wrap_words_and_lists("some 1,000", 8), ["some", "1,000"]);
        assert_eq!(wrap_words_and_lists("a=1,b=2,c=3", 8), ["a=1,b=2,", "c=3"]);
        assert_eq!(wrap_words_and_lists("SHA256:abcdef", 8), ["SHA256:abcdef"]);
    }
}
