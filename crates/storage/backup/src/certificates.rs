//! The local CA, the ACME account and the certificates of the ingress. They have private keys, so no snapshot holds them.
//!
//! Each write of a restore also takes the issuer's fence, so an issuer that runs reads the records again.

use std::collections::BTreeMap;

use revoada_core::keyspace::space::{CERTIFICATES, CERTIFICATES_WRITER};
use revoada_core::keyspace::{KeyRange, RangeQuery, TxnOp};
use revoada_node::leadership::LeaderTerm;
use revoada_restic::Restic;
use revoada_store::Consistency;

use crate::BackupFailure;
use crate::catalog::{CERTIFICATES_FILE, StoredBackup};
use crate::node::BackupNode;
use crate::records::BackupRecords;

/// The issuer's key of the local CA, and the prefix of its keys of host names.
const LOCAL_CA: &str = "local-ca";
const HOST_PREFIX: &str = "host/";
/// The most records of host names in one commit.
const HOSTS_AT_ONCE: usize = 256;

/// The issuer's records, which are JSON, by its keys.
pub(crate) type CertificateRecords = BTreeMap<String, String>;

fn stored_key(key: &str) -> Vec<u8> {
    [CERTIFICATES, key.as_bytes()].concat()
}

/// Returns the commits that restore records.
///
/// A cluster with the same local CA keeps its newer records, and gets those that it lacks. Any other loses its certificates in the
/// commit that replaces its CA. So a restore that was interrupted can be run again.
fn restoring_commits(saved: &CertificateRecords, present: &CertificateRecords) -> Vec<Vec<TxnOp>> {
    let is_same_ca = saved.get(LOCAL_CA) == present.get(LOCAL_CA);
    let (mut first, mut hosts) = (Vec::new(), Vec::new());
    if !is_same_ca {
        first.push(TxnOp::delete(KeyRange::Prefix(stored_key(HOST_PREFIX).into())));
    }
    for (key, value) in saved {
        if !is_same_ca || !present.contains_key(key) {
            let commit = if key.starts_with(HOST_PREFIX) {
                &mut hosts
            } else {
                &mut first
            };
            commit.push(TxnOp::put(stored_key(key), value.clone()));
        }
    }
    let commits = std::iter::once(first).chain(hosts.chunks(HOSTS_AT_ONCE).map(<[TxnOp]>::to_vec));
    commits.filter(|commit| !commit.is_empty()).collect()
}

impl BackupNode {
    pub async fn certificate_records(&self) -> Result<CertificateRecords, BackupFailure> {
        let view = self.keyspace.view(Consistency::Linearizable).await?;
        let read = view.range(&RangeQuery::of(KeyRange::Prefix(CERTIFICATES.into())));
        let read =
            read.map_err(|error| BackupFailure::unavailable(format!("cannot read the certificates: {error}")))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let entries = read.entries.iter();
        Ok(entries
            .map(|entry| (text(&entry.key[CERTIFICATES.len()..]), text(&entry.version.value[..])))
            .collect())
    }

    /// Restores the records of a backup that has some.
    pub async fn restore_certificates(
        &self,
        term: &LeaderTerm,
        restic: &Restic,
        backup: &StoredBackup,
    ) -> Result<(), BackupFailure> {
        let text = restic
            .dump(&backup.snapshot, &format!("/{CERTIFICATES_FILE}"))?
            .text()
            .await?;
        // The parser's own message could quote a key.
        let saved: CertificateRecords = serde_json::from_str(&text)
            .map_err(|_| BackupFailure::invalid("the backup's certificates cannot be read"))?;
        let writer = BackupRecords::writer(term).await?;
        let present = self.certificate_records().await?;
        for mut commit in restoring_commits(&saved, &present) {
            commit.push(TxnOp::put(CERTIFICATES_WRITER, "restore"));
            writer.commit(commit).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(pairs: &[(&str, &str)]) -> CertificateRecords {
        pairs
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect()
    }

    fn put(key: &str, value: &str) -> TxnOp {
        TxnOp::put(stored_key(key), value.to_owned())
    }

    #[test]
    fn another_ca_goes_with_its_certificates_and_the_same_one_keeps_the_newer_ones() {
        let saved = records(&[("local-ca", "old"), ("account", "a"), ("host/a", "1"), ("host/b", "1")]);
        let of_other = records(&[("local-ca", "new"), ("host/a", "2")]);
        let clear = TxnOp::delete(KeyRange::Prefix(stored_key("host/").into()));
        let expected = [
            vec![clear, put("account", "a"), put("local-ca", "old")],
            vec![put("host/a", "1"), put("host/b", "1")],
        ];
        assert_eq!(restoring_commits(&saved, &of_other), expected);
        let renewed = records(&[("local-ca", "old"), ("account", "b"), ("host/a", "2")]);
        assert_eq!(restoring_commits(&saved, &renewed), [vec![put("host/b", "1")]]);
    }
}
