//! The registries that a cluster mirrors.

/// A registry that a cluster mirrors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpstreamRegistry {
    /// Its host and port, as the names of its images have them: `docker.io`, `registry.lan:5000`.
    pub name: String,
    /// It is reached with TLS.
    pub has_tls: bool,
}

impl UpstreamRegistry {
    /// Reads `HOST`, `HOST:PORT`, or one of those after `http://` or `https://`.
    pub fn parse(text: &str) -> Option<Self> {
        let plain = text.strip_prefix("http://");
        let name = plain.or_else(|| text.strip_prefix("https://")).unwrap_or(text);
        let name = name.strip_suffix('/').unwrap_or(name);
        let (host, port) = name.split_once(':').unwrap_or((name, "443"));
        let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        let is_label =
            |label: &str| !label.is_empty() && label.trim_matches('-') == label && label.bytes().all(is_plain);
        let is_port = !port.starts_with(['+', '0']) && port.parse::<u16>().is_ok();
        // Without a dot or a port, the engines read the name as an account at Docker Hub.
        let is_valid = name.contains(['.', ':']) && host.len() <= 200 && host.split('.').all(is_label) && is_port;
        is_valid.then(|| Self {
            name: name.to_owned(),
            has_tls: plain.is_none(),
        })
    }

    /// Returns the first part of the names of its repositories in the cluster's registry, which cannot have a colon:
    /// `registry.lan_5000`.
    pub fn prefix(&self) -> String {
        self.name.replace(':', "_")
    }

    /// Returns the host and port of its API.
    pub fn authority(&self) -> &str {
        match self.name.as_str() {
            "docker.io" => "registry-1.docker.io",
            name => name,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upstream_is_a_host_with_an_optional_port() {
        let plain = UpstreamRegistry::parse("http://registry.lan:5000/").unwrap();
        assert_eq!((plain.prefix().as_str(), plain.has_tls), ("registry.lan_5000", false));
        let hub = UpstreamRegistry::parse("docker.io").unwrap();
        assert_eq!((hub.authority(), hub.has_tls), ("registry-1.docker.io", true));
        for text in [
            "",
            "library",
            "a..b",
            "a.b/c",
            "A.b",
            "a.b:0",
            "a.b:+1",
            "u@a.b",
            "a.b\"",
            "ftp://a.b",
            "-a.b",
        ] {
            assert_eq!(UpstreamRegistry::parse(text), None, "{text}");
        }
    }
}
