//! The replacement of the local CA.
//!
//! The new CA is stored first. Each certificate has the generation of its CA, so any later issuer replaces those that are left.

use std::collections::BTreeSet;

use super::{CertificateIssuer, IssuerStopped, LOCAL_CA, RecordWrite, decode};
use crate::local_ca::LocalCa;

impl CertificateIssuer {
    /// The key of the record of the local CA.
    pub const LOCAL_CA_KEY: &str = LOCAL_CA;

    /// Returns the root certificate in that record, in PEM.
    ///
    /// # Errors
    /// The record cannot be read.
    pub fn root_in(record: &[u8]) -> Result<String, IssuerStopped> {
        decode::<LocalCa>(LOCAL_CA, record).map(|local_ca| local_ca.root)
    }

    /// Sets the roots whose keys a removed node has. While the local CA is among them, the warning asks for a rotation.
    pub fn set_exposed_roots(&self, roots: BTreeSet<String>) {
        self.state.lock().exposed_roots = roots;
    }

    /// Replaces the local CA and all its certificates, and returns the new root in PEM. Not cancel-safe.
    ///
    /// # Errors
    /// A record cannot be written.
    pub async fn rotate_local_ca(&self) -> Result<String, IssuerStopped> {
        let root = {
            let _writing = self.writing.lock().await;
            self.create_local_ca(self.cluster.now_ms()).await?.root
        };
        while self.settle_some().await? {}
        Ok(root)
    }

    /// Stores the first local CA, or the successor of the present one. The caller holds `writing`.
    pub(super) async fn create_local_ca(&self, now_ms: u64) -> Result<LocalCa, IssuerStopped> {
        let mut created = LocalCa::create(now_ms).map_err(|error| IssuerStopped {
            reason: format!("cannot create the local CA: {error}"),
        })?;
        let former = self.state.lock().local_ca.as_ref().map(|former| former.generation);
        created.generation = former.map_or(0, |former| former.wrapping_add(1));
        self.write(vec![RecordWrite::of(LOCAL_CA, Some(&created))]).await?;
        self.state.lock().local_ca = Some(created.clone());
        Ok(created)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use async_trait::async_trait;
    use parking_lot::Mutex;
    use revoada_net::proxy_settings::ProxySettings;

    use super::*;
    use crate::{CertificateDemand, CertificateWish, IssuerCluster};

    #[derive(Default)]
    struct StoredRecords(Mutex<BTreeMap<String, Vec<u8>>>);

    #[async_trait]
    impl IssuerCluster for StoredRecords {
        fn now_ms(&self) -> u64 {
            1_800_000_000_000
        }

        fn proxies(&self) -> ProxySettings {
            ProxySettings::default()
        }

        async fn write(&self, writes: Vec<RecordWrite>) -> Result<(), IssuerStopped> {
            let written = writes.into_iter().map(|write| (write.key, write.value.unwrap()));
            self.0.lock().extend(written);
            Ok(())
        }

        async fn served(&self, _version: u64) -> bool {
            true
        }
    }

    async fn settled(cluster: &Arc<StoredRecords>) -> CertificateIssuer {
        let wish = CertificateWish {
            namespace: "shop".to_owned(),
            secret: None,
        };
        let demand = CertificateDemand {
            hosts: (0..20)
                .map(|number| (format!("h{number}.test"), wish.clone()))
                .collect(),
            ..CertificateDemand::default()
        };
        let records = cluster.0.lock().clone();
        let stored = records.iter().map(|(key, value)| (key.as_str(), value.as_slice()));
        let issuer = CertificateIssuer::open(cluster.clone(), stored, demand).unwrap();
        while issuer.settle_some().await.unwrap() {}
        issuer
    }

    fn chains(issuer: &CertificateIssuer) -> BTreeSet<String> {
        let published = issuer.published.borrow().clone();
        published.certificates().map(|(_, one)| one.chain.clone()).collect()
    }

    #[tokio::test]
    async fn a_rotation_replaces_every_certificate_and_ends_the_warning() {
        let cluster = Arc::new(StoredRecords::default());
        let issuer = settled(&cluster).await;
        let (root, before) = (issuer.status().local_ca.unwrap(), chains(&issuer));
        issuer.set_exposed_roots([root.clone()].into());
        issuer.settle_some().await.unwrap();
        let warning = issuer.published.borrow().warning.clone().unwrap();
        assert!(warning.contains("revoada ingress ca --rotate"), "{warning}");

        assert_ne!(issuer.rotate_local_ca().await.unwrap(), root);
        let after = chains(&issuer);
        assert!(after.len() == 20 && after.is_disjoint(&before));
        assert_eq!(issuer.published.borrow().warning, None);
        assert_eq!(chains(&settled(&cluster).await), after);
    }

    #[tokio::test]
    async fn the_next_leader_finishes_a_rotation() {
        let cluster = Arc::new(StoredRecords::default());
        let issuer = settled(&cluster).await;
        issuer.create_local_ca(cluster.now_ms()).await.unwrap();
        let after = chains(&settled(&cluster).await);
        assert!(after.len() == 20 && after.is_disjoint(&chains(&issuer)));
    }
}
