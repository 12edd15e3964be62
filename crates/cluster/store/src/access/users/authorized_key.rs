//! Public SSH keys, as people save and send them.
//!
//! A line is `[OPTIONS] TYPE BASE64 [COMMENT]` (sshd(8)); RFC 4716 wraps the same bytes in a block. Those bytes are a list
//! of strings, the type first (RFC 4253 section 6.6, RFC 5656, RFC 8709, OpenSSH's PROTOCOL.u2f). An error never quotes the
//! file, which may be a secret that was passed by mistake.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use revoada_core::resource::{LossyText, TextError};
use sha2::{Digest as _, Sha256};

use crate::limits::{SSH_COMMENT_CHARS_MAX, SSH_RSA_BITS_MAX, SSH_RSA_BITS_MIN};

const BLOCK_BEGIN: &str = "---- BEGIN SSH2 PUBLIC KEY ----";
const BLOCK_END: &str = "---- END SSH2 PUBLIC KEY ----";

/// A public key of a supported type and a valid structure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthorizedKey {
    algorithm: String,
    encoded: String,
    comment: String,
    has_options: bool,
}

/// The reason why a text is no usable public key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuthorizedKeyError {
    /// The file is no text.
    #[error(transparent)]
    NotText(#[from] TextError),
    /// The text holds a private key.
    #[error("this is a private key, which nobody else may have: use its .pub file, or `ssh-keygen -y -f FILE`")]
    Private,
    /// The text is a certificate or a key in PEM.
    #[error("this is PEM, not an SSH key: `ssh-keygen -i -m PKCS8 -f FILE` converts a public key")]
    Pem,
    /// The text is something else, or empty.
    #[error("there is no public key: that is the line of a .pub file, such as `ssh-ed25519 AAAA…`")]
    Missing,
    /// The bytes of the key do not fit its type.
    #[error("the key is damaged: copy its whole line again, without line breaks")]
    Damaged,
    /// The type is not supported.
    #[error("only Ed25519, ECDSA P-256 and P-384, and RSA keys are supported: `ssh-keygen -t ed25519` creates one")]
    Unsupported,
    /// The line is an SSH certificate, or marks a CA.
    #[error("SSH certificates and their CAs are not supported: use the user's own public key")]
    Certificate,
    /// An RSA key has this many bits.
    #[error(
        "the RSA key has {0} bits, and {SSH_RSA_BITS_MIN} to {SSH_RSA_BITS_MAX} are supported: `ssh-keygen -t ed25519` \
         creates another key"
    )]
    RsaSize(usize),
    /// A line of a file is not valid.
    #[error("line {line}: {error}")]
    InLine {
        /// Its number, from 1.
        line: usize,
        /// Its mistake.
        error: Box<Self>,
    },
}

impl AuthorizedKey {
    /// Reads all keys of a file. There is at least one.
    pub fn parse_file(bytes: &[u8]) -> Result<Vec<Self>, AuthorizedKeyError> {
        // Comments may be in any encoding. Invalid bytes in a key are no base64.
        let text = LossyText::decode(bytes)?.text.replace("\r\n", "\n");
        // Files that were joined by `cat` have a byte order mark each.
        let lines = || {
            let lines = text.split(['\n', '\r']);
            lines.map(|line| line.trim_matches(|letter: char| letter.is_whitespace() || letter == '\u{feff}'))
        };
        let is_private =
            |line: &str| line.starts_with("----") && line.contains("PRIVATE KEY") || line.starts_with("PuTTY-User-Key");
        if lines().any(is_private) {
            return Err(AuthorizedKeyError::Private);
        }
        let (mut keys, mut lines) = (Vec::new(), lines().zip(1..));
        while let Some((text, line)) = lines.next() {
            let key = match text {
                _ if text.is_empty() || text.starts_with('#') => continue,
                BLOCK_BEGIN => Self::parse_block(&mut lines.by_ref().map(|(text, _)| text)),
                _ if text.starts_with("-----BEGIN ") => Err(AuthorizedKeyError::Pem),
                _ => Self::parse(text),
            };
            keys.push(key.map_err(|error| AuthorizedKeyError::InLine {
                line,
                error: Box::new(error),
            })?);
        }
        match keys.is_empty() {
            true => Err(AuthorizedKeyError::Missing),
            false => Ok(keys),
        }
    }

