//! The sites from which a release is downloaded.

use std::fmt;
use std::str::FromStr;

use hyper::Uri;

use crate::upstream::ReleasePart;

/// A site with upstream's layout, as an `https` URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DownloadSite(String);

/// The string is not the URL of a site.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("write a URL such as https://mirror.example.com/github, with https and without a login or a query")]
pub struct InvalidSite;

impl FromStr for DownloadSite {
    type Err = InvalidSite;

    fn from_str(text: &str) -> Result<Self, InvalidSite> {
        let url = secure_url(text).filter(|_| !text.contains(['?', '#']));
        url.map(|_| Self(text.trim_end_matches('/').to_owned()))
            .ok_or(InvalidSite)
    }
}

impl fmt::Display for DownloadSite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// Parses an `https` URL. A checksum that came over plain HTTP would prove nothing.
fn secure_url(text: &str) -> Option<Uri> {
    let url: Uri = text.parse().ok()?;
    let authority = url.authority()?;
    let is_plain = authority.as_str() == authority.host() || authority.port_u16().is_some();
    (url.scheme_str() == Some("https") && is_plain && !authority.as_str().contains('@')).then_some(url)
}

/// The sites of all parts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DownloadSites {
    /// The site of Kubernetes.
    pub kubernetes: DownloadSite,
    /// The site of all other parts.
    pub github: DownloadSite,
}

impl DownloadSites {
    /// The site on which Kubernetes is published.
    pub const KUBERNETES: &str = "https://dl.k8s.io";
    /// The site on which the other parts are published.
    pub const GITHUB: &str = "https://github.com";

    pub(crate) const fn of(&self, part: ReleasePart) -> &DownloadSite {
        match part {
            ReleasePart::Kubernetes => &self.kubernetes,
            _ => &self.github,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_site_is_an_https_url_without_a_login() {
        let site = "https://mirror.test:8443/a/".parse::<DownloadSite>().unwrap();
        assert_eq!(site.to_string(), "https://mirror.test:8443/a");
        for text in [
            "http://mirror.test",
            "mirror.test",
            "https://a:b@mirror.test:1",
            "https://mirror.test:99999",
            "https://mirror.test/?a",
            "",
        ] {
            assert_eq!(text.parse::<DownloadSite>(), Err(InvalidSite), "{text}");
        }
    }
}
