//! Reads `WWW-Authenticate` (RFC 9110, section 11.6.1), by which upstream says how to log in.
//!
//! The mirror asks for the scope that it needs. Rejected: the scope of the challenge, which some registries leave out or fill
//! with a placeholder.

use hyper::HeaderMap;
use hyper::header::WWW_AUTHENTICATE;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// The characters that are escaped in a query.
const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_');

/// The way in which a registry takes credentials.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum UpstreamChallenge {
    /// With each request.
    Basic,
    /// At this URL, which returns a token.
    Bearer(String),
}

impl UpstreamChallenge {
    /// Returns the challenge for pulls from the repository `path`; Bearer if there are both, since only that may be anonymous.
    pub fn parse(headers: &HeaderMap, path: &str) -> Option<Self> {
        let values = headers.get_all(WWW_AUTHENTICATE).iter();
        let (mut scheme, mut has_basic, mut realm, mut service) = (String::new(), false, None, None);
        for item in values.filter_map(|value| value.to_str().ok()).flat_map(items) {
            let (names, value) = item.split_once('=').unwrap_or((&item, ""));
            let names = names.to_ascii_lowercase();
            let mut names = names.split_whitespace();
            let parameter = if item.contains('=') { names.next_back() } else { None };
            if let Some(name) = names.next() {
                name.clone_into(&mut scheme);
            }
            match (scheme.as_str(), parameter) {
                ("basic", _) => has_basic = true,
                ("bearer", Some("realm")) => realm = Some(value.trim().to_owned()),
                ("bearer", Some("service")) => service = Some(value.trim().to_owned()),
                _ => {}
            }
        }
        let Some(realm) = realm else {
            return has_basic.then_some(Self::Basic);
        };
        let mark = if realm.contains('?') { '&' } else { '?' };
        let scope = format!("repository:{path}:pull");
        let scope = utf8_percent_encode(&scope, IN_QUERY);
        let service = service.map(|service| format!("&service={}", utf8_percent_encode(&service, IN_QUERY)));
        let service = service.unwrap_or_default();
        Some(Self::Bearer(format!("{realm}{mark}scope={scope}{service}")))
    }
}

/// Splits a header at the commas outside of quotes, and removes the quotes.
fn items(header: &str) -> Vec<String> {
    let (mut items, mut item, mut is_quoted) = (Vec::new(), String::new(), false);
    let mut characters = header.chars();
    while let Some(character) = characters.next() {
        match character {
            '"' => is_quoted = !is_quoted,
            '\\' if is_quoted => item.extend(characters.next()),
            ',' if !is_quoted => items.push(std::mem::take(&mut item)),
            _ => item.push(character),
        }
    }
    items.push(item);
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(values: &[&str]) -> Option<UpstreamChallenge> {
        let headers = values.iter().map(|value| (WWW_AUTHENTICATE, value.parse().unwrap()));
        UpstreamChallenge::parse(&headers.collect(), "a/b")
    }

    #[test]
    fn a_challenge_names_the_url_of_a_token_for_one_repository() {
        let bearer = |url: &str| {
            Some(UpstreamChallenge::Bearer(
                url.replace("SCOPE", "scope=repository%3Aa%2Fb%3Apull"),
            ))
        };
        let usual = r#"Bearer realm="https://auth.test/token",service="hub.test",scope="repository:x:pull,push""#;
        assert_eq!(
            parse(&[usual]),
            bearer("https://auth.test/token?SCOPE&service=hub.test")
        );
        let odd = r#"Basic realm="a, b", bearer Service = "x \"&y", REALM="https://auth.test/?k=v""#;
        assert_eq!(
            parse(&[odd]),
            bearer("https://auth.test/?k=v&SCOPE&service=x%20%22%26y")
        );
        let two = ["Bearer realm=https://auth.test/t", "Basic realm=other"];
        assert_eq!(parse(&two), bearer("https://auth.test/t?SCOPE"));
        assert_eq!(parse(&["Negotiate", "Basic"]), Some(UpstreamChallenge::Basic));
        assert_eq!(parse(&["Bearer", "Digest realm=\"", "=,="]), None);
    }
}
