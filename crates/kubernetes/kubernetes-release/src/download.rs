//! Downloads the files of a release over HTTPS, and compares each with its published checksum.
//!
//! A file gets its name only after that comparison, so a folder never has a partial or a wrong one.

use std::io::{self, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::header::{CONTENT_RANGE, HOST, LOCATION, RANGE, USER_AGENT};
use hyper::{Request, Response, StatusCode, Uri};
use revoada_net::http_body::read_within;
use revoada_net::http_client::{self, HttpCause, SentBody};
use revoada_net::outbound_url::{self, absolute_url, leads_to_loopback};
use revoada_net::tls::{ClientTls, ServerTrust, TlsError, TlsRules};
use revoada_net::{dial, handshake};
use revoada_system::durable_file::{self, DurableFile, FileReaders};
use rustls::pki_types::ServerName;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::architecture::ReleaseArchitecture;
use crate::checksums::{CHECKSUM_BYTES_MAX, FileDigests, published_digest};
use crate::contents::FILE_BYTES_MAX;
use crate::site::{DownloadSites, secure_url};
use crate::upstream::{PartVersions, ReleasePart};

/// The longest time without a byte from a server.
const SILENCE_MAX: Duration = Duration::from_secs(30);
const REDIRECTS_MAX: usize = 10;
/// The most connections for one file. Each continues where the last one broke off.
const ATTEMPTS_MAX: usize = 4;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const HTTPS_PORT: u16 = 443;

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
                "check the network; --kubernetes-site and --github-site select mirrors, and --from works offline"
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
    tls: TlsConnector,
}

impl ReleaseDownloader {
    /// Reads the CAs that the sites' certificates must have.
    pub fn open(sites: DownloadSites, trust: ServerTrust) -> Result<Self, DownloadError> {
        let tls = ClientTls {
            shown: None,
            trust,
            rules: TlsRules::default(),
        };
        let tls = tls.config(&[b"http/1.1"]).map_err(DownloadError::Authorities)?.into();
        Ok(Self { sites, tls })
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
            let body = self.get(&url, 0).await?.into_body();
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
        let range = response.headers().get(CONTENT_RANGE);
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
        let mut body = response.into_body();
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
    async fn get(&self, first: &str, from_bytes: u64) -> Result<Response<Incoming>, DownloadError> {
        let failed = |source| unreachable(first, source);
        // Only a site on this machine may lead to a service on this machine.
        let (mut next, mut allows_loopback) = (first.to_owned(), true);
        for _ in 0..=REDIRECTS_MAX {
            let insecure = || failed("the server redirects to a URL that is not https".into());
            let url = secure_url(&next).ok_or_else(insecure)?;
            let sent = timeout(SILENCE_MAX, self.send(&url, from_bytes, &mut allows_loopback)).await;
            let response = sent.unwrap_or_else(|_| Err(silent())).map_err(failed)?;
            let status = response.status();
            match response.headers().get(LOCATION).filter(|_| status.is_redirection()) {
                Some(location) => {
                    let location = String::from_utf8_lossy(location.as_bytes());
                    next = absolute_url(true, authority(&url), url.path(), &location);
                }
                None if status.is_success() => return Ok(response),
                None => {
                    let url = first.to_owned();
                    return Err(DownloadError::Status { url, status });
                }
            }
        }
        Err(failed("the server redirects too often".into()))
    }

    async fn send(
        &self,
        url: &Uri,
        from_bytes: u64,
        allows_loopback: &mut bool,
    ) -> Result<Response<Incoming>, HttpCause> {
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
        let addresses = outbound_url::resolve(host, url.port_u16().unwrap_or(HTTPS_PORT), *allows_loopback).await?;
        *allows_loopback = addresses.iter().any(|address| leads_to_loopback(address.ip()));
        let name = ServerName::try_from(host.to_owned())?;
        let stream = handshake::connect(&self.tls, name, dial::connect(addresses).await?).await?;
        let mut request = Request::get(url.path_and_query().map_or("/", |target| target.as_str()))
            .header(HOST, authority(url))
            .header(USER_AGENT, "revoada");
        if from_bytes > 0 {
            request = request.header(RANGE, format!("bytes={from_bytes}-"));
        }
        let mut connection = http_client::open(stream, std::future::pending()).await?;
        Ok(connection.send_request(request.body(SentBody::empty())?).await?)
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

fn authority(url: &Uri) -> &str {
    url.authority().map_or("", |authority| authority.as_str())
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
