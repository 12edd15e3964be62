//! Downloads the files of a release over HTTPS, and compares each with its published checksum.
//!
//! A file gets its name only after that comparison, so a folder never has a partial or a wrong one.

use std::io::{self, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use http_body_util::BodyExt as _;
use hyper::StatusCode;
use hyper::body::Body as _;
use hyper::header::{CONTENT_RANGE, HeaderValue, RANGE};
use revoada_net::http_body::read_within;
use revoada_net::http_client::HttpCause;
use revoada_net::outbound_url::WebUrl;
use revoada_net::tls::TlsError;
use revoada_net::web_client::{RedirectRules, WebAnswer, WebClient, WebError, WebRequest};
use revoada_system::durable_file::{self, DurableFile, FileReaders};
use tokio::time::timeout;

use crate::architecture::ReleaseArchitecture;
use crate::checksums::{CHECKSUM_BYTES_MAX, FileDigests, published_digest};
use crate::contents::FILE_BYTES_MAX;
use crate::site::DownloadSites;
use crate::upstream::{PartVersions, ReleasePart};

/// The longest time without a byte from a server.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// A checksum that came over plain HTTP would prove nothing.
const REDIRECTS: RedirectRules = RedirectRules {
    most: 10,
    may_leave_tls: false,
};
/// The most connections for one file. Each continues where the last one broke off.
const ATTEMPTS_MAX: usize = 4;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The state of the download of one file.
#[derive(Debug, Clone, Copy)]
pub struct DownloadProgress<'a> {
    /// The file.
    pub name: &'a str,
    /// The number of its bytes that have arrived.
    pub received_bytes: u64,
    /// Its size, if the server has sent that.
    pub size_bytes: Option<u64>,
}

/// A download has failed.
#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    /// The machine's CAs cannot be read.
    #[error("cannot read the CAs of this machine")]
    Authorities(#[source] TlsError),
    /// There was no usable answer.
    #[error("cannot download {url}")]
    Unreachable {
        /// The file.
        url: String,
        /// The reason.
        source: HttpCause,
    },
    /// The server refused.
    #[error("cannot download {url}: the server answers {status}")]
    Status {
        /// The file.
        url: String,
        /// The answer.
        status: StatusCode,
    },
    /// The last connection ended early too.
    #[error("the download of {url} broke off after {received_bytes} bytes, in the last of {ATTEMPTS_MAX} attempts")]
    BrokeOff {
        /// The file.
        url: String,
        /// The number of bytes that have arrived.
        received_bytes: u64,
        /// The reason.
        source: HttpCause,
    },
    /// A checksum file does not list its file.
    #[error("{url} has no SHA-256 checksum of {name}")]
    NoChecksum {
        /// The checksum file.
        url: String,
        /// The file.
        name: String,
    },
    /// A file is not the published one.
    #[error("{url} has a wrong checksum: its SHA-256 is {found}, and the site publishes {published}")]
    WrongChecksum {
        /// The file.
        url: String,
        /// Its digest.
        found: String,
        /// The published digest.
        published: String,
    },
    /// A file cannot be stored.
    #[error("cannot write {}", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The file system's error.
        source: io::Error,
    },
}

impl DownloadError {
    /// Returns the next step.
    pub const fn remedy(&self) -> &'static str {
        match self {
            Self::Authorities(_) => "install the package ca-certificates, or set SSL_CERT_FILE",
            Self::Status { status, .. } if status.as_u16() == 404 => "check that the site has this version",
            Self::Unreachable { .. } | Self::Status { .. } => {
                "check the network and HTTPS_PROXY; --kubernetes-site and --github-site select mirrors, and --from works offline"
            }
            Self::BrokeOff { .. } => "run the command again",
            Self::NoChecksum { .. } | Self::WrongChecksum { .. } => {
                "the file was discarded; if this happens again, the site or the way to it cannot be trusted"
            }
            Self::Write { .. } => "free some space there; TMPDIR selects another folder for temporary files",
        }
    }

    fn may_pass(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::BrokeOff { .. } => true,
            Self::Status { status, .. } => status.is_server_error(),
            _ => false,
        }
    }
}

/// Downloads from a pair of sites.
pub struct ReleaseDownloader {
    sites: DownloadSites,
    client: WebClient,
}

impl ReleaseDownloader {
    /// Makes it. It sends nothing.
    pub const fn new(sites: DownloadSites, client: WebClient) -> Self {
        Self { sites, client }
    }