    /// Reads one line.
    pub fn parse(line: &str) -> Result<Self, AuthorizedKeyError> {
        let is_type = |word: &str| ["ssh-", "ecdsa-", "sk-"].iter().any(|start| word.starts_with(start));
        let (mut options, mut rest) = ("", line.trim());
        if rest.contains('\n') {
            return Err(AuthorizedKeyError::Damaged);
        }
        if !is_type(rest) {
            (options, rest) = split_options(rest);
        }
        let mut words = rest.split_whitespace();
        let algorithm = words.next().filter(|word| is_type(word));
        let algorithm = algorithm.ok_or(AuthorizedKeyError::Missing)?;
        let marks_ca = |option: &str| option.trim_start_matches('@').eq_ignore_ascii_case("cert-authority");
        if algorithm.contains("-cert-") || options.split(',').any(marks_ca) {
            return Err(AuthorizedKeyError::Certificate);
        }
        let encoded = words.next().unwrap_or_default();
        let mut key = Self::decode(encoded, &words.collect::<Vec<_>>().join(" "))?;
        key.has_options = !options.is_empty();
        match key.algorithm == algorithm {
            true => Ok(key),
            false => Err(AuthorizedKeyError::Damaged),
        }
    }

    /// Reads the lines behind [`BLOCK_BEGIN`]. A header has a colon, and continues after a backslash.
    fn parse_block(lines: &mut dyn Iterator<Item = &str>) -> Result<Self, AuthorizedKeyError> {
        let (mut encoded, mut comment, mut header) = (String::new(), String::new(), String::new());
        for line in lines {
            if line == BLOCK_END {
                return Self::decode(&encoded, &comment);
            } else if header.is_empty() && !line.contains(':') {
                encoded.push_str(line);
            } else if let Some(continued) = line.strip_suffix('\\') {
                header.push_str(continued);
            } else if let Some((tag, value)) = (std::mem::take(&mut header) + line).split_once(':')
                && tag.eq_ignore_ascii_case("comment")
            {
                value.trim().trim_matches('"').clone_into(&mut comment);
            }
        }
        Err(AuthorizedKeyError::Damaged)
    }

    fn decode(encoded: &str, comment: &str) -> Result<Self, AuthorizedKeyError> {
        let blob = STANDARD_NO_PAD.decode(encoded.trim_end_matches('='));
        let blob = blob.map_err(|_| AuthorizedKeyError::Damaged)?;
        let strings = strings_of(&blob).ok_or(AuthorizedKeyError::Damaged)?;
        let (algorithm, parts) = strings.split_first().ok_or(AuthorizedKeyError::Damaged)?;
        check_parts(algorithm, parts)?;
        let comment = comment.chars().filter(|letter| !letter.is_control());
        Ok(Self {
            algorithm: String::from_utf8_lossy(algorithm).into_owned(),
            encoded: STANDARD.encode(&blob),
            comment: comment.take(SSH_COMMENT_CHARS_MAX).collect(),
            has_options: false,
        })
    }

    /// Returns the line of a `.pub` file.
    pub fn line(&self) -> String {
        let line = format!("{} {} {}", self.algorithm, self.encoded, self.comment);
        line.trim_end().to_owned()
    }

    /// Returns the key in base64.
    pub fn encoded(&self) -> &str {
        &self.encoded
    }

    /// Returns the fingerprint, as `ssh-keygen -l` prints it.
    pub fn fingerprint(&self) -> String {
        fingerprint(&self.encoded)
    }

    /// Returns true if its line had options, such as `from=`. They are not kept.
    pub fn has_options(&self) -> bool {
        self.has_options
    }
}

/// Returns the fingerprint of a key in base64. A damaged one in a document gets one too, by which it can be removed.
pub(super) fn fingerprint(encoded: &str) -> String {
    let blob = STANDARD.decode(encoded).unwrap_or_else(|_| encoded.into());
    format!("SHA256:{}", STANDARD_NO_PAD.encode(Sha256::digest(blob)))
}

/// Splits a line at the first space outside of quotes.
fn split_options(line: &str) -> (&str, &str) {
    let (mut is_quoted, mut former) = (false, ' ');
    for (at, letter) in line.char_indices() {
        if letter.is_whitespace() && !is_quoted {
            return line.split_at(at);
        }
        is_quoted ^= letter == '"' && former != '\\';
        former = letter;
    }
    (line, "")
}

