//! A simulation of mirrored volumes: production's state machines on virtual time, with faults that a seed controls.
//!
//! A [`World`] has three machines with one copy each of a volume of 64 blocks. It leaves the log to its caller: it hands
//! out [`Request`]s, and is given committed records. [`run`] connects it to a model of the log, which is fast and can be
//! restored to an old state. The test `mirror` of `revoada-sim` connects it to the real Raft.
//!
//! | fault | effect |
//! |---|---|
//! | power loss | the disk loses any unflushed blocks, and connections fall silent |
//! | crash, restart | the process loses its memory, or stores a token first |
//! | failing or full disk | tasks fail after a random part of their effect |
//! | pause, partition | a writer continues later, long after it was replaced |
//! | isolated node | proposals and records are lost |
//! | operator | moves, grows and compares the volume, and replaces copies and disks |
//!
//! The oracle checks after every step that each member of the committed `in_sync` durably holds every flushed write. In
//! the end all faults stop, and all copies have to become members and identical.

mod chance;
mod disk;
mod faults;
mod log;
mod network;
mod oracle;
mod request;
mod world;

pub use self::log::run;
pub use self::request::Request;
pub use self::world::{MACHINES, World};
