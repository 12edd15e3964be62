//! Snapshots of resources and of the other keys of a cluster, and their restore.
//!
//! A snapshot is written from one view, page by page, while writers continue. A restore reads and checks the whole file
//! before it changes anything, and is then one operation. Rejected: restoring while reading; a file that is damaged in
//! its last byte would have replaced half of the data.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use revoada_core::error::{ErrorChain, ErrorKind};
use revoada_core::keyspace::{
    EntryNumbers, FIRST_REVISION, KeyEntry, KeyRange, KeyspaceOperation, KeyspaceRestore, KeyspaceView, LeaseId,
    OperationAnswer, RangeQuery, Revision, space,
};
use revoada_core::limits::{RESTORE_ENTRIES_MAX, SNAPSHOT_PART_BYTES};
use revoada_core::resource::{RESOURCE_PREFIX, Resource, key, parse_key, stored};
use revoada_core::snapshot::{
    SnapshotContent, SnapshotEntry, SnapshotError, SnapshotHeader, SnapshotInspection, SnapshotItem, SnapshotReader,
    SnapshotWriter, WriteSnapshotError, section,
};

use super::spaces::{self, SnapshotLease};
use super::{give_way, login_secret};
use crate::backend::RestoreResult;
use crate::error::StoreError;
use crate::keyspace::{Consistency, Keyspace, KeyspaceError, SnapshotExtras, SnapshotSection};
use crate::limits::SCAN_ENTRIES_MAX;
use crate::snapshot_users::SnapshotUsers;

/// Prefix of the keys that Kubernetes writes through the etcd API.
const KUBERNETES_OBJECTS: &[u8] = b"e/registry/";
/// Number of leases that a restore revokes at once.
const REVOCATIONS_IN_FLIGHT: usize = 256;

/// Writes the resources of a view and the extras as a snapshot. With `multiple` the length is padded to a multiple of
/// so many bytes.
///
/// # Errors
/// `Unavailable` when the sink fails; `Invalid` when a section is too large or appears twice.
pub fn write_snapshot<'a>(
    view: &'a KeyspaceView,
    backend: &'a str,
    extras: SnapshotExtras,
    multiple: Option<usize>,
    sink: &'a mut (dyn io::Write + Send),
) -> BoxFuture<'a, Result<SnapshotInspection, StoreError>> {
    // Boxed, so that it is compiled here and not in each crate that awaits it.
    Box::pin(async move {
        let header = SnapshotHeader {
            revision: view.revision(),
            declaration: extras.declaration,
            created_by: format!("revoada {}, {backend}", env!("CARGO_PKG_VERSION")),
        };
        let mut writer = SnapshotWriter::new(sink, header).map_err(unwritten)?;
        if extras.contents.contains(&SnapshotContent::Resources) {
            write_resources(&mut writer, view).await?;
        }
        write_contents(&mut writer, &extras.contents)?;
        for section in &extras.sections {
            // The extras are of another moment: a lease that ended since the view would leave its keys without one, and a
            // restore would keep them for ever.
            let content = match section.name == section::LEASES {
                true => SnapshotExtras::leases_of(view),
                false => section.content.clone(),
            };
            writer.section(&section.name, &content).map_err(unwritten)?;
        }
        let spaces = spaces_of(&extras.contents);
        if !spaces.is_empty() {
            writer
                .section(section::SPACES, &spaces::encode(&spaces)?)
                .map_err(unwritten)?;
            let mut parts = spaces::SnapshotKeyParts::of(view, spaces);
            let mut number = 0;
            while let Some(part) = parts.next_part()? {
                let name = format!("{}{number}", section::KEYS);
                writer.section(&name, &part).map_err(unwritten)?;
                number += 1;
                give_way().await;
            }
        }
        if let Some(multiple) = multiple {
            writer.pad(multiple).map_err(unwritten)?;
        }
        Ok(writer.finish().map_err(unwritten)?.inspection)
    })
}

