//! The files that people add: their names and pins.
//!
//! A file is its address. A name is only a way to find it, and several files may have the same one, as nightly backups do.
//! Rejected: unique names, with which an addition would either fail or take its name from a file that somebody has pinned.

use std::collections::BTreeSet;

use bytes::Bytes;
use revoada_core::error::ErrorKind;
use revoada_core::keyspace::{KeyRange, TxnOp};
use serde::Deserialize;

use super::blobs::no_blob;
use super::limits::{
    ADDRESS_PREFIX_DIGITS_MIN, CHANGE_ATTEMPTS_MAX, FILE_NAME_BYTES_MAX, FILE_NAMES_MAX, RECORDS_PAGE,
};
use super::reader::{RecordReader, page_of};
use super::record::{ContentChange, FileRecord, RecordBody, RecordLife};
use super::{ContentService, contended, keys};
use crate::{BlobInfo, ContentAddress, ContentError};

/// The meaning of a name that several files have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SharedName {
    /// The file that was added last.
    Latest,
    /// None: it is an error.
    Refused,
}

/// The part of a side record that keeps files.
#[derive(Default, Deserialize)]
pub(super) struct KeptFiles {
    #[serde(default)]
    pub keeps: Vec<ContentAddress>,
}

impl ContentService {
    /// Returns the blob of a file that `revoada content add` has added.
    pub async fn file(&self, address: ContentAddress) -> Result<Option<BlobInfo>, ContentError> {
        let [file] = self.reader().await?.get([keys::file(address)]).await?;
        Ok(file.file().map(|file| file.blob))
    }

    /// Makes a committed blob a file. One that is pinned stays pinned.
    pub(super) async fn add_file(
        &self,
        blob: BlobInfo,
        name: Option<&str>,
        is_pinned: bool,
    ) -> Result<FileRecord, ContentError> {
        for _ in 0..CHANGE_ATTEMPTS_MAX {
            let wanted = [keys::file(blob.address), keys::blob(blob.address)];
            let [slot, stored] = self.reader().await?.get(wanted).await?;
            stored.blob().ok_or_else(|| no_blob(blob.address))?;
            let mut change = ContentChange::default();
            let mut names = slot.file().map(|file| file.names.clone()).unwrap_or_default();
            if let Some(name) = name {
                names.retain(|other| other != name);
                names.push(name.to_owned());
                change.push(TxnOp::put(keys::name(name, blob.address), Bytes::new()));
            }
            if names.len() > FILE_NAMES_MAX {
                change.push(TxnOp::delete(KeyRange::One(keys::name(&names.remove(0), blob.address))));
            }
            let file = FileRecord {
                blob,
                names,
                is_pinned: is_pinned || slot.file().is_some_and(|file| file.is_pinned),
                added_ms: (self.0.settings.clock_ms)(),
            };
            change.refer_to(&stored);
            change.put(&slot, RecordLife::default(), RecordBody::File(file.clone()));
            if self.apply(change).await? {
                return Ok(file);
            }
        }
        Err(contended())
    }

    /// Returns the file with this address, this name, or an address that begins with these digits.
    pub(super) async fn find_file(&self, text: &str, shared: SharedName) -> Result<FileRecord, ContentError> {
        let reader = self.reader().await?;
        if let Ok(address) = text.parse()
            && let Some(file) = reader.get([keys::file(address)]).await?[0].file()
        {
            return Ok(file.clone());
        }
        let found = matching_files(&reader, text, shared).await?;
        if found.len() > 1 {
            let shown: Vec<String> = found.iter().take(3).map(ToString::to_string).collect();
            let message = format!(
                "{text:?} matches several files, such as {}: pass the address of one",
                shown.join(", ")
            );
            return Err(ContentError::new(ErrorKind::Invalid, message));
        }
        let address = found.first().ok_or_else(|| no_file(text))?;
        let [slot] = reader.get([keys::file(*address)]).await?;
        slot.file().cloned().ok_or_else(|| no_file(text))
    }

