//! The certificates and challenges that every ingress serves, and their changes on the way to a node.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::KeyedCertificate;

/// One version of what every ingress serves.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PublishedCertificates {
    /// It rises with each change. Versions of different issuers are not comparable, and 0 is the one before the first.
    pub version: u64,
    hosts: BTreeMap<String, PublishedHost>,
    /// The answers to HTTP-01 challenges, by token.
    pub challenges: BTreeMap<String, String>,
    /// The warning for `health`.
    pub warning: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct PublishedHost {
    certificate: Arc<KeyedCertificate>,
    /// The version that has brought it.
    since: u64,
}

/// A version, for a node that has an earlier one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateUpdate {
    version: u64,
    /// All hosts; those whose certificate the node has are without it.
    hosts: BTreeMap<String, Option<Arc<KeyedCertificate>>>,
    challenges: BTreeMap<String, String>,
    warning: Option<String>,
}

impl PublishedCertificates {
    /// Returns each host name with its certificate.
    pub fn certificates(&self) -> impl Iterator<Item = (&str, &KeyedCertificate)> {
        self.hosts
            .iter()
            .map(|(host, published)| (host.as_str(), &*published.certificate))
    }

    /// Returns true if an ingress serves the same with both versions.
    pub fn serves_like(&self, other: &Self) -> bool {
        self.challenges == other.challenges && self.certificates().eq(other.certificates())
    }

    /// Returns the next version; none if it would have the same content.
    pub(crate) fn next<'a>(
        &self,
        certificates: impl Iterator<Item = (&'a String, &'a KeyedCertificate)>,
        challenges: BTreeMap<String, String>,
        warning: Option<String>,
    ) -> Option<Self> {
        let version = self.version + 1;
        let hosts = certificates.map(|(host, certificate)| {
            let same = self
                .hosts
                .get(host)
                .filter(|before| *before.certificate == *certificate);
            let changed = || PublishedHost {
                certificate: Arc::new(certificate.clone()),
                since: version,
            };
            (host.clone(), same.cloned().unwrap_or_else(changed))
        });
        let next = Self {
            version,
            hosts: hosts.collect(),
            challenges,
            warning,
        };
        (self.version == 0 || !self.serves_like(&next) || self.warning != next.warning).then_some(next)
    }

    /// Returns this version for a node that has the version `known` of the same issuer.
    pub fn update_since(&self, known: u64) -> CertificateUpdate {
        let changed = |published: &PublishedHost| (published.since > known).then(|| published.certificate.clone());
        CertificateUpdate {
            version: self.version,
            hosts: self
                .hosts
                .iter()
                .map(|(host, published)| (host.clone(), changed(published)))
                .collect(),
            challenges: self.challenges.clone(),
            warning: self.warning.clone(),
        }
    }

    /// Returns the version that an update makes of this one; none if the update builds on another.
    pub fn updated(&self, update: CertificateUpdate) -> Option<Self> {
        let CertificateUpdate {
            version,
            hosts,
            challenges,
            warning,
        } = update;
        let hosts = hosts.into_iter().map(|(host, changed)| {
            let changed = changed.map(|certificate| PublishedHost {
                certificate,
                since: version,
            });
            let published = changed.or_else(|| self.hosts.get(&host).cloned())?;
            Some((host, published))
        });
        let hosts = hosts.collect::<Option<_>>()?;
        Some(Self {
            version,
            hosts,
            challenges,
            warning,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::tests::certificate;

    #[test]
    fn an_update_carries_only_the_changed_certificates() {
        let next = |before: &PublishedCertificates, hosts: &[(&str, u64)]| {
            let hosts = hosts
                .iter()
                .map(|&(host, days)| (host.to_owned(), certificate(host, 0..days)));
            before.next(hosts.collect::<BTreeMap<_, _>>().iter(), BTreeMap::new(), None)
        };
        let empty = PublishedCertificates::default();
        let first = next(&empty, &[("a", 1), ("b", 1), ("c", 1)]).unwrap();
        let second = next(&first, &[("a", 1), ("b", 2)]).unwrap();
        assert_eq!(next(&second, &[("a", 1), ("b", 2)]), None);

        let update = second.update_since(first.version);
        assert_eq!(
            update.hosts.values().map(Option::is_some).collect::<Vec<_>>(),
            [false, true]
        );
        assert_eq!(empty.updated(update.clone()), None);
        assert_eq!(first.updated(update).unwrap(), second);
    }
}