/// Writes the resources of a view, page by page.
async fn write_resources<W: io::Write>(writer: &mut SnapshotWriter<W>, view: &KeyspaceView) -> Result<(), StoreError> {
    let mut after = None;
    loop {
        let query = RangeQuery {
            limit: SCAN_ENTRIES_MAX as u64,
            after: after.take(),
            ..RangeQuery::of(KeyRange::Prefix(Bytes::from_static(RESOURCE_PREFIX)))
        };
        let read = view.range(&query).map_err(super::unreadable)?;
        for entry in &read.entries {
            let damaged = || StoreError::unavailable("the key of a resource holds something else");
            let reference = parse_key(&entry.key).ok_or_else(damaged)?;
            let stored::UnparsedDocument { format, document } =
                stored::document(&entry.version.value).map_err(|damage| {
                    StoreError::unavailable_because(
                        format_args!("the stored document of {reference} cannot be read"),
                        damage,
                    )
                })?;
            writer.entry(&reference, format, &document).map_err(unwritten)?;
        }
        if !read.more {
            return Ok(());
        }
        after = read.entries.last().map(|entry| entry.key.clone());
        give_way().await;
    }
}

/// Writes the section that names the contents which a restore replaces.
fn write_contents<W: io::Write>(
    writer: &mut SnapshotWriter<W>,
    contents: &[SnapshotContent],
) -> Result<(), StoreError> {
    let encoded = cbor4ii::serde::to_vec(Vec::new(), &contents)
        .map_err(|error| StoreError::unavailable_because("the snapshot cannot be written", error))?;
    writer.section(section::CONTENTS, &encoded).map_err(unwritten)
}

/// Decodes the contents that a file names.
fn read_contents(section: &[u8]) -> Result<Vec<SnapshotContent>, StoreError> {
    let contents: Vec<SnapshotContent> = cbor4ii::serde::from_slice(section).map_err(|error| {
        let what = "this version of revoada cannot restore all contents of the snapshot; use a newer one";
        StoreError::invalid_because(what, error)
    })?;
    match contents.is_empty() {
        true => Err(StoreError::invalid("the snapshot's list of contents is empty")),
        false => Ok(contents),
    }
}

/// Returns the contents of a file that does not name them: one of 0.1.0, which always wrote resources.
fn unnamed_contents(spaces: &[Bytes]) -> Vec<SnapshotContent> {
    let others = SnapshotContent::ALL
        .into_iter()
        .filter(|content| spaces.iter().any(|space| space == content.prefix()));
    std::iter::once(SnapshotContent::Resources).chain(others).collect()
}

/// Returns the prefixes of everything but resources.
fn spaces_of(contents: &[SnapshotContent]) -> Vec<Bytes> {
    let others = contents
        .iter()
        .filter(|content| **content != SnapshotContent::Resources);
    others.map(|content| Bytes::from_static(content.prefix())).collect()
}

/// Writes keys of another system as a snapshot that bootstraps a new cluster. They keep their revisions and versions,
/// and the cluster starts at `revision`. An existing cluster refuses the file.
///
/// `entries` are in the order of their keys, all of which begin with `space`.
///
/// # Errors
/// The errors of `entries`; `Unavailable` when the sink fails, `Invalid` when something is too large.
pub fn write_first_snapshot<E: From<StoreError>>(
    sink: &mut (dyn io::Write + Send),
    revision: Revision,
    created_by: String,
    space: &Bytes,
    leases: &[SnapshotLease],
    entries: impl IntoIterator<Item = Result<KeyEntry, E>>,
) -> Result<SnapshotInspection, E> {
    let header = SnapshotHeader {
        revision,
        declaration: String::new(),
        created_by,
    };
    let contents = KeyContents {
        contents: &[SnapshotContent::EtcdKeys],
        spaces: std::slice::from_ref(space),
        leases,
        keeps_revisions: true,
    };
    write_keys(sink, header, &contents, entries)
}

