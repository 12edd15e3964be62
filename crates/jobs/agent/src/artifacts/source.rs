//! The address and the options of an artifact, in the notation of HashiCorp's go-getter: `[GETTER::]URL[//FOLDER][?OPTIONS]`.

use std::fs::File;
use std::io::Read as _;

use base64::Engine as _;
use hyper::Uri;
use md5::Digest as _;
use percent_encoding::percent_decode_str;
use revoada_core::go_syntax::{parse_bool, query_escape};
use revoada_net::outbound_url::{InvalidUrl, WebUrl, escape_typed};
use revoada_scheduler::StringMap;
use ring::digest;

use super::ArtifactError;

/// The endings of the archives that go-getter unpacks, longer ones first; none for those that are refused.
const ARCHIVES: [(&str, Option<ArchiveKind>); 14] = [
    ("tar.gz", Some(ArchiveKind::TarGzip)),
    ("tgz", Some(ArchiveKind::TarGzip)),
    ("tar", Some(ArchiveKind::Tar)),
    ("gz", Some(ArchiveKind::Gzip)),
    ("zip", Some(ArchiveKind::Zip)),
    ("tar.bz2", None),
    ("tar.xz", None),
    ("tar.zst", None),
    ("tbz2", None),
    ("txz", None),
    ("tzst", None),
    ("bz2", None),
    ("xz", None),
    ("zst", None),
];

/// The format of a download that is unpacked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ArchiveKind {
    Tar,
    TarGzip,
    Gzip,
    Zip,
}

/// An address of HTTP or HTTPS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct WebAddress {
    pub url: WebUrl,
    /// The value of `Authorization` for its user and password.
    pub authorization: Option<String>,
}

impl WebAddress {
    pub fn parse(url: &str) -> Result<Self, ArtifactError> {
        let url = escape_typed(url);
        let scheme = url.split_once("://").map(|(scheme, _)| scheme.to_lowercase());
        match scheme.as_deref() {
            Some("http" | "https") => {}
            Some(scheme) => return Err(unsupported(scheme)),
            None => return Err(ArtifactError::refused("the source must be an http or https URL")),
        }
        let invalid = || ArtifactError::refused(InvalidUrl.to_string());
        let uri: Uri = url.parse().map_err(|_| invalid())?;
        let authority = uri.authority().map_or("", |authority| authority.as_str());
        let login = authority.rsplit_once('@').map_or("", |(login, _)| login);
        let pair = percent_decoded(login) + if login.contains(':') { "" } else { ":" };
        Ok(Self {
            url: WebUrl::of(&uri).map_err(|_| invalid())?,
            authorization: (!login.is_empty())
                .then(|| format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(pair))),
        })
    }
}

fn unsupported(scheme: &str) -> ArtifactError {
    ArtifactError::refused(format!(
        "download not supported for scheme {scheme:?}; use http, https, or git over those"
    ))
}

/// The place from which an artifact comes.
#[derive(Debug, Clone)]
pub(super) struct ArtifactSource {
    pub is_git: bool,
    pub address: WebAddress,
    /// The part of the archive or the repository that is wanted; empty for all of it.
    pub folder: String,
    /// The options that are not sent to the server.
    options: StringMap,
}

impl ArtifactSource {
    /// Reads a source and the options of its block.
    pub fn parse(source: &str, block: &StringMap) -> Result<Self, ArtifactError> {
        let forced = source
            .split_once("::")
            .filter(|(getter, _)| getter.chars().all(|c| c.is_ascii_alphanumeric()));
        let (getter, url) = forced.unwrap_or(("", source));
        if !["", "git", "http", "https"].contains(&getter) {
            return Err(unsupported(getter));
        }
        if url.starts_with("git@") {
            return Err(unsupported("ssh"));
        }
        let (url, query) = url.split_once('?').unwrap_or((url, ""));
        let hosted = hosted_repository(url);
        let is_git = getter == "git" || hosted.is_some();
        let url = hosted.as_deref().unwrap_or(url);
        let start = url.find("://").map_or(0, |position| position + 3);
        let (location, folder) = url[start..].split_once("//").unwrap_or((&url[start..], ""));
        let is_ours = |name: &str| {
            ["checksum", "archive", "filename", "sshkey"].contains(&name) || is_git && ["ref", "depth"].contains(&name)
        };
        // The server's part stays as it is, since it may be signed.
        let (ours, theirs): (Vec<&str>, _) = query
            .split_terminator('&')
            .partition(|part| is_ours(&query_pair(part).0));
        let mut options: StringMap = ours.into_iter().map(query_pair).collect();
        let mut sent: Vec<String> = theirs.into_iter().map(str::to_owned).collect();
        for (name, value) in block {
            if is_ours(name) {
                options.insert(name.clone(), value.clone());
            } else {
                sent.push(format!("{}={}", query_escape(name), query_escape(value)));
            }
        }
        let mark = if sent.is_empty() { "" } else { "?" };
        let address = WebAddress::parse(&format!("{}{location}{mark}{}", &url[..start], sent.join("&")))?;
        Ok(Self {
            is_git,
            address,
            folder: folder.to_owned(),
            options,
        })
    }

