//! The limits and the pace of the routes.

use std::time::Duration;

use revoada_net::backoff::Backoff;

/// The longest JSON body of a request.
pub(super) const BODY_BYTES_MAX: usize = 64 << 10;
/// The longest wait for that body, and for the first message of an `exec`.
pub(super) const REQUEST_TIME_MAX: Duration = Duration::from_secs(10);
/// The most entries of a folder that is listed.
pub(super) const LISTED_ENTRIES_MAX: usize = 20_000;
/// The most bytes of a file, or of a command's output, in one frame.
pub(super) const FRAME_BYTES_MAX: usize = 64 << 10;
/// The longest time without a frame while a file is followed.
pub(super) const FILE_HEARTBEAT: Duration = Duration::from_secs(1);
/// The pauses between checks of a file that is followed and does not grow.
pub(super) const FOLLOW_PAUSES: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(200));
/// The longest message from the client of an `exec`.
pub(super) const EXEC_MESSAGE_BYTES_MAX: usize = 1 << 20;
/// Time between two heartbeats of an `exec`.
pub(super) const EXEC_HEARTBEAT: Duration = Duration::from_secs(10);
/// The most output that is forwarded after a command's exit. A pipe holds no more; the rest comes from its children.
pub(super) const EXEC_BYTES_AFTER_EXIT_MAX: usize = 2 << 20;
/// The longest wait for the client to confirm the close of an `exec`.
pub(super) const EXEC_CLOSE_TIME_MAX: Duration = Duration::from_secs(2);
/// The longest assignment of a `run`: a job, its variables, and the services that its templates read.
pub(super) const RUN_ASSIGNMENT_BYTES_MAX: usize = 32 << 20;
/// Time between the two measurements from which the processor's load follows.
pub(super) const SAMPLE_TIME: Duration = Duration::from_millis(100);
/// The longest time for one measurement of a task.
pub(super) const MEASURE_TIME_MAX: Duration = Duration::from_secs(3);
