//! The HTTP proxies of a process, from `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`.
//!
//! They are read once and passed on as a value, so a test never depends on the environment of its machine.

use std::net::IpAddr;
use std::sync::Arc;

use hyper::Uri;
use hyper::header::HeaderValue;
use hyper_util::client::proxy::matcher::Matcher;
use ipnet::IpNet;

use crate::outbound_url::{WebUrl, leads_to_loopback};

/// The names of each variable. The first one that is not empty counts.
const HTTP_PROXY: [&str; 2] = ["HTTP_PROXY", "http_proxy"];
const HTTPS_PROXY: [&str; 2] = ["HTTPS_PROXY", "https_proxy"];
const NO_PROXY: [&str; 2] = ["NO_PROXY", "no_proxy"];

type OwnRanges = Arc<dyn Fn() -> Vec<IpNet> + Send + Sync>;

/// The proxies, and the hosts that are reached without one. The default has no proxy. It has no `Debug`, because the URL of a
/// proxy may have a password.
#[derive(Clone, Default)]
pub struct ProxySettings {
    http: String,
    https: String,
    exempt: String,
    own_ranges: Option<OwnRanges>,
}

/// The proxy for one URL.
pub struct ProxyServer {
    pub(crate) url: WebUrl,
    /// The value of `Proxy-Authorization`.
    pub(crate) authorization: Option<HeaderValue>,
    /// The value of its variable, for another program. It may have a password.
    pub url_with_login: String,
}

/// A variable names no proxy that can be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{variable} is not the URL of an HTTP proxy: write one such as http://proxy.example.org:3128")]
pub struct InvalidProxy {
    variable: &'static str,
}

impl ProxySettings {
    /// Reads the variables of this process.
    pub fn from_environment() -> Self {
        Self::from_variables(|name| std::env::var(name).ok())
    }

    /// Reads the variables through a function that returns the value of a name.
    pub fn from_variables(value_of: impl Fn(&str) -> Option<String>) -> Self {
        let read = |names: [&str; 2]| {
            let values = names.map(|name| value_of(name).unwrap_or_default().trim().to_owned());
            values.into_iter().find(|value| !value.is_empty()).unwrap_or_default()
        };
        let exempt = read(NO_PROXY);
        // The matcher applies `*` to names only, and not to addresses.
        if exempt.split(',').any(|entry| entry.trim() == "*") {
            return Self::default();
        }
        Self {
            http: read(HTTP_PROXY),
            https: read(HTTPS_PROXY),
            exempt,
            own_ranges: None,
        }
    }

    /// Exempts the addresses that `own_ranges` returns at the time of a request, also under any name.
    #[must_use]
    pub fn bypassed_for(self, own_ranges: impl Fn() -> Vec<IpNet> + Send + Sync + 'static) -> Self {
        Self {
            own_ranges: Some(Arc::new(own_ranges)),
            ..self
        }
    }

    /// Returns the variables for another program, with loopback and the own ranges in `NO_PROXY`; none without a proxy.
    pub fn variables(&self) -> Vec<(&'static str, String)> {
        if !self.has_proxy() {
            return Vec::new();
        }
        let mut exempt = vec![self.exempt.clone(), "localhost,127.0.0.0/8,::1".to_owned()];
        exempt.extend(self.own_ranges().iter().map(ToString::to_string));
        exempt.retain(|entry| !entry.is_empty());
        let exempt = exempt.join(",");
        let values = [
            (HTTP_PROXY, &self.http),
            (HTTPS_PROXY, &self.https),
            (NO_PROXY, &exempt),
        ];
        let set = values.into_iter().filter(|(_, value)| !value.is_empty());
        set.flat_map(|(names, value)| names.map(|name| (name, value.clone())))
            .collect()
    }

    /// Returns a digest that changes with the three variables, and not with the own ranges; none without a proxy.
    pub fn digest(&self) -> Option<String> {
        let text = format!("{}\n{}\n{}", self.http, self.https, self.exempt);
        let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
        self.has_proxy().then(|| hex::encode(digest))
    }

