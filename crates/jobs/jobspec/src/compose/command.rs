//! Splits `command` and `entrypoint` into words, as Docker Compose does.
//!
//! No shell runs the result. Quotes and backslashes work much as in one, but `\n` and `\t` are a line break and a tab, and the
//! command ends at the first operator.

use super::fields::ComposeField;

/// The words of a line.
struct SplitCommand {
    words: Vec<String>,
    /// The operator at which it ends, if there is one.
    operator: Option<char>,
}

/// Reads a list of words, or a string.
pub fn words(command: &ComposeField<'_>) -> Vec<String> {
    let Some(line) = command.value.as_str() else {
        return command.texts().into_iter().map(str::to_owned).collect();
    };
    let Some(SplitCommand { words, operator }) = split(line) else {
        command.refuse("a quote is not closed");
        return Vec::new();
    };
    if let Some(operator) = operator {
        command.warn(format!(
            "ends at its {operator}, as with Docker Compose, because no shell runs it; write sh -c '…' to use the \
             rest, or put the {operator} in quotes"
        ));
    }
    words
}

fn split(line: &str) -> Option<SplitCommand> {
    let (mut words, mut word, mut operator) = (Vec::new(), None::<String>, None);
    // The end of the open quote. Backticks and `$(…)` keep a word together too, and stay in it.
    let mut closing = None;
    let mut letters = line.chars();
    while let Some(letter) = letters.next() {
        match (letter, closing) {
            ('\\', _) if closing != Some('\'') => word.get_or_insert_default().push(match letters.next()? {
                'n' => '\n',
                't' => '\t',
                other => other,
            }),
            ('"' | '\'', None) => {
                closing = Some(letter);
                word.get_or_insert_default();
            }
            ('"' | '\'', _) if closing == Some(letter) => closing = None,
            (' ' | '\t' | '\r' | '\n', None) => words.extend(word.take()),
            (';' | '&' | '|' | '<' | '>', None) => {
                // The number in `2>` belongs to the operator.
                word.take_if(|word| letter == '>' && word.starts_with(|c: char| c.is_ascii_digit()));
                operator = Some(letter);
                break;
            }
            _ => {
                let word = word.get_or_insert_default();
                closing = match (letter, closing) {
                    ('`', None) => Some('`'),
                    ('(', None) if word.ends_with('$') => Some(')'),
                    _ => closing.filter(|closing| *closing != letter),
                };
                word.push(letter);
            }
        }
    }
    words.extend(word);
    closing.is_none().then_some(SplitCommand { words, operator })
}
