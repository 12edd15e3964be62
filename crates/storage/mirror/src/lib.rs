//! The protocol of revoada's mirrored volumes, without I/O.
//!
//! A volume is a block device with several copies. One of them, the writer, sends each write to the others, and
//! acknowledges a flush only when **all** copies that Raft lists as in sync have made it durable. Raft sees changes of
//! that list, and never I/O. The numbered rules that the comments cite are in `docs/adr/0020-*.md`.
//!
//! | part | used by |
//! |---|---|
//! | [`MirrorRecord`], its changes and its recovery | the leader |
//! | [`CopyMachine`]: [`Input`] in, [`Output`] and [`DiskTask`] out | the engine of each copy, and the simulation |
//! | [`UserGuard`]: [`UserDeadline`]s in, [`UserState`]s out | the guard of each node, and the simulation |
//! | [`CopyReport`] and [`Proposal`] | the way from an engine to the leader |
//!
//! An old writer cannot acknowledge anything that a new one lacks: it needs the new writer's answer, and it cannot drop
//! that copy without Raft. So durability needs no clocks. Only the promises do, which stop the users of an old writer before
//! a new one opens.

mod disk;
mod guard;
mod header;
mod ids;
mod local;
mod machine;
mod message;
pub mod planted;
mod promise;
mod record;
mod recovery;
mod replica;
mod report;
mod settings;
mod space;
mod writer;

pub use self::disk::{DiskAnswer, DiskFault, DiskTask};
pub use self::guard::{GuardVerdicts, MountEpochs, STOPPED_AFTER_SILENCE_MS, UNCONFIRMED_MS_MAX, UserGuard, UserState};
pub use self::header::{CopyHeader, CopyState, StreamPosition};
pub use self::ids::{CopyId, ImageId, InvalidId, VolumeId};
pub use self::local::{CopyStart, Output};
pub use self::machine::{CopyMachine, Input};
pub use self::message::{
    Digest, Extent, Hello, ImageWrite, LinkId, Message, PromiseRequest, RequestId, STAMPS_PER_MESSAGE_MAX, StampRun,
    Welcome,
};
pub use self::promise::UserDeadline;
pub use self::record::{
    COPIES_MAX, Change, Members, MirrorRecord, PROMISE_MS_DEFAULT, Proposal, RecordError, SIZE_BYTES_MAX,
    SIZE_BYTES_MIN, SIZE_STEP_BYTES, valid_size,
};
pub use self::recovery::{AcceptedLoss, NoUsableCopy, RecoveryWait};
pub use self::report::{CopyReport, CopyRole, ResyncProgress};
pub use self::settings::MirrorSettings;
pub use self::space::DiskSpace;
