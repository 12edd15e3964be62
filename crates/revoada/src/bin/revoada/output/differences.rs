//! The differences between two versions of a resource, for people.

use revoada_core::text::counted;
use revoada_core::versions::{ContentDifferences, FieldDifference};
use serde_json::Value;

use super::{OutputDevice, TextStyle, paint, printable};

/// Returns indented lines: `-` before a former value, and `+` before a new one.
pub fn render_differences(differences: &ContentDifferences, device: OutputDevice) -> String {
    let mut lines = Vec::new();
    for FieldDifference { path, line, from, to } in &differences.fields {
        lines.extend(line.map(|line| (format!("  {path}, from line {line}:"), TextStyle::Plain)));
        for (sign, value, style) in [('-', from, TextStyle::Bad), ('+', to, TextStyle::Good)] {
            match value {
                None => {}
                Some(Value::String(text)) if line.is_some() || text.contains('\n') => {
                    lines.extend(line.is_none().then(|| (format!("{sign} {path}:"), style)));
                    lines.extend(
                        text.split_terminator('\n')
                            .map(|one| (format!("{sign}   {one}"), style)),
                    );
                }
                Some(Value::String(text)) if is_plainly_text(text) => {
                    lines.push((format!("{sign} {path}: {text}"), style))
                }
                Some(value) => lines.push((format!("{sign} {path}: {value}"), style)),
            }
        }
    }
    if differences.omitted > 0 {
        let more = counted(differences.omitted as u64, "more field", "more fields");
        lines.push((format!("  and {more}"), TextStyle::Dim));
    }
    if lines.is_empty() {
        lines.push(("  no field differs".to_owned(), TextStyle::Dim));
    }
    let shown = lines
        .iter()
        .map(|(line, style)| paint(&printable(line), *style, device));
    shown
        .flat_map(|line| ["  ".to_owned(), line, "\n".to_owned()])
        .collect()
}

/// Returns true if a string needs no quotes: it does not look like another value, and its ends are visible.
fn is_plainly_text(text: &str) -> bool {
    !text.is_empty() && text.trim() == text && serde_json::from_str::<Value>(text).is_err()
}

#[cfg(test)]
mod tests {
    use revoada_core::resource::ResourceRef;
    use serde_json::json;

    use super::*;

    #[test]
    fn differences_show_types_and_lines_and_nothing_that_a_terminal_obeys() {
        let from = json!({"kind": "A", "metadata": {"name": "a"}, "port": "80", "conf": "a\nb\n", "note": "x"});
        let to =
            json!({"kind": "A", "metadata": {"name": "a"}, "port": 80, "conf": "a\nc\n", "note": "\u{1b}[2J\u{202e}"});
        let differences = ContentDifferences::between(&ResourceRef::of(&from).unwrap(), Some(&from), Some(&to));
        let expected = [
            "  - port: \"80\"",
            "  + port: 80",
            "    conf, from line 2:",
            "  -   b",
            "  +   c",
            "  - note: x",
            "  + note: \\u{1b}[2J\\u{202e}",
        ];
        assert_eq!(
            render_differences(&differences, OutputDevice::PLAIN)
                .lines()
                .collect::<Vec<_>>(),
            expected
        );
    }
}