    pub fn option(&self, name: &str) -> Option<&str> {
        self.options
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    /// Returns the name of the downloaded file.
    pub fn file_name(&self) -> String {
        let last = self.address.url.path().rsplit('/').next().unwrap_or_default();
        self.option("filename")
            .map_or_else(|| percent_decoded(last), str::to_owned)
    }

    /// Returns its format, by the option `archive` or the ending of its path; none if it is not unpacked.
    pub fn archive(&self) -> Result<Option<ArchiveKind>, ArtifactError> {
        let has_ending = |ending: &str| {
            self.address
                .url
                .path()
                .strip_suffix(ending)
                .is_some_and(|stem| stem.ends_with('.'))
        };
        let name = match self.option("archive").map(|name| (name, parse_bool(name))) {
            Some((_, Some(false))) => None,
            Some((name, None)) => Some(name),
            _ => ARCHIVES.iter().map(|known| known.0).find(|ending| has_ending(ending)),
        };
        let Some(name) = name else { return Ok(None) };
        let kind = ARCHIVES.iter().find(|known| known.0 == name).and_then(|known| known.1);
        kind.map(Some).ok_or_else(|| {
            ArtifactError::refused(format!(
                "archives of kind {name:?} are not supported; use tar, tar.gz, tgz, gz or zip, \
                 or set the option archive = false"
            ))
        })
    }
}

/// Expands `github.com/OWNER/NAME[/FOLDER]`.
fn hosted_repository(url: &str) -> Option<String> {
    let mut parts = url.splitn(4, '/');
    let host = parts
        .next()
        .filter(|host| ["github.com", "gitlab.com", "bitbucket.org"].contains(host))?;
    let (owner, name) = (parts.next()?, parts.next()?.trim_end_matches(".git"));
    Some(format!(
        "https://{host}/{owner}/{name}.git//{}",
        parts.next().unwrap_or_default().trim_start_matches('/')
    ))
}

/// The digest that a download must have.
pub(super) struct ArtifactChecksum {
    /// None for MD5.
    algorithm: Option<&'static digest::Algorithm>,
    digits: String,
}

impl ArtifactChecksum {
    /// Reads `TYPE:HEX`, or digits whose number implies the type.
    pub fn parse(text: &str) -> Result<Self, ArtifactError> {
        let (kind, digits) = text.trim().split_once(':').unwrap_or(("", text.trim()));
        let is_hex = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        let algorithm = match (kind, digits.len(), is_hex) {
            ("md5" | "", 32, true) => None,
            ("sha1" | "", 40, true) => Some(&digest::SHA1_FOR_LEGACY_USE_ONLY),
            ("sha256" | "", 64, true) => Some(&digest::SHA256),
            ("sha512" | "", 128, true) => Some(&digest::SHA512),
            _ => {
                let reason =
                    format!("invalid checksum {text:?}: write md5:, sha1:, sha256: or sha512: and all hex digits");
                return Err(ArtifactError::refused(reason));
            }
        };
        Ok(Self {
            algorithm,
            digits: digits.to_lowercase(),
        })
    }

    /// Reads a file from its position to its end, and compares. It blocks.
    pub fn verify(&self, mut file: &File) -> Result<(), ArtifactError> {
        let (mut sha, mut md5) = (self.algorithm.map(digest::Context::new), md5::Md5::new());
        let mut buffer = vec![0; 64 << 10];
        loop {
            match (file.read(&mut buffer)?, &mut sha) {
                (0, _) => break,
                (count, Some(sha)) => sha.update(&buffer[..count]),
                (count, None) => md5.update(&buffer[..count]),
            }
        }
        let actual = sha.map_or_else(|| hex::encode(md5.finalize()), |sha| hex::encode(sha.finish()));
        let mismatch = || {
            ArtifactError::failed(format!(
                "Checksums did not match: expected {}, got {actual}",
                self.digits
            ))
        };
        (actual == self.digits).then_some(()).ok_or_else(mismatch)
    }
}

/// Replaces each `%XX`.
fn percent_decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Returns the name and the value of one part of a query.
fn query_pair(part: &str) -> (String, String) {
    let mut pairs = form_urlencoded::parse(part.as_bytes()).into_owned();
    pairs.next().unwrap_or_default()
}