/// Writes keys and records of the etcd API as a snapshot that replaces `contents` in an existing cluster, where they get
/// new revisions. The other parameters and the errors are those of [`write_first_snapshot`].
///
/// # Errors
/// As [`write_first_snapshot`].
pub fn write_etcd_snapshot<E: From<StoreError>>(
    sink: &mut (dyn io::Write + Send),
    revision: Revision,
    created_by: String,
    contents: &[SnapshotContent],
    leases: &[SnapshotLease],
    entries: impl IntoIterator<Item = Result<KeyEntry, E>>,
) -> Result<SnapshotInspection, E> {
    let header = SnapshotHeader {
        revision,
        declaration: String::new(),
        created_by,
    };
    let contents = KeyContents {
        contents,
        spaces: &spaces_of(contents),
        leases,
        keeps_revisions: false,
    };
    write_keys(sink, header, &contents, entries)
}

/// Properties of a snapshot without resources.
struct KeyContents<'a> {
    contents: &'a [SnapshotContent],
    spaces: &'a [Bytes],
    leases: &'a [SnapshotLease],
    /// Keys keep their revisions, so that only a new cluster accepts the snapshot.
    keeps_revisions: bool,
}

fn write_keys<E: From<StoreError>>(
    sink: &mut (dyn io::Write + Send),
    header: SnapshotHeader,
    contents: &KeyContents<'_>,
    entries: impl IntoIterator<Item = Result<KeyEntry, E>>,
) -> Result<SnapshotInspection, E> {
    let unwritten = |error| E::from(unwritten(error));
    let mut writer = SnapshotWriter::new(sink, header).map_err(unwritten)?;
    write_contents(&mut writer, contents.contents)?;
    let leases = spaces::encode_leases(contents.leases.iter().copied())?;
    writer.section(section::LEASES, &leases).map_err(unwritten)?;
    let spaces = spaces::encode(contents.spaces)?;
    writer.section(section::SPACES, &spaces).map_err(unwritten)?;
    let mut number = 0;
    let (mut part, mut numbers) = (Vec::new(), Vec::new());
    let mut entries = entries.into_iter().peekable();
    while let Some(entry) = entries.next() {
        spaces::put_entry(&mut part, &mut numbers, &entry?);
        if part.len() >= SNAPSHOT_PART_BYTES || entries.peek().is_none() {
            let name = |what| format!("{what}{number}");
            writer.section(&name(section::KEYS), &part).map_err(unwritten)?;
            if contents.keeps_revisions {
                writer.section(&name(section::NUMBERS), &numbers).map_err(unwritten)?;
            }
            (part, numbers) = (Vec::new(), Vec::new());
            number += 1;
        }
    }
    if number == 0 && contents.keeps_revisions {
        // Without a part of numbers it would be an ordinary snapshot, which replaces the keys of an existing cluster.
        let name = format!("{}{number}", section::NUMBERS);
        writer.section(&name, &[]).map_err(unwritten)?;
    }
    Ok(writer.finish().map_err(unwritten)?.inspection)
}

/// A snapshot that was read and checked completely.
#[derive(Debug)]
pub struct WholeSnapshot {
    /// Header and digests of the file.
    pub inspection: SnapshotInspection,
    /// The contents, which a restore replaces.
    pub contents: Vec<SnapshotContent>,
    /// Its resources and its other keys, as the operation that restores them.
    pub restore: KeyspaceRestore,
    /// All other sections.
    pub sections: Vec<SnapshotSection>,
}