/// Splits bytes into strings, each behind its length.
fn strings_of(mut blob: &[u8]) -> Option<Vec<&[u8]>> {
    let mut strings = Vec::new();
    while !blob.is_empty() {
        let (length, rest) = blob.split_first_chunk()?;
        let (string, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        strings.push(string);
        blob = rest;
    }
    Some(strings)
}

fn check_parts(algorithm: &[u8], parts: &[&[u8]]) -> Result<(), AuthorizedKeyError> {
    let is_point = |point: &[u8], bytes: usize| point.len() == 1 + 2 * bytes && point[0] == 4;
    let is_valid = match algorithm {
        b"ssh-ed25519" => matches!(parts, [key] if key.len() == 32),
        b"sk-ssh-ed25519@openssh.com" => matches!(parts, [key, _application] if key.len() == 32),
        b"ecdsa-sha2-nistp256" => matches!(parts, [b"nistp256", point] if is_point(point, 32)),
        b"ecdsa-sha2-nistp384" => matches!(parts, [b"nistp384", point] if is_point(point, 48)),
        b"sk-ecdsa-sha2-nistp256@openssh.com" => {
            matches!(parts, [b"nistp256", point, _application] if is_point(point, 32))
        }
        b"ssh-rsa" => match parts.iter().map(|number| bits_of(number)).collect::<Vec<_>>()[..] {
            [Some(_), Some(SSH_RSA_BITS_MIN..=SSH_RSA_BITS_MAX)] => true,
            [Some(_), Some(bits)] => return Err(AuthorizedKeyError::RsaSize(bits)),
            _ => false,
        },
        _ => return Err(AuthorizedKeyError::Unsupported),
    };
    is_valid.then_some(()).ok_or(AuthorizedKeyError::Damaged)
}

/// Counts the bits of a positive number. Only its shortest encoding is valid, so that a key has one spelling.
fn bits_of(number: &[u8]) -> Option<usize> {
    match number {
        [0, 0x80..=0xff, ..] => Some(8 * (number.len() - 1)),
        [first @ 1..=0x7f, ..] => Some(8 * number.len() - first.leading_zeros() as usize),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ED25519: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIKxvEa9Wc+sabtpLRzZxpzlPP1W9kDk8+3krgFZVF41G a@b";
    const P256: &str = "\
        ecdsa-sha2-nistp256 AAAAE2VjZHNhLXNoYTItbmlzdHAyNTYAAAAIbmlzdHAyNTYAAABBBIuEJDeVm2sfVAT+NQ/sRGFejtSZUM5D\
        K2Ki3XhDQEdI0Az0R+6j4OPiFBnI7dpJB5eOAS836rAwPl9ci//m8HU= a@b";
    const P384: &str = "\
        ecdsa-sha2-nistp384 AAAAE2VjZHNhLXNoYTItbmlzdHAzODQAAAAIbmlzdHAzODQAAABhBH5fBeHHn89xU/O2DKwdmdApSVeQQPtN\
        dxiUBuBdwRNSfE1Utn1WFo6d9uPdApb/Vf94etS6eFGVP1dnKCxV7Xljg/LTnjxVwvMvM5hyEczKTc5jqje3CBEtSi/wgz9Pyw== a@b";
    const RSA: &str = "\
        ssh-rsa AAAAB3NzaC1yc2EAAAADAQABAAABAQCjO3+44YytscluMEkxzMJzplsaQOha6vfVc4Z0LNQVbf0oseQea75i16xZ1vSNucd6\
        Ih2lai1UEml9iFWb9raVuibQ7lNj4+XvOcosmAJxe08dvnALMw9cy9//nH+OTPkwYcztrOUvZz0bvyNmzzYeBu76S2+zcuGHQzW9Vm8D\
        ryckcWyvIeAsr7tzF8O21DZ0w8k/lDmHjI7g9QWipaefvoyO5T+SSQJ9pL0+++U3qi6r+pUmv7vyN0PjlzpAen5tJOd5m3kz04oig6e4\
        aRyYbcHS0meSlT0TuKSRpxI+lX9XLeVrL8a30lY1aOXK39TAFh4u/tmfUEQfVjmrx0fF a@b";

    fn line_of(strings: &[&[u8]]) -> String {
        let sized = |string: &&[u8]| [&(string.len() as u32).to_be_bytes()[..], string].concat();
        let blob: Vec<u8> = strings.iter().flat_map(sized).collect();
        format!("{} {}", String::from_utf8_lossy(strings[0]), STANDARD.encode(blob))
    }

    fn lines(file: impl AsRef<[u8]>) -> Result<Vec<String>, String> {
        let keys = AuthorizedKey::parse_file(file.as_ref()).map_err(|error| error.to_string())?;
        Ok(keys.iter().map(AuthorizedKey::line).collect())
    }

    #[test]
    fn fingerprints_are_those_of_ssh_keygen() {
        for (line, expected) in [
            (ED25519, "SHA256:/2w4K2EvMgPYLm0c24pdu4c1sOg2PNn+CHY1xyakWIM"),
            (P256, "SHA256:KQR6xcnhOdMSKxCswkYcB9TV7i/inJZ+tZQJaMsO/hg"),
            (P384, "SHA256:U/NXpagVYjUX/zlnPp324rqWWZmltgnXB0rCYyb/3tQ"),
            (RSA, "SHA256:aiRaXKexyWS2x/GZUDvMxK3RQmqND/dilrjl4jf3bc8"),
        ] {
            let key = AuthorizedKey::parse(line).unwrap();
            assert_eq!((key.line().as_str(), key.fingerprint().as_str()), (line, expected));
        }
    }

    #[test]
    fn a_file_is_read_however_it_was_saved() {
        let hardware = line_of(&[b"sk-ssh-ed25519@openssh.com", &[7; 32], b"ssh:"]);
        let text = format!(
            "\u{feff}# team\r\n\r\n{ED25519}\r\n\u{feff}no-pty,command=\"echo \\\" ssh-rsa x\"\t{P256}\r{hardware}"
        );
        let expected = Ok(vec![ED25519.to_owned(), P256.to_owned(), hardware]);
        assert_eq!(lines(&text), expected);
        for unit in [u16::to_le_bytes, u16::to_be_bytes] {
            let wide: Vec<u8> = text.encode_utf16().flat_map(unit).collect();
            assert_eq!(lines(&wide), expected);
            assert_eq!(lines(&wide[2..]), Err(TextError::UnmarkedUtf16.to_string()));
        }
        let latin = [&b"# caf\xe9\n"[..], ED25519.as_bytes(), &b" Jos\xe9"[..]].concat();
        assert_eq!(lines(latin), Ok(vec![format!("{ED25519} Jos\u{fffd}")]));
        let (first, second) = ED25519.split(' ').nth(1).unwrap().split_at(30);
        let block = format!("{BLOCK_BEGIN}\nSubject: x\nComment: \"a\\\n@b\"\n{first}\n{second}\n{BLOCK_END}\n{RSA}");
        assert_eq!(lines(block), Ok(vec![ED25519.to_owned(), RSA.to_owned()]));
        assert_eq!(lines(format!("{ED25519}\x1b[2J")), Ok(vec![format!("{ED25519}[2J")]));
    }

    #[test]
    fn a_file_without_usable_keys_is_refused_and_never_quoted() {
        let private = ["-----BEGIN OPENSSH PRIVATE", "KEY-----\nhunter2"].join(" ");
        for (file, expected) in [
            (format!("{ED25519}\n{private}"), "this is a private key"),
            ("PuTTY-User-Key-File-3: hunter2".into(), "this is a private key"),
            ("-----BEGIN PUBLIC KEY-----".into(), "line 1: this is PEM"),
            (String::new(), "there is no public key"),
            (format!("{ED25519}\nhunter2"), "line 2: there is no public key"),
            (ED25519[..60].into(), "line 1: the key is damaged"),
            (
                ED25519.replacen("ssh-ed25519", "ssh-rsa", 1),
                "line 1: the key is damaged",
            ),
            (format!("{BLOCK_BEGIN}\nAAAA"), "line 1: the key is damaged"),
            (line_of(&[b"ssh-ed25519", &[7; 31]]), "line 1: the key is damaged"),
            (
                line_of(&[b"ssh-rsa", &[3], &[0x7f; 256]]),
                "line 1: the RSA key has 2047",
            ),
            (line_of(&[b"ssh-dss", &[1]]), "line 1: only Ed25519"),
            (format!("cert-authority {ED25519}"), "line 1: SSH certificates"),
            (
                "ssh-ed25519-cert-v01@openssh.com AAAA".into(),
                "line 1: SSH certificates",
            ),
        ] {
            let error = lines(&file).unwrap_err();
            assert!(
                error.starts_with(expected) && !error.contains("hunter2"),
                "{file}: {error}"
            );
        }
    }
}
