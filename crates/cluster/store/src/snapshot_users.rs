//! The users, roles, bindings and tokens in a snapshot.
//!
//! They are in the cluster's own keyspace whatever the backend is, so they are a section behind what the backend writes: in
//! CBOR, a list of addresses with their stored documents. No backend reads that section, so a restore keeps the present
//! users unless a second write replaces them. Rejected: one more [`SnapshotContent`](revoada_core::snapshot::SnapshotContent),
//! which older versions would refuse.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use revoada_core::access::AccessKind;
use revoada_core::resource::ResourceRef;
use revoada_core::snapshot::{SnapshotAppender, SnapshotItem, SnapshotReader, section};

use crate::backend::{SnapshotResult, StoreBackend};
use crate::error::StoreError;

/// The users, roles, bindings and tokens of a snapshot. The operator's token is not among them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotUsers(pub(crate) BTreeMap<ResourceRef, Bytes>);

impl SnapshotUsers {
    /// Reads a whole snapshot, and returns its users; none if its cluster had none.
    ///
    /// # Errors
    /// `Invalid`.
    pub fn read(source: &mut (dyn io::Read + Send)) -> Result<Option<Self>, StoreError> {
        let unread = |error| StoreError::invalid_because("the snapshot cannot be read, and nothing was changed", error);
        let mut reader = SnapshotReader::open(source).map_err(unread)?;
        let mut found = None;
        while let Some(item) = reader.next_item().map_err(unread)? {
            if let SnapshotItem::Section { name, content } = item
                && name == section::USERS
            {
                found = Some(content);
            }
        }
        reader.finish().map_err(unread)?;
        found.map(|content| Self::decode(&content)).transpose()
    }

    /// Decodes the section. The documents are validated only by a restore of them: a newer version may have written some
    /// that this one refuses, and the rest of the file is still of use.
    pub(crate) fn decode(section: &[u8]) -> Result<Self, StoreError> {
        let objects: Vec<(ResourceRef, Bytes)> = cbor4ii::serde::from_slice(section)
            .map_err(|error| StoreError::invalid_because("the snapshot's users cannot be read", error))?;
        Ok(Self(objects.into_iter().collect()))
    }

    /// Counts the users.
    pub fn count(&self) -> usize {
        let is_user = |reference: &&ResourceRef| AccessKind::of(reference) == Some(AccessKind::User);
        self.0.keys().filter(is_user).count()
    }

    /// Writes a snapshot of `backend` with these users.
    ///
    /// # Errors
    /// As [`StoreBackend::snapshot`].
    pub async fn write_with(
        &self,
        backend: &dyn StoreBackend,
        sink: &mut (dyn io::Write + Send),
    ) -> Result<SnapshotResult, StoreError> {
        const UNWRITTEN: &str = "the snapshot could not be written";
        let content = cbor4ii::serde::to_vec(Vec::new(), &Vec::from_iter(&self.0))
            .map_err(|error| StoreError::unavailable_because(UNWRITTEN, error))?;
        let mut appender = Box::new(SnapshotAppender::new(sink));
        let written = backend.snapshot(&mut *appender).await?;
        let finished = appender.finish(section::USERS, &content);
        finished.map_err(|error| StoreError::unavailable_because(UNWRITTEN, error))?;
        Ok(written)
    }
}
