//! The numbers of the requests that members send each other besides Raft's. They are part of the protocol.

use revoada_mesh::consensus::EXTRA_VERBS;

pub(crate) const ROLE_REQUEST: u8 = EXTRA_VERBS;
pub(crate) const STATUS: u8 = EXTRA_VERBS + 1;
pub(crate) const SHAPE: u8 = EXTRA_VERBS + 2;
pub(crate) const ROSTER: u8 = EXTRA_VERBS + 3;
/// Numbers of the requests that features answer.
pub const FEATURE_VERBS: [u8; 6] = [
    EXTRA_VERBS + 4,
    EXTRA_VERBS + 5,
    EXTRA_VERBS + 14,
    EXTRA_VERBS + 15,
    EXTRA_VERBS + 18,
    EXTRA_VERBS + 19,
];
pub(crate) const FINISH_UPGRADE: u8 = EXTRA_VERBS + 6;
pub(crate) const JOIN: u8 = EXTRA_VERBS + 7;
pub(crate) const PERMIT: u8 = EXTRA_VERBS + 8;
pub(crate) const MEMBERS: u8 = EXTRA_VERBS + 9;
pub(crate) const EVENTS: u8 = EXTRA_VERBS + 10;
pub(crate) const DECLARE: u8 = EXTRA_VERBS + 11;
pub(crate) const RESTART: u8 = EXTRA_VERBS + 12;
pub(crate) const AUDIT: u8 = EXTRA_VERBS + 16;
pub(crate) const UNTRUSTED: u8 = EXTRA_VERBS + 17;
