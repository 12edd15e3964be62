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
//! | failing or full disk | tasks fail after a random part of their effect, and a thin copy leaves |
//! | pause, partition | a writer continues later, long after it was replaced |
//! | isolated node | proposals and records are lost |
//! | stalled connection | promises arrive without the stream, or the stream without promises |
//! | clocks and guards | rates are off by 1/12 in either direction, and a guard acts late |
//! | operator | moves, grows and compares the volume, and replaces copies and disks |
//!
//! The oracles check after every step that each member of the committed `in_sync` durably holds every flushed write, that
//! no user of an earlier epoch runs, and that equal stamps mean equal chunks. In the end all faults stop, the user has to
//! run, and all copies have to become members and identical.

mod chance;
mod disk;
mod faults;
mod guards;
mod log;
mod network;
mod oracle;
mod request;
#[cfg(test)]
mod timelines;
mod world;

pub use self::log::run;
pub use self::request::Request;
pub use self::world::{MACHINES, World};