/// Reads a whole snapshot and checks it: the digests, the order, and that every document parses and belongs to its
/// reference.
///
/// # Errors
/// `Invalid`: it is cut short, changed, or of a newer format; `Unavailable`: the source failed.
pub fn read_snapshot(source: &mut (dyn io::Read + Send)) -> BoxFuture<'_, Result<WholeSnapshot, StoreError>> {
    // Boxed, so that it is compiled here and not in each crate that awaits it.
    Box::pin(async move {
        let mut reader = SnapshotReader::open(source).map_err(unread)?;
        let mut entries = Vec::new();
        let mut sections: Vec<SnapshotSection> = Vec::new();
        let (mut keys, mut numbers) = (Vec::new(), Vec::new());
        while let Some(item) = reader.next_item().map_err(unread)? {
            match item {
                SnapshotItem::Entry(entry) => match parsed(entry) {
                    Ok(resource) => entries.push((key(&resource.reference), stored::encode(&resource))),
                    // A file that is cut short or damaged is reported as such, before any error in its content.
                    Err(complaint) => {
                        reader.finish().map_err(unread)?;
                        return Err(complaint);
                    }
                },
                SnapshotItem::Section { name, content } if name.starts_with(section::KEYS) => keys.push(content),
                SnapshotItem::Section { name, content } if name.starts_with(section::NUMBERS) => numbers.push(content),
                SnapshotItem::Section { name, content } => sections.push(SnapshotSection { name, content }),
            }
            if entries.len() % SCAN_ENTRIES_MAX == 0 {
                give_way().await;
            }
        }
        let inspection = reader.finish().map_err(unread)?;
        let content = |name: &str| {
            let section = sections.iter().find(|section| section.name == name);
            section.map(|section| section.content.clone())
        };
        let spaces = content(section::SPACES)
            .map(|spaces| spaces::decode(&spaces))
            .transpose()?;
        let contents = match content(section::CONTENTS) {
            Some(named) => read_contents(&named)?,
            None => unnamed_contents(&spaces.unwrap_or_default()),
        };
        let granted = content(section::LEASES)
            .map(|leases| spaces::decode_leases(&leases))
            .transpose()?;
        let leases = spaces::read_parts(&keys, granted.unwrap_or_default(), &mut entries)?;
        let bootstraps = !numbers.is_empty();
        let mut numbers = spaces::read_numbers(&numbers)?;
        if bootstraps {
            check_count(entries.len(), numbers.len())?;
            if entries.is_empty() {
                // A keyspace that is not new refuses every restore with numbers, also if they belong to no entry.
                numbers.push(EntryNumbers {
                    create_revision: FIRST_REVISION,
                    mod_revision: FIRST_REVISION,
                    version: 1,
                });
            }
        }
        let (prefix, also) = prefixes_of(&contents);
        let restore = KeyspaceRestore {
            numbers,
            prefix,
            also,
            revision: inspection.revision.max(FIRST_REVISION),
            entries,
            leases,
            ..KeyspaceRestore::default()
        };
        Ok(WholeSnapshot {
            inspection,
            contents,
            restore,
            sections,
        })
    })
}

/// Checks that a snapshot with revisions beside its keys has them for all entries.
fn check_count(entries: usize, numbers: usize) -> Result<(), StoreError> {
    match entries == numbers {
        true => Ok(()),
        false => Err(StoreError::invalid(format_args!(
            "the snapshot is inconsistent: it has {entries} entries, but revisions for {numbers}"
        ))),
    }
}

/// Returns the prefixes that a restore of `contents` replaces, as the operation holds them.
fn prefixes_of(contents: &[SnapshotContent]) -> (Bytes, Vec<Bytes>) {
    let mut prefixes = contents.iter().map(|content| Bytes::from_static(content.prefix()));
    (prefixes.next().unwrap_or_default(), prefixes.collect())
}

/// Summary of a snapshot that was checked completely.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedSnapshot {
    /// Header and digests of the file.
    pub inspection: SnapshotInspection,
    /// The contents, which a restore replaces.
    pub contents: Vec<SnapshotContent>,
    /// Number of keys beside the resources: those of etcd clients.
    pub keys: usize,
    /// Number of users; none if the file has no users, roles, bindings or tokens.
    pub users: Option<usize>,
}

