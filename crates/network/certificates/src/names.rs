//! Host names: which are private, and which a certificate covers.

/// The domains that no public CA certifies. Their names get certificates from the local CA.
pub const PRIVATE_DOMAINS: [&str; 4] = ["test", "internal", "localhost", "home.arpa"];

/// Returns true if a lower-case host name is in one of the [`PRIVATE_DOMAINS`].
pub fn is_private(host: &str) -> bool {
    let is_in = |domain: &&str| {
        host.strip_suffix(domain)
            .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    PRIVATE_DOMAINS.iter().any(is_in)
}

pub(crate) fn is_wildcard(host: &str) -> bool {
    host.starts_with("*.")
}

/// Returns a host name without its wildcard. A CA validates both with the same DNS record.
pub(crate) fn without_wildcard(host: &str) -> &str {
    host.strip_prefix("*.").unwrap_or(host)
}

/// Returns true if a certificate for `name` is valid for `host`. A wildcard stands for exactly one label.
pub(crate) fn covers(name: &str, host: &str) -> bool {
    let parent = host.split_once('.').map(|(_, parent)| parent);
    name == host || is_wildcard(name) && parent == Some(without_wildcard(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_labels_make_a_name_private() {
        for host in [
            "localhost",
            "web.shop.localhost",
            "*.lab.internal",
            "nas.home.arpa",
            "a.test",
        ] {
            assert!(is_private(host), "{host}");
        }
        for host in ["contest", "test.example.org", "myhome.arpa", "a.localhost.example.org"] {
            assert!(!is_private(host), "{host}");
        }
    }

    #[test]
    fn a_wildcard_covers_one_label() {
        let covered = ["a.example.org", "*.example.org", "example.org", "a.b.example.org"];
        assert_eq!(
            covered.map(|host| covers("*.example.org", host)),
            [true, true, false, false]
        );
        assert!(!covers("a.example.org", "*.example.org"));
    }
}