    /// Downloads these parts and their checksum files into a folder. A file that is there with the right checksum stays.
    /// It writes on the caller's thread.
    pub async fn download(
        &self,
        versions: &PartVersions,
        architecture: ReleaseArchitecture,
        folder: &Path,
        progress: &mut dyn FnMut(DownloadProgress<'_>),
    ) -> Result<(), DownloadError> {
        // All checksums come first, so that a version that does not exist costs no download.
        let mut files = Vec::new();
        for (part, version) in versions {
            let Some(on_site) = part.folder_on_site(*version, architecture) else {
                continue;
            };
            let base = format!("{}/{on_site}", self.sites.of(*part));
            for name in part.file_names(&version.to_string(), architecture) {
                files.extend(self.published(*part, &base, name).await?);
            }
        }
        for file in files {
            let path = folder.join(&file.name);
            if !FileDigests::of(&path).is_ok_and(|there| there.sha256 == file.sha256) {
                self.save(&file, &path, progress).await?;
            }
            let path = folder.join(&file.checksum_name);
            durable_file::write(&path, file.checksums.as_bytes(), FileReaders::Everyone).map_err(unwritten(&path))?;
        }
        Ok(())
    }

    /// Downloads the checksum of a file in the folder `base` of a site.
    async fn published(
        &self,
        part: ReleasePart,
        base: &str,
        name: String,
    ) -> Result<Option<PublishedFile>, DownloadError> {
        let Some(checksum_name) = part.checksum_name(&name) else {
            return Ok(None);
        };
        let url = format!("{base}/{checksum_name}");
        let bytes = with_retries(async || {
            let body = self.get(&url, 0).await?.body;
            let read = read_within(body, CHECKSUM_BYTES_MAX, SILENCE_MAX).await;
            read.map_err(|error| unreachable(&url, error.into()))
        })
        .await?;
        let checksums = String::from_utf8_lossy(&bytes).into_owned();
        let Some(sha256) = published_digest(&checksums, &name) else {
            return Err(DownloadError::NoChecksum { url, name });
        };
        Ok(Some(PublishedFile {
            url: format!("{base}/{name}"),
            name,
            sha256,
            checksum_name,
            checksums,
        }))
    }

    async fn save(
        &self,
        file: &PublishedFile,
        path: &Path,
        progress: &mut dyn FnMut(DownloadProgress<'_>),
    ) -> Result<(), DownloadError> {
        let partial = DurableFile::create(path, FileReaders::Everyone).map_err(unwritten(path))?;
        with_retries(async || self.receive(file, &partial, path, progress).await).await?;
        let found = FileDigests::of(partial.temporary_path())
            .map_err(unwritten(path))?
            .sha256;
        if found != file.sha256 {
            return Err(DownloadError::WrongChecksum {
                url: file.url.clone(),
                found,
                published: file.sha256.clone(),
            });
        }
        // No sync is needed: the file is verified again where it is used.
        partial.commit_without_sync().map_err(unwritten(path))
    }

    /// Appends the rest of a file to the bytes that have arrived.
    async fn receive(
        &self,
        file: &PublishedFile,
        partial: &DurableFile,
        path: &Path,
        progress: &mut dyn FnMut(DownloadProgress<'_>),
    ) -> Result<(), DownloadError> {
        let mut output = partial.file();
        let mut received_bytes = output.stream_position().map_err(unwritten(path))?;
        let response = self.get(&file.url, received_bytes).await?;
        let range = response.headers.get(CONTENT_RANGE);
        if !range.is_some_and(|range| {
            range
                .as_bytes()
                .starts_with(format!("bytes {received_bytes}-").as_bytes())
        }) {
            output
                .set_len(0)
                .and_then(|()| output.rewind())
                .map_err(unwritten(path))?;
            received_bytes = 0;
        }
        let mut body = response.body;
        let size_bytes = body.size_hint().exact().map(|rest| rest.saturating_add(received_bytes));
        loop {
            progress(DownloadProgress {
                name: &file.name,
                received_bytes,
                size_bytes,
            });
            if size_bytes.unwrap_or(received_bytes) > FILE_BYTES_MAX {
                return Err(unwritten(path)(io::ErrorKind::FileTooLarge.into()));
            }
            let source = match timeout(SILENCE_MAX, body.frame()).await {
                Ok(None) => return Ok(()),
                Ok(Some(Ok(frame))) => {
                    let bytes = frame.into_data().unwrap_or_default();
                    output.write_all(&bytes).map_err(unwritten(path))?;
                    received_bytes += bytes.len() as u64;
                    continue;
                }
                Ok(Some(Err(error))) => error.into(),
                Err(_) => silent(),
            };
            return Err(DownloadError::BrokeOff {
                url: file.url.clone(),
                received_bytes,
                source,
            });
        }
    }

    /// Requests a file from this byte on, and follows redirects.
    async fn get(&self, url: &str, from_bytes: u64) -> Result<WebAnswer, DownloadError> {
        let first = WebUrl::parse(url).map_err(|error| unreachable(url, error.into()))?;
        let mut request = WebRequest::get(first, SILENCE_MAX);
        // The user has chosen the site, which may be on this machine.
        request.allows_loopback = true;
        if from_bytes > 0 {
            let range = HeaderValue::try_from(format!("bytes={from_bytes}-"));
            let range = range.map_err(|error| unreachable(url, error.into()))?;
            request.headers.insert(RANGE, range);
        }
        match self.client.follow(request, REDIRECTS).await {
            Ok(answer) if answer.status.is_success() => Ok(answer),
            Ok(answer) => Err(DownloadError::Status {
                url: url.to_owned(),
                status: answer.status,
            }),
            Err(WebError::Authorities(error)) => Err(DownloadError::Authorities(error)),
            Err(error) => Err(unreachable(url, error.into())),
        }
    }
}

/// A file on a site.
struct PublishedFile {
    name: String,
    url: String,
    sha256: String,
    /// The name and the text of its checksum file.
    checksum_name: String,
    checksums: String,
}

async fn with_retries<T>(mut attempt: impl AsyncFnMut() -> Result<T, DownloadError>) -> Result<T, DownloadError> {
    for _ in 1..ATTEMPTS_MAX {
        match attempt().await {
            Err(error) if error.may_pass() => tokio::time::sleep(RETRY_PAUSE).await,
            ended => return ended,
        }
    }
    attempt().await
}

fn silent() -> HttpCause {
    format!("the server sent nothing for {SILENCE_MAX:?}").into()
}

fn unreachable(url: &str, source: HttpCause) -> DownloadError {
    let url = url.to_owned();
    DownloadError::Unreachable { url, source }
}

fn unwritten(path: &Path) -> impl FnOnce(io::Error) -> DownloadError {
    |source| DownloadError::Write {
        path: path.to_owned(),
        source,
    }
}