/// Reads a whole snapshot and checks what a restore would refuse, while it keeps nothing but the ids of the leases: the
/// checks of [`read_snapshot`], and that keys and the revisions beside them are in order and within their limits.
///
/// # Errors
/// As [`read_snapshot`].
pub fn verify_snapshot(source: &mut (dyn io::Read + Send)) -> Result<VerifiedSnapshot, StoreError> {
    let mut reader = SnapshotReader::open(source).map_err(unread)?;
    let revision = reader.header().revision;
    let mut keys = spaces::CheckedKeys::default();
    let mut numbers = None;
    let mut entries = 0;
    let mut contents = None;
    let mut users = None;
    let mut complaint = None;
    while let Some(item) = reader.next_item().map_err(unread)? {
        let checked = match item {
            SnapshotItem::Entry(entry) => parsed(entry).map(|_| entries += 1),
            SnapshotItem::Section { name, content } if name.starts_with(section::KEYS) => keys.check_part(&content),
            SnapshotItem::Section { name, content } if name.starts_with(section::NUMBERS) => {
                spaces::check_numbers(&content, revision).map(|count| *numbers.get_or_insert(0) += count)
            }
            SnapshotItem::Section { name, content } if name == section::SPACES => keys.check_spaces(&content),
            SnapshotItem::Section { name, content } if name == section::LEASES => keys.check_leases(&content),
            SnapshotItem::Section { name, content } if name == section::CONTENTS => {
                read_contents(&content).map(|named| contents = Some(named))
            }
            SnapshotItem::Section { name, content } if name == section::USERS => {
                SnapshotUsers::decode(&content).map(|held| users = Some(held.count()))
            }
            SnapshotItem::Section { .. } => Ok(()),
        };
        complaint = complaint.or(checked.err());
    }
    let inspection = reader.finish().map_err(unread)?;
    if let Some(complaint) = complaint {
        return Err(complaint);
    }
    entries += keys.count();
    numbers.map_or(Ok(()), |numbers| check_count(entries, numbers))?;
    if entries > RESTORE_ENTRIES_MAX {
        return Err(StoreError::invalid(format_args!(
            "the snapshot holds {entries} entries; at most {RESTORE_ENTRIES_MAX} can be restored"
        )));
    }
    Ok(VerifiedSnapshot {
        inspection,
        contents: contents.unwrap_or_else(|| unnamed_contents(keys.spaces())),
        keys: keys.of_etcd_clients,
        users,
    })
}

/// Parses a resource of a snapshot, and checks that it belongs to its reference.
fn parsed(entry: SnapshotEntry) -> Result<Resource, StoreError> {
    let SnapshotEntry {
        reference,
        format,
        document,
    } = entry;
    let resource = Resource::parse_stored(document, format)
        .and_then(|resource| resource.with_default_namespace(&reference.namespace));
    match resource {
        Ok(resource) if resource.reference == reference => Ok(resource),
        Ok(other) => Err(StoreError::invalid(format_args!(
            "the snapshot holds {} under the name of {reference}",
            other.reference
        ))),
        Err(error) => {
            let what = format_args!("the snapshot's document of {reference} cannot be read");
            Err(StoreError::invalid_because(what, error))
        }
    }
}

/// Returns the leases that the snapshot lacks, and whose keys the restore deletes. The holder of a lock learns only by the
/// end of its lease that it has lost the lock.
fn emptied_leases(view: &KeyspaceView, restore: &KeyspaceRestore) -> Vec<LeaseId> {
    let restored: BTreeSet<LeaseId> = restore.leases.iter().map(|lease| lease.id).collect();
    // kube-apiserver uses a lease for a minute of events, and would fail to store them.
    let is_lost = |key: &[u8]| restore.replaces(key) && !key.starts_with(KUBERNETES_OBJECTS);
    let loses_keys = |id| view.lease_keys(id).is_some_and(|mut keys| keys.all(is_lost));
    let others = view
        .leases()
        .filter(|lease| lease.keys > 0 && !restored.contains(&lease.id));
    others.map(|lease| lease.id).filter(|id| loses_keys(*id)).collect()
}