    /// Returns the proxy that the variables choose for a URL, by its scheme and its host.
    pub(crate) fn proxy_for(&self, url: &WebUrl) -> Option<Result<ProxyServer, InvalidProxy>> {
        let ([variable, _], value) = match url.has_tls {
            true => (HTTPS_PROXY, &self.https),
            false => (HTTP_PROXY, &self.http),
        };
        if value.is_empty() {
            return None;
        }
        let origin: Uri = url.origin().parse().ok()?;
        let Ok(matcher) = Matcher::builder().all(value).no(&self.exempt).build_strict() else {
            return Some(Err(InvalidProxy { variable }));
        };
        let proxy = matcher.intercept(&origin)?;
        let server = WebUrl::of(proxy.uri()).map(|url| ProxyServer {
            url,
            authorization: proxy.basic_auth().cloned(),
            url_with_login: value.clone(),
        });
        Some(server.map_err(|_| InvalidProxy { variable }))
    }

    /// Returns true for an address that never goes through a proxy.
    pub(crate) fn is_own(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        leads_to_loopback(address) || self.own_ranges().iter().any(|range| range.contains(&address))
    }

    fn own_ranges(&self) -> Vec<IpNet> {
        self.own_ranges.as_ref().map(|ranges| ranges()).unwrap_or_default()
    }

    fn has_proxy(&self) -> bool {
        !self.http.is_empty() || !self.https.is_empty()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Reads settings from words `NAME=VALUE`.
    pub(crate) fn settings(variables: &str) -> ProxySettings {
        ProxySettings::from_variables(|wanted| {
            let mut pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
            pairs
                .find(|(name, _)| *name == wanted)
                .map(|(_, value)| value.to_owned())
        })
    }

    #[test]
    fn the_variables_choose_a_proxy_by_scheme_and_host() {
        for (variables, url, expected) in [
            ("", "https://a.test", "none"),
            ("HTTPS_PROXY=http://p:1", "https://a.test", "http://p:1"),
            ("HTTPS_PROXY=http://p:1", "http://a.test", "none"),
            ("http_proxy=p:1", "http://a.test", "http://p:1"),
            ("HTTPS_PROXY=p:1 https_proxy=q:2", "https://a.test", "http://p:1"),
            (
                "HTTPS_PROXY= https_proxy=https://u:v@q:2",
                "https://a.test",
                "https://q:2",
            ),
            ("HTTPS_PROXY=p:1 no_proxy=b.test,a.test", "https://x.a.test", "none"),
            ("HTTPS_PROXY=p:1 NO_PROXY=a.test", "https://aa.test", "http://p:1"),
            ("HTTPS_PROXY=p:1 NO_PROXY=192.0.2.0/24", "https://192.0.2.7:444", "none"),
            ("HTTPS_PROXY=p:1 NO_PROXY=*", "https://192.0.2.7", "none"),
            ("HTTPS_PROXY=socks5://p:1", "https://a.test", "invalid HTTPS_PROXY"),
            ("HTTP_PROXY=ftp://p:1", "http://a.test", "invalid HTTP_PROXY"),
        ] {
            let chosen = match settings(variables).proxy_for(&WebUrl::parse(url).unwrap()) {
                None => "none".to_owned(),
                Some(Ok(proxy)) => proxy.url.origin(),
                Some(Err(InvalidProxy { variable })) => format!("invalid {variable}"),
            };
            assert_eq!(chosen, expected, "{url} with {variables}");
        }
    }

    #[test]
    fn another_program_gets_the_variables_with_the_own_ranges() {
        let own = || vec!["10.96.0.0/16".parse::<IpNet>().unwrap()];
        let proxies = settings("https_proxy=p:1 NO_PROXY=a.test").bypassed_for(own);
        let exempt = "a.test,localhost,127.0.0.0/8,::1,10.96.0.0/16";
        let expected = [
            ("HTTPS_PROXY", "p:1"),
            ("https_proxy", "p:1"),
            ("NO_PROXY", exempt),
            ("no_proxy", exempt),
        ];
        assert_eq!(
            proxies.variables(),
            expected.map(|(name, value)| (name, value.to_owned()))
        );
        assert_eq!(proxies.digest(), settings("HTTPS_PROXY=p:1 NO_PROXY=a.test").digest());
        assert_ne!(proxies.digest(), settings("HTTPS_PROXY=p:1").digest());

        let unset = settings("NO_PROXY=a.test").bypassed_for(own);
        assert_eq!((unset.variables(), unset.digest()), (Vec::new(), None));
    }
}
