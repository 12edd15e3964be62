//! Command lines in systemd's units (systemd.service(5), "Command lines").
//!
//! `%` starts a specifier and `$` a variable, also inside quotes; doubled they are literal. Rejected: the quoting of a
//! shell, which protects neither.

/// Quotes a program and its arguments for `ExecStart=`, so that systemd passes each word unchanged.
///
/// systemd expands no variables in the program's path. It refuses a path with a quote, a backslash or a control character.
pub fn command_line(words: &[String]) -> String {
    let quoted: Vec<String> = words
        .iter()
        .enumerate()
        .map(|(at, word)| quoted(word, at > 0))
        .collect();
    quoted.join(" ")
}

fn quoted(word: &str, expands_variables: bool) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "-_./:=,@+".contains(character);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    let mut quoted = String::with_capacity(word.len() + 2);
    quoted.push('"');
    for character in word.chars() {
        match character {
            '"' | '\\' => {
                quoted.push('\\');
                quoted.push(character);
            }
            '%' => quoted.push_str("%%"),
            '$' if expands_variables => quoted.push_str("$$"),
            '\n' => quoted.push_str("\\n"),
            '\t' => quoted.push_str("\\t"),
            control if control.is_ascii_control() => quoted.push_str(&format!("\\x{:02x}", u32::from(control))),
            other => quoted.push(other),
        }
    }
    quoted.push('"');
    quoted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_quoted_and_the_path_of_the_program_keeps_its_dollar() {
        let words = [
            "/$a/50%",
            "plain",
            "",
            "a b",
            "$HOME",
            "say \"hi\"\\",
            "a\nb\u{1}",
            "it's",
        ]
        .map(str::to_owned);
        assert_eq!(
            command_line(&words),
            r#""/$a/50%%" plain "" "a b" "$$HOME" "say \"hi\"\\" "a\nb\x01" "it's""#
        );
    }
}
