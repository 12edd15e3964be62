//! The bounds of transfers.

use std::time::Duration;

/// The longest frame: a chunk with its hashes fits, and so does every message.
pub const FRAME_BYTES_MAX: usize = 512 << 10;

/// The addresses in one question about the blobs that a node has.
pub const HOLDS_BATCH_MAX: usize = 1024;

/// The holders that one download considers.
pub const HOLDERS_MAX: usize = 16;

/// The blobs that a node fetches at once.
pub const DOWNLOADS_MAX: usize = 256;

/// The unanswered requests on one connection.
pub const CALLS_MAX: usize = 4096;

/// The outgoing connections above which idle ones are closed at once.
pub const LINKS_KEPT_MAX: usize = 64;

/// The time after which a node closes a connection that it no longer uses.
pub const LINK_IDLE_MAX: Duration = Duration::from_secs(20);

/// The time after which a connection with unanswered requests counts as broken. A chunk takes as long at 200 kbit/s.
pub const LINK_SILENCE_MAX: Duration = Duration::from_secs(10);

/// The time after which a node closes an accepted connection that is idle, or takes no replies.
pub const SESSION_IDLE_MAX: Duration = Duration::from_secs(60);

/// The chunks that a node holds in memory for one accepted connection.
pub const SESSION_CHUNKS_MAX: usize = 4;

/// The replies that wait for one accepted connection.
pub const SESSION_REPLIES_MAX: usize = 64;

/// The period of the signs of life during a copy, and of the checks of a connection.
pub const HEARTBEAT_PERIOD: Duration = Duration::from_secs(1);

/// The silence after which a node that was asked for a copy, or for its blobs, counts as hanging.
pub const CALL_SILENCE_MAX: Duration = Duration::from_secs(5);

/// The longest wait for a reply from a node that answers other requests.
pub const REPLY_WAIT_MAX: Duration = Duration::from_secs(60);

/// The longest wait for a download's work on the disk.
pub const DISK_WAIT_MAX: Duration = Duration::from_secs(120);

/// The time after which a download asks another node for a chunk, unless chunks usually take long.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The time that a download waits longer for a relay that waits itself. The head of a chain then turns from a hanging holder
/// first, and the others stay in the chain.
pub const PARKED_GRACE: Duration = Duration::from_millis(200);

/// The chunks that a download asks for at first, and at least.
pub const WINDOW_CHUNKS_MIN: usize = 2;

/// The chunks that all downloads of a node ask for together, above their minimum.
pub const WINDOW_CHUNKS_MAX: usize = 32;

/// A window grows while chunks are queued for less than this, and shrinks above twice as much. Raft shares these queues.
pub const QUEUE_DELAY: Duration = Duration::from_millis(30);

/// The chunks in a row that a download awaits from nodes that do not have them yet, before it overtakes those.
pub const PARKED_STREAK_MAX: usize = 32;

/// The time that such a row has to last. It doubles [`OVERTAKE_WAIT_DOUBLINGS`] times after each attempt to overtake.
pub const OVERTAKE_WAIT_MIN: Duration = Duration::from_secs(1);

/// See [`OVERTAKE_WAIT_MIN`].
pub const OVERTAKE_WAIT_MAX: Duration = Duration::from_secs(16);

/// See [`OVERTAKE_WAIT_MIN`].
pub const OVERTAKE_WAIT_DOUBLINGS: u32 = 2;

/// The window to which a download shrinks while its relay waits for chunks. A smaller one leaves the link idle during referrals.
pub const PARKED_WINDOW_CHUNKS: usize = 8;

/// The chunks beyond its window that a download asks for while it overtakes.
pub const PARKED_CHUNKS_MAX: usize = 8;

/// The time for which a node keeps a request for a chunk that it is still fetching.
pub const PARKED_WAIT_MAX: Duration = Duration::from_secs(5);

/// A holder is slow if its chunks take this much longer than [`SLOW_FACTOR`] times those of another.
pub const SLOW_MARGIN: Duration = Duration::from_millis(200);

/// See [`SLOW_MARGIN`].
pub const SLOW_FACTOR: u32 = 4;

/// A slow holder comes last for this many times the duration of one of its chunks.
pub const SLOW_PAUSE_FACTOR: u32 = 20;

/// The members that a download asks at once whether they have its blob.
pub const PROBES_MAX: usize = 16;

/// The members that a download asks in all while a late node may still deliver.
pub const SPECULATIVE_PROBES_MAX: usize = 32;

/// The longest wait for a member's answer to a probe.
pub const PROBE_WAIT_MAX: Duration = Duration::from_secs(3);

/// The newest chunks that a download keeps in memory for its readers and for other nodes.
pub const RECENT_CHUNKS_MAX: usize = 16;

/// The chunks that a reader reads ahead.
pub const READ_AHEAD_CHUNKS: usize = 4;

/// The times that a reader has one chunk fetched, before it gives up on the disk.
pub const READ_ATTEMPTS_MAX: usize = 4;

/// The chunks that follow one referral.
pub const SEGMENT_CHUNKS: u32 = 8;

/// The chunks whose recent takers a node remembers.
pub const RELAY_LINES_MAX: usize = 4096;

/// The takers of one chunk that a node remembers.
pub const RELAYS_PER_CHUNK_MAX: usize = 32;

/// The time for which a taker of a chunk is named to others.
pub const RELAY_AGE_MAX: Duration = Duration::from_secs(30);

/// One of so many takers of a chunk passes it on twice, except among the first ones.
pub const RELAY_FORK_PERIOD: u32 = 8;