/// Replaces the contents that both the snapshot and the keyspace hold, and nothing else. Logins of etcd users end with
/// it.
pub(super) async fn restore<K: Keyspace + ?Sized>(
    keyspace: &K,
    source: &mut (dyn io::Read + Send),
) -> Result<RestoreResult, StoreError> {
    let WholeSnapshot {
        inspection,
        contents,
        mut restore,
        ..
    } = read_snapshot(source).await?;
    narrow_restore(&mut restore, contents, &keyspace.snapshot_extras().contents)?;
    for (key, value) in &mut restore.entries {
        if key == space::ETCD_USERS {
            *value = login_secret::replace(value, keyspace.new_login_secret()?.as_ref())?.into();
        }
    }
    // A node that does not replicate has no such view.
    let before = keyspace.view(Consistency::Linearizable).await;
    let emptied = before.map_or_else(|_| Vec::new(), |before| emptied_leases(&before, &restore));
    let outcome = keyspace.execute(KeyspaceOperation::Restore(restore)).await?;
    for some in emptied.chunks(REVOCATIONS_IN_FLIGHT) {
        let mut revocations = Vec::new();
        for &id in some {
            revocations.push(keyspace.execute(KeyspaceOperation::LeaseRevoke { id }));
        }
        let results = join_all(revocations).await;
        for (id, result) in some.iter().zip(results) {
            if let Err(error) = result {
                report_unrevoked(*id, &error);
            }
        }
    }
    match outcome.answer {
        OperationAnswer::Restored { .. } => Ok(RestoreResult {
            revision: outcome.revision,
            entries: inspection.entries,
        }),
        other => Err(StoreError::outcome_unknown(format_args!(
            "a restore got the response to another operation: {other:?}"
        ))),
    }
}

/// Limits a restore to those of the snapshot's `contents` that the backend stores (`kept`).
fn narrow_restore(
    restore: &mut KeyspaceRestore,
    mut contents: Vec<SnapshotContent>,
    kept: &[SnapshotContent],
) -> Result<(), StoreError> {
    let held = contents.clone();
    contents.retain(|content| kept.contains(content));
    if contents.is_empty() {
        return Err(StoreError::invalid(format_args!(
            "the snapshot holds only {}, which this backend cannot store; nothing was changed",
            describe_contents(&held)
        )));
    }
    (restore.prefix, restore.also) = prefixes_of(&contents);
    let entries = std::mem::take(&mut restore.entries);
    let count = entries.len();
    restore.entries = entries.into_iter().filter(|(key, _)| restore.replaces(key)).collect();
    if !restore.numbers.is_empty() && restore.entries.len() != count {
        return Err(StoreError::invalid(
            "the snapshot holds keys of etcd clients with their revisions, which this backend cannot store",
        ));
    }
    // Only keys of etcd clients have leases.
    if !contents.contains(&SnapshotContent::EtcdKeys) {
        restore.leases.clear();
    }
    Ok(())
}

fn report_unrevoked(id: LeaseId, error: &KeyspaceError) {
    // A refusal means that the lease has ended meanwhile.
    if !matches!(error, KeyspaceError::Refused(_)) {
        tracing::warn!(id, error = %ErrorChain(error), "cannot revoke a lease whose keys a restore has deleted");
    }
}

/// Describes the contents of a snapshot for people.
pub fn describe_contents(contents: &[SnapshotContent]) -> String {
    let names: Vec<&str> = contents.iter().map(|content| content.describe()).collect();
    names.join(", ")
}

fn unwritten(error: WriteSnapshotError) -> StoreError {
    match error.kind() {
        ErrorKind::Invalid => StoreError::invalid_because("the snapshot cannot be written", error),
        _ => StoreError::unavailable_because("the snapshot could not be written", error),
    }
}

fn unread(error: SnapshotError) -> StoreError {
    match error {
        SnapshotError::Read { .. } => StoreError::unavailable_because("the snapshot could not be read", error),
        SnapshotError::NotASnapshot
        | SnapshotError::NewerFormat { .. }
        | SnapshotError::CutShort { .. }
        | SnapshotError::Damaged { .. }
        | SnapshotError::OutOfBounds { .. }
        | SnapshotError::Malformed { .. } => {
            StoreError::invalid_because("the snapshot cannot be restored, and nothing was changed", error)
        }
    }
}
