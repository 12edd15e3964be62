//! Quoting of command lines for systemd and for a shell.

/// Quotes a command for `ExecStart=`, so that systemd passes on each word unchanged.
pub(super) fn for_systemd(words: &[String]) -> String {
    let quoted: Vec<String> = words.iter().map(|word| quoted_for_systemd(word)).collect();
    quoted.join(" ")
}

/// Quotes one word. In systemd, `%` starts a specifier and `$` a variable, also inside quotes; doubled they are
/// literal.
fn quoted_for_systemd(word: &str) -> String {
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
            '%' | '$' => {
                quoted.push(character);
                quoted.push(character);
            }
            '\n' => quoted.push_str("\\n"),
            '\t' => quoted.push_str("\\t"),
            control if control.is_ascii_control() => quoted.push_str(&format!("\\x{:02x}", u32::from(control))),
            other => quoted.push(other),
        }
    }
    quoted.push('"');
    quoted
}

/// Quotes a command for any `/bin/sh`. Not all of them read the `$'…'` of [`revoada_core::text::shell_word`].
pub(super) fn for_shell(words: &[String]) -> String {
    let quoted = words.iter().map(|word| {
        let is_plain = |character: char| character.is_ascii_alphanumeric() || "-_./:=,@+".contains(character);
        if !word.is_empty() && word.chars().all(is_plain) {
            word.clone()
        } else {
            format!("'{}'", word.replace('\'', r"'\''"))
        }
    });
    quoted.collect::<Vec<_>>().join(" ")
}

/// Returns the command that runs a shell script.
pub(super) fn script(text: String) -> Vec<String> {
    vec!["/bin/sh".to_owned(), "-c".to_owned(), text]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_come_out_as_they_went_in() {
        let words = ["plain", "", "a b", "50%", "$HOME", "say \"hi\"\\", "a\nb\u{1}", "it's"].map(str::to_owned);
        assert_eq!(
            for_systemd(&words),
            r#"plain "" "a b" "50%%" "$$HOME" "say \"hi\"\\" "a\nb\x01" "it's""#
        );
        let output = std::process::Command::new("/bin/sh")
            .arg("-c")
            .arg(format!("printf '%s|' {}", for_shell(&words)))
            .output()
            .unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), words.join("|") + "|");
    }
}
