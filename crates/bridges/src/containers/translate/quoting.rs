//! Quoting of command lines for a shell.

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
        let output = std::process::Command::new("/bin/sh")
            .arg("-c")
            .arg(format!("printf '%s|' {}", for_shell(&words)))
            .output()
            .unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), words.join("|") + "|");
    }
}