    pub(super) async fn pin_file(&self, address: ContentAddress, is_pinned: bool) -> Result<FileRecord, ContentError> {
        for _ in 0..CHANGE_ATTEMPTS_MAX {
            let [slot] = self.reader().await?.get([keys::file(address)]).await?;
            let mut file = slot.file().cloned().ok_or_else(|| no_file(&address.to_string()))?;
            if std::mem::replace(&mut file.is_pinned, is_pinned) == is_pinned {
                return Ok(file);
            }
            let mut change = ContentChange::default();
            change.put(&slot, RecordLife::default(), RecordBody::File(file.clone()));
            if self.apply(change).await? {
                return Ok(file);
            }
        }
        Err(contended())
    }

    /// Takes `name` from a file that has other names too, and returns the file. Returns none, and changes nothing, if it is the
    /// file's only name or none of its names.
    pub(super) async fn remove_name(
        &self,
        address: ContentAddress,
        name: &str,
    ) -> Result<Option<FileRecord>, ContentError> {
        for _ in 0..CHANGE_ATTEMPTS_MAX {
            let [slot] = self.reader().await?.get([keys::file(address)]).await?;
            let mut file = slot.file().cloned().ok_or_else(|| no_file(name))?;
            let position = file.names.iter().position(|other| other == name);
            let Some(position) = position.filter(|_| file.names.len() > 1) else {
                return Ok(None);
            };
            file.names.remove(position);
            let mut change = ContentChange::default();
            change.push(TxnOp::delete(KeyRange::One(keys::name(name, address))));
            change.put(&slot, slot.life, RecordBody::File(file.clone()));
            if self.apply(change).await? {
                return Ok(Some(file));
            }
        }
        Err(contended())
    }

    /// Removes a file, pinned or not. Its blob stays for the retention.
    pub(super) async fn remove_file(&self, address: ContentAddress) -> Result<(), ContentError> {
        for (name, reason) in keys::KEEPERS {
            let record = self.record(name).await?;
            let kept = record.and_then(|record| serde_json::from_slice::<KeptFiles>(&record.value).ok());
            if kept.is_some_and(|kept| kept.keeps.contains(&address)) {
                let message = format!("the file {address} is kept, because {reason}");
                return Err(ContentError::new(ErrorKind::Conflict, message));
            }
        }
        match self.delete_record(keys::file(address)).await? {
            true => Ok(()),
            false => Err(no_file(&address.to_string())),
        }
    }
}

async fn matching_files(
    reader: &RecordReader<'_>,
    text: &str,
    shared: SharedName,
) -> Result<BTreeSet<ContentAddress>, ContentError> {
    let (mut entries, mut after) = (Vec::new(), None);
    loop {
        let page = reader.range(page_of(keys::names(text), after, RECORDS_PAGE)).await?;
        after = page.get(RECORDS_PAGE - 1).map(|entry| entry.key.clone());
        entries.extend(page);
        entries.sort_by_key(|entry| std::cmp::Reverse(entry.version.mod_revision));
        entries.truncate(if shared == SharedName::Latest { 1 } else { 3 });
        if after.is_none() {
            break;
        }
    }
    if text.len() >= ADDRESS_PREFIX_DIGITS_MIN {
        entries.extend(reader.range(page_of(keys::files(text), None, 3)).await?);
    }
    let addresses = entries.iter().map(|entry| keys::last_part(&entry.key).parse());
    addresses.collect()
}

/// Returns an error unless the text can be the name of a file in a folder.
pub(super) fn validate_file_name(name: &str) -> Result<(), ContentError> {
    let is_valid = (1..=FILE_NAME_BYTES_MAX).contains(&name.len())
        && !matches!(name, "." | "..")
        && !name.contains(|letter: char| letter == '/' || letter.is_control());
    if is_valid {
        return Ok(());
    }
    let shown: String = name.chars().take(100).collect();
    let message = format!(
        "{shown:?} is not a valid file name: a name has 1 to {FILE_NAME_BYTES_MAX} bytes, has no `/` and no control \
         characters, and is not `.` or `..`; pass another with --name"
    );
    Err(ContentError::new(ErrorKind::Invalid, message))
}

fn no_file(text: &str) -> ContentError {
    let shown: String = text.chars().take(FILE_NAME_BYTES_MAX).collect();
    let message = format!("there is no file {shown:?}; `revoada content list` shows all");
    ContentError::new(ErrorKind::NotFound, message)
}
