//! The files of a volume as a tar archive: packing, unpacking, and a digest that shows whether two copies are equal.
//!
//! A container controls what is in its volume, a user controls an archive, and the node is root. So the kernel resolves only one
//! name at a time, in a folder that is held open, and never follows a link. The format is POSIX's pax, with GNU tar's records
//! for sparse files and extended attributes. The crate `tar` supplies only the header blocks: its reader does not know those
//! sparse files, and has no limit for a header. Everything here blocks.

#![warn(clippy::unwrap_used)]

mod deployed;
mod digest;
mod entry;
mod error;
mod footprint;
mod frames;
mod instant;
mod pack;
mod reader;
mod spare_room;
mod survey;
#[cfg(test)]
mod tests;
mod transfer;
mod unpack;
mod writer;

pub use deployed::{
    DEPLOY_LIST_FILE, DeployList, FolderIdentity, FolderSurvey, copy_folder, file_digest, give_deployed_files,
    listed_digest, listed_key, read_folder, stamp_folder, write_file_archive, write_folder_archive,
};
pub use entry::ArchiveSummary;
pub use error::{ArchiveError, ArchiveFailure};
pub use footprint::{FilesFootprint, footprint};
pub use frames::FrameReader;
pub use pack::FileChanges;
pub use survey::{FileTree, count_changed, finish_restore, mark_changed, measure};
pub use transfer::{import, receive, send};
