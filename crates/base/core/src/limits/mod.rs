//! Every queue, loop and buffer has its limit here, by name (invariant 8).

use std::time::Duration;

/// The largest document of one resource, in bytes; larger ones are refused before they are parsed.
/// The same as etcd's default request limit and Kubernetes' object limit.
pub const DOCUMENT_BYTES_MAX: usize = 1_572_864;
/// The longest resource name, in bytes (an RFC 1123 subdomain, as in Kubernetes).
pub const NAME_BYTES_MAX: usize = 253;
/// Maximum nesting depth of the values of a document.
pub const DOCUMENT_DEPTH_MAX: usize = 64;
/// The largest write of a client, in bytes. Every member commits, replicates, stores and restores writes of this size,
/// whatever it accepts from its own clients; the limits of values, commands, frames and log entries follow from it.
pub const REQUEST_BYTES_MAX: usize = 32 << 20;
/// The longest frame between nodes, in bytes; a longer one closes the connection. It has room for a batch with the
/// largest command and for the message around it.
pub const LINK_FRAME_BYTES_MAX: usize = COMMAND_BYTES_MAX + 2 * BATCH_BYTES_MAX;
/// The longest hello, in bytes.
pub const HELLO_BYTES_MAX: usize = 4096;
/// Deadline for a new connection to complete its handshake, from its first byte to the end of the hello, in
/// milliseconds.
pub const HANDSHAKE_MS_MAX: u64 = 5_000;
/// Age at which an unfinished handshake is aborted if another connection waits for its slot, in milliseconds.
pub const HANDSHAKE_MS_CONTENDED: u64 = 500;
/// Maximum number of concurrent handshakes of one listener; further connections wait to be accepted.
pub const HANDSHAKES_MAX: usize = 64;
/// Maximum number of authenticated connections from one peer. Beyond it a new connection is refused; none of the open
/// ones is closed.
pub const CONNECTIONS_PER_PEER_MAX: usize = 32;
/// Idle time before a link between nodes is probed, and the interval between probes, in seconds (TCP keep-alive).
pub const LINK_PROBE_S: u64 = 1;
/// Number of unanswered probes after which a link is closed.
pub const LINK_PROBES_MAX: u32 = 3;
/// Maximum time that data sent on a link may stay unacknowledged by the peer's kernel, in milliseconds
/// (`TCP_USER_TIMEOUT`).
pub const LINK_UNACKNOWLEDGED_MS_MAX: u32 = 3_000;
/// Maximum number of calls that wait for a response on one link between nodes.
pub const LINK_CALLS_MAX: usize = 4096;
/// Maximum number of append requests that a leader has in flight to one follower.
pub const APPENDS_IN_FLIGHT_MAX: usize = 16;
/// A leader sends no further append to a follower while this many bytes are in flight to it.
pub const APPENDS_IN_FLIGHT_BYTES_MAX: usize = 16 << 20;
/// Log entries count as closely spaced if they are sent at most this many milliseconds apart.
pub const ENTRIES_FOLLOW_MS: u64 = 3;
/// The longest delay of a new commit index that waits for closely spaced entries to travel with, in milliseconds.
pub const COMMIT_WAITS_MS_MAX: u64 = 2;
/// The slowest transfer rate of appends, in bytes per second, at which a follower still counts as reachable.
pub const APPEND_BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// Time without a response after which an append stream has failed, in milliseconds, in addition to the time that the
/// bytes in flight may take.
pub const APPEND_SILENCE_MS_MAX: u64 = 1_000;
/// Interval at which an append stream without a response checks if its follower has moved, in milliseconds.
pub const APPEND_POLL_MS: u64 = 100;
/// Maximum size of the entries of one append, in bytes; a single larger entry is sent alone.
pub const APPEND_BYTES_MAX: u64 = 4 << 20;
/// The size of one chunk of a checkpoint that is sent to another node, in bytes.
pub const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;
/// Timeout for sending one chunk of a checkpoint, in milliseconds.
pub const SNAPSHOT_CHUNK_MS_MAX: u64 = 10_000;
/// Timeout for installing a received checkpoint, in milliseconds.
pub const SNAPSHOT_INSTALL_MS_MAX: u64 = 60_000;

/// The largest body of one HTTP request to the native API, in bytes; snapshots are exempt because they are streamed.
pub const HTTP_BODY_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Timeout for the body of one HTTP request; for a streamed body, the timeout between two chunks.
pub const HTTP_BODY_DURATION_MAX: Duration = Duration::from_secs(30);
/// The most documents of one apply request.
pub const APPLY_DOCUMENTS_MAX: usize = 10_000;
/// The most memory that the parsed documents of one apply request take together, in bytes, as estimated while they are
/// read. It holds any one document, and a request of [`HTTP_BODY_BYTES_MAX`] of usual manifests.
pub const APPLY_CONTENT_BYTES_MAX: usize = 128 << 20;
/// Maximum number of snapshots and restores that one node's native API handles at once.
pub const SNAPSHOT_TRANSFERS_MAX: usize = 2;
/// The largest snapshot that is accepted over HTTP, in bytes; it is spooled to disk before it is parsed.
pub const SNAPSHOT_UPLOAD_BYTES_MAX: u64 = 64 * 1024 * 1024 * 1024;
/// Bytes of encoded watch lines that wait for one slow watcher; further events stay in the backend.
pub const WATCH_LINES_BYTES_MAX: usize = 256 * 1024;
/// The largest frame of the framed protocol, without its length, in bytes.
pub const FRAME_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of requests that one framed connection has in progress; the others wait in the socket.
pub const FRAME_REQUESTS_IN_FLIGHT_MAX: usize = 1024;
/// A framed connection reads no further requests while this many bytes of responses are unsent.
pub const FRAME_ANSWERS_BYTES_MAX: usize = 1024 * 1024;
/// Timeout for one frame to arrive completely, and for the client to read a response; then the connection is closed.
pub const FRAME_DURATION_MAX: Duration = Duration::from_secs(30);
/// Maximum number of framed connections of one node.
pub const FRAME_CONNECTIONS_MAX: usize = 1024;
/// The longest key of the keyspace, in bytes; the request limit of the etcd API may be lower.
pub const KEY_BYTES_MAX: usize = 65_536;
/// The longest value of the keyspace, in bytes: a document, its parsed form and the envelope of both.
pub const VALUE_BYTES_MAX: usize = REQUEST_BYTES_MAX;
/// Maximum number of compares of one transaction, and of operations in each of its branches. (etcd's default is 128; the
/// etcd API may refuse earlier.)
pub const TXN_OPS_MAX: usize = 16_384;
/// Maximum number of compares and operations of one transaction and those nested in it, all lists together.
pub const TXN_OPS_TOTAL_MAX: usize = 3 * TXN_OPS_MAX;
/// As [`VALUE_BYTES_MAX`], in a cluster of the first feature level.
pub const FIRST_LEVEL_VALUE_BYTES_MAX: usize = 8 << 20;
/// As [`TXN_OPS_TOTAL_MAX`], in a cluster of the first feature level.
pub const FIRST_LEVEL_TXN_OPS_MAX: usize = 1_024;
/// Maximum nesting depth of transactions, the outermost included.
pub const TXN_DEPTH_MAX: usize = 8;
/// Maximum number of leases.
pub const LEASES_MAX: usize = 1_000_000;
/// The longest TTL of a lease, in milliseconds (etcd: 9,000,000,000 seconds).
pub const LEASE_TTL_MS_MAX: u64 = 9_000_000_000_000;
/// Maximum number of events that one call examines for one watcher, including those outside its range.
pub const EVENTS_EXAMINED_MAX: usize = 65_536;
/// The highest revision that a restore may start from. The revisions above it cannot be used up, and every revision
/// fits into a positive signed 64-bit number, as etcd and Kubernetes require.
pub const RESTORE_REVISION_MAX: u64 = 1 << 62;
/// Maximum number of entries of a snapshot that is restored into a cluster.
pub const RESTORE_ENTRIES_MAX: usize = 4_000_000;
/// The largest size of the roles, chain and staged entries of a checkpoint, in bytes.
pub const CHECKPOINT_ROLES_BYTES_MAX: u64 = 8 << 30;
/// Bytes of the newest log entries that a node keeps decoded in memory.
pub const LOG_RECENT_BYTES_MAX: usize = 8 << 20;
/// Bytes of those that stay after they were applied and replicated, for the followers that lag when this node is elected.
pub const LOG_RECENT_BYTES_KEPT: usize = 256 << 10;
/// Maximum number of writes that are queued on one node; further callers wait for a place in the queue.
pub const WRITES_WAITING_MAX: usize = 8_192;
/// The largest command, in bytes: the largest write, and up to 128 bytes for the encoding of each of its operations.
pub const COMMAND_BYTES_MAX: usize = REQUEST_BYTES_MAX + 128 * TXN_OPS_TOTAL_MAX;
/// Maximum number of commands in one log entry.
pub const BATCH_COMMANDS_MAX: usize = 1_024;
/// While batches with a total of N commands are in flight, another batch is sent only if it has at least N divided by
/// this number.
pub const BATCH_SHARE: usize = 2;
/// Pause between two commits of the leases that the leader has renewed in memory, in milliseconds.
pub const LEASE_RENEWALS_GATHER_MS: u64 = 50;
/// Interval at which a member measures the round trip to each other one, in milliseconds.
pub const PEER_PROBE_MS: u64 = 1_000;
/// The longest round trip that is measured, in milliseconds; a longer one counts as a failure.
pub const PEER_ROUND_TRIP_MS_MAX: u64 = 3_000;
/// A confirmation of leadership that served at least this many readers makes the next one wait for as many.
pub const READS_MANY: usize = 8;
/// The longest time that such a confirmation waits for more readers, in milliseconds.
pub const READS_GATHER_MS_MAX: u64 = 1;
/// Maximum size of the commands of one log entry, in bytes; a single larger command gets an entry of its own.
pub const BATCH_BYTES_MAX: usize = 1 << 20;
/// Maximum number of log entries that one node's proposer has in flight.
pub const BATCHES_IN_FLIGHT_MAX: usize = 4;
/// Maximum number of reads that wait for one confirmation of leadership; further callers wait for a place in the queue.
pub const READS_WAITING_MAX: usize = 8_192;
/// Timeout for confirming leadership for a read, in milliseconds.
pub const READ_MS_MAX: u64 = 3_000;
/// Pause before the second attempt if there was no leader, in milliseconds; the election of a leader ends it early.
pub const RETRY_PAUSE_MS: u64 = 10;
/// The longest pause between two attempts, in milliseconds; each pause is twice as long as the previous one.
pub const RETRY_PAUSE_MS_MAX: u64 = 160;
/// Interval at which a node that connects to another one checks if that one has moved, in milliseconds.
pub const MOVED_POLL_MS: u64 = 20;
/// Timeout for connecting to the leader, in milliseconds.
pub const CONNECT_MS_MAX: u64 = 500;
/// The longest round trip between two nodes for which timeouts allow, in milliseconds: around the earth, with detours.
pub const ROUND_TRIP_MS_MAX: u64 = 400;
/// Number of round trips of a call that has to open its link: TCP, TLS, the hello, and the call itself.
pub const CALL_ROUND_TRIPS: u32 = 4;
/// A restarted node that calls from another address is accepted if its old connections stay silent for this long, in
/// milliseconds: several heartbeats, and less than [`CONNECT_MS_MAX`].
pub const MOVED_SILENCE_MS: u64 = 300;
/// Time that the connections from a node's old address have to finish their calls, in milliseconds.
pub const MOVED_LINKS_MS: u64 = 1_000;
/// Number of times that a process announces its address above a higher announcement of its own key.
pub const ADDRESS_OVERRIDES_MAX: u32 = 8;
/// Interval at which a node finds out under which address others reach it, in milliseconds.
pub const ADDRESS_POLL_MS: u64 = 100;
/// Port of the datagram socket by which a node asks the kernel for a route; nothing is sent to it (RFC 863).
pub const ROUTE_PORT: u16 = 9;
/// Timeout for resolving the host name of a seed, in milliseconds.
pub const RESOLVE_MS_MAX: u64 = 2_000;
/// The shortest pause between two attempts to reach members that are not alive, in milliseconds.
pub const CONTACT_PAUSE_MS: u64 = 100;
/// The longest such pause, in milliseconds.
pub const CONTACT_PAUSE_MS_MAX: u64 = 5_000;
/// Number of closed connections of other nodes whose last writes a leader remembers.
pub const CLOSED_RECEIPTS_MAX: usize = 64;
/// Size of the largest answer that it remembers, in bytes.
pub const RECEIPT_BYTES_MAX: usize = 64 << 10;
/// The longest time that a node asks a leader for the outcome of a write after their connection broke, in milliseconds.
pub const OUTCOME_MS_MAX: u64 = 2_000;
/// Maximum number of forwarded requests that one connection has in progress.
pub const FORWARDED_PER_CONNECTION_MAX: usize = 256;
/// The longest text in the header of a snapshot (the declaration), in bytes.
pub const SNAPSHOT_TEXT_BYTES_MAX: usize = 1_048_576;
/// The largest named section of a snapshot, in bytes.
pub const SNAPSHOT_SECTION_BYTES_MAX: usize = 256 * 1024 * 1024;
/// A part of a snapshot ends once its keys take this many bytes.
pub const SNAPSHOT_PART_BYTES: usize = 4 << 20;
/// The largest chunk of a section, in bytes; a reader allocates at most this much before the data arrives.
pub const SNAPSHOT_CHUNK_BYTES_MAX: usize = 65_536;
/// The longest name or URL of a member that was added by name, in bytes.
pub const ROSTER_TEXT_BYTES_MAX: usize = 1_024;
/// Maximum number of URLs of each kind of such a member.
pub const ROSTER_URLS_MAX: usize = 32;
/// Pause between two attempts of a member to introduce itself to the others, in milliseconds.
pub const INTRODUCTION_PAUSE_MS: u64 = 100;
/// A member that was added gives up joining if no other member responds for this long, in milliseconds (etcd:
/// `GetClusterFromRemotePeers`).
pub const JOIN_SILENCE_MS_MAX: u64 = 10_000;
/// Timeout for one request of an introduction, in milliseconds.
pub const INTRODUCTION_MS_MAX: u64 = 5_000;
/// The largest request or response of an introduction, in bytes: enough for a cluster file with the maximum number of
/// initial members.
pub const INTRODUCTION_BYTES_MAX: usize = 4 << 20;
/// The largest TLS ClientHello that is read to distinguish nodes from other clients, in bytes.
pub const CLIENT_HELLO_BYTES_MAX: usize = 8 << 10;
/// Interval at which an incomplete ClientHello is read again, in milliseconds.
pub const CLIENT_HELLO_POLL_MS: u64 = 5;
/// Time that a member must have been connected to count as healthy in a membership change, in milliseconds. etcd
/// requires five seconds from the first connection, which comes before a node learns of another one by gossip.
pub const MEMBER_HEALTHY_MS: u64 = 4_500;
/// Interval at which a member checks that it has not been removed, in milliseconds.
pub const ROSTER_POLL_MS: u64 = 250;
/// The longest time that a removed member waits to leave the Raft membership before it exits, in milliseconds.
pub const REMOVED_MS_MAX: u64 = 5_000;
/// Maximum number of node records of a cluster, those of evicted nodes included. Where a cluster has that many, a node that
/// joins takes the place of the one that was evicted first.
pub const NODES_MAX: usize = 1_024;
/// Maximum number of permits to join at the same time, those of unused tokens included.
pub const JOIN_PERMITS_MAX: usize = 1_024;
/// Maximum number of records of machines that joined as untrusted nodes. Where a cluster has that many, a machine that joins
/// takes the place of one that was removed.
pub const UNTRUSTED_NODES_MAX: usize = 4_096;
/// Maximum number of ranges of addresses from which the machines of one token may join.
pub const JOIN_RANGES_MAX: usize = 16;
/// Maximum number of connections that an untrusted node has open to one member.
pub const UNTRUSTED_CONNECTIONS_MAX: usize = 8;
/// The largest frame between an untrusted node and a member, in bytes.
pub const UNTRUSTED_FRAME_BYTES_MAX: usize = 1 << 20;
/// The longest time that a member delays its answer to an untrusted node for which nothing has changed. It is below
/// [`JOIN_ANSWER_MS_MAX`].
pub const STANDING_WAIT: Duration = Duration::from_secs(15);
/// The shortest pause between two requests of an untrusted node for its standing.
pub const STANDING_PAUSE: Duration = Duration::from_millis(100);
/// The longest such pause, while no member answers.
pub const STANDING_PAUSE_MAX: Duration = Duration::from_secs(2);
/// Default validity of a join token.
pub const JOIN_TOKEN_VALID: Duration = Duration::from_secs(3_600);
/// The longest validity of a join token.
pub const JOIN_TOKEN_VALID_MAX: Duration = Duration::from_secs(30 * 86_400);
/// Time without a message from a node after which a new machine may replace it, if gossip has not reported that node as
/// dead. A running node connects to a new leader much sooner.
pub const REPLACEMENT_SILENCE_MIN: Duration = Duration::from_secs(10);
/// Time for which an expired permit is kept, so that the machine that presents it learns that it has expired.
pub const JOIN_PERMIT_KEPT_MS: u64 = 86_400_000;
/// Difference between the clocks of a cluster and of a machine up to which the machine may join, in milliseconds.
pub const JOIN_CLOCK_SKEW_MS_MAX: u64 = 300_000;
/// The largest message of a machine that joins, in bytes.
pub const JOIN_REQUEST_BYTES_MAX: usize = 16 << 10;
/// The largest answer to it, which contains the cluster file and all members, in bytes.
pub const JOIN_ANSWER_BYTES_MAX: usize = 4 << 20;
/// Timeout for the connection with which a node checks that it reaches a machine that joins, in milliseconds.
pub const JOIN_PROBE_MS_MAX: u64 = 3_000;
/// Timeout for the answer to a machine that joins, in milliseconds.
pub const JOIN_ANSWER_MS_MAX: u64 = 20_000;
/// Interval at which a node that does not replicate the log compares its list of members with others, in milliseconds.
pub const DIRECTORY_POLL_MS: u64 = 500;
/// Interval at which the leader checks whether a removed node has the secret that signs logins, in milliseconds.
pub const LOGIN_SECRET_POLL_MS: u64 = 500;
/// Validity of the CA of the HTTPS API.
pub const HTTPS_CA_VALID: Duration = Duration::from_secs(10 * 365 * 86_400);
/// Remaining validity at which the cluster replaces that CA.
pub const HTTPS_CA_ROTATE_BEFORE: Duration = Duration::from_secs(2 * 365 * 86_400);
/// Number of former CAs by which clients can still verify a node. Each adds an intermediate certificate to the node's own,
/// and webpki accepts six.
pub const HTTPS_FORMER_CAS_MAX: usize = 5;
/// Validity of a node's certificate for the HTTPS API.
pub const HTTPS_CERTIFICATE_VALID: Duration = Duration::from_secs(365 * 86_400);
/// Time before its issue from which on that certificate is valid, because clocks differ.
pub const HTTPS_CERTIFICATE_BACKDATED: Duration = Duration::from_secs(30 * 86_400);
/// Age at which a node renews that certificate.
pub const HTTPS_CERTIFICATE_RENEWED: Duration = Duration::from_secs(86_400);
/// Number of interface addresses in that certificate. A machine with Kubernetes may have one for each Service.
pub const HTTPS_INTERFACE_ADDRESSES_MAX: usize = 64;
/// Interval at which a node looks for another CA in its state, and for another announced address.
pub const HTTPS_POLL: Duration = Duration::from_millis(500);
/// Interval at which a node that has no CA yet looks for the first one.
pub const HTTPS_FIRST_CA_POLL: Duration = Duration::from_millis(100);
/// Time after its start for which a node waits for the first CA.
pub const HTTPS_FIRST_CA_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which a node asks the leader for the CA, and reads its host name and the addresses of its interfaces.
pub const HTTPS_REFRESH: Duration = Duration::from_secs(5);
/// The longest time for which a login waits for the first CA, and a rotation for the leader.
pub const HTTPS_CA_WAIT_MAX: Duration = Duration::from_secs(5);
/// The longest time for a node to report its certificate.
pub const HTTPS_REPORT_MAX: Duration = Duration::from_millis(1_500);
/// Number of nodes that are asked for their certificates at once.
pub const HTTPS_REPORTS_AT_ONCE: usize = 128;
/// Number of nodes whose addresses a join token contains.
pub const JOIN_TOKEN_NODES_MAX: usize = 3;
/// A node that becomes unreachable this many times within [`FLAPPING_WINDOW_MS`] is quarantined as flapping.
pub const FLAPPING_LOSSES: usize = 4;
/// The window in which a node's failures are counted, in milliseconds.
pub const FLAPPING_WINDOW_MS: u64 = 600_000;
/// Time after a planned start within which a node's return does not count as the end of a failure, in milliseconds.
pub const PLANNED_RETURN_MS: u64 = 60_000;
/// Time that a node quarantined as flapping must stay alive before it is released, in milliseconds.
pub const QUARANTINE_ALIVE_MS: u64 = 600_000;
/// The least time between two role changes of one node, in milliseconds. Replacing a failed voter and admitting a node
/// are exempt.
pub const ROLE_CHANGE_INTERVAL_MS: u64 = 60_000;
/// Maximum number of log entries in one append.
pub const APPEND_ENTRIES_MAX: u64 = 512;
/// Bytes of commands that are applied before the other tasks of the thread get their turn: some milliseconds.
pub const APPLY_BYTES_PER_TURN: usize = 256 * 1024;
/// Number of commands about members after which such a turn ends with the present entry. They are short, but each copies
/// all members or verifies signatures.
pub const APPLY_MEMBER_COMMANDS_PER_TURN: usize = 16;
/// Number of log entries that are kept behind a checkpoint, so that a node that was down for a short time needs no
/// checkpoint.
pub const ENTRIES_KEPT_BEHIND_CHECKPOINT: u64 = 2_000;
/// Back-off of a leader from an unreachable follower, in openraft's notation: it doubles up to the last value.
pub const RAFT_BACKOFF: &str = "20ms 40ms ...200ms";
/// The longest time that a write looks for a leader before it fails, in milliseconds.
pub const WRITE_TIMEOUT_MS: u64 = 5_000;
/// The log must have grown by this many bytes before a checkpoint is written.
pub const CHECKPOINT_LOG_BYTES_MIN: u64 = 16 << 20;
/// A checkpoint is written at the latest when the log has grown by the size of the state and this many bytes.
pub const CHECKPOINT_LOG_BYTES_MAX: u64 = 128 << 20;
/// Bytes of a checkpoint that are written before the writer pauses.
pub const CHECKPOINT_PIECE_BYTES: u64 = 1 << 20;
/// Length of such a pause, as a multiple of the time spent writing.
pub const CHECKPOINT_RESTS_PER_WORK: u32 = 3;
/// The largest declaration or cluster file, in bytes: a thousand times what one needs.
pub const DECLARATION_BYTES_MAX: usize = 1_048_576;
/// The longest duration in a declaration: a hundred years, which can be added to any clock without overflow.
pub const DECLARED_DURATION_MAX: std::time::Duration = std::time::Duration::from_secs(100 * 365 * 86_400);
/// The longest name of a cluster, strategy, API, topology or initial member, in bytes (a DNS label, RFC 1035 §2.3.4).
pub const DECLARED_NAME_BYTES_MAX: usize = 63;

/// Default size of a segment of the node's log, in bytes. An idle node has two segments (the one in use and a prepared
/// one), so it takes twice this much disk space.
pub const LOG_SEGMENT_BYTES_DEFAULT: u32 = 32 * 1024 * 1024;
/// Default size of the log's cache of payloads that are on the disk, in bytes. Consensus keeps the same entries decoded
/// ([`LOG_RECENT_BYTES_MAX`]), and reads those first.
pub const LOG_CACHE_BYTES_DEFAULT: usize = 0;
/// Maximum number of bytes that wait for the log's writer; beyond it an append is refused, so the caller waits first.
pub const LOG_PENDING_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of bytes that the log's writer covers with one sync; with more, the first entries would wait for the
/// last.
pub const LOG_BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The largest payload of one log entry, in bytes.
pub const LOG_ENTRY_BYTES_MAX: usize = 64 * 1024 * 1024;
const _: () = assert!(
    LINK_FRAME_BYTES_MAX <= LOG_ENTRY_BYTES_MAX,
    "what is sent can be stored"
);
/// The largest value of one metadata slot of the log, in bytes; the header of every segment repeats all slots.
pub const LOG_METADATA_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of queued metadata values that wait for the sync of a later change; beyond it they get a sync of
/// their own.
pub const LOG_LAZY_METADATA_MAX: usize = 1024;
/// Bytes of a segment that are read from disk at a time.
pub const LOG_READ_CHUNK_BYTES: usize = 1024 * 1024;

/// Maximum size of the content that the aliases of one YAML document expand to, and of what its anchors keep, in bytes.
pub const ALIAS_BYTES_MAX: usize = DOCUMENT_BYTES_MAX;
/// The most significant digits of one number in a document.
pub const NUMBER_DIGITS_MAX: usize = 1024;
/// The largest power of ten, positive or negative, that one number in a document is scaled by.
pub const NUMBER_EXPONENT_MAX: i64 = 1_000_000_000;
/// Pause before a co-signature that could not be committed is tried again, in milliseconds.
pub const WITNESS_RETRY_MS: u64 = 500;
/// Number of the newest blocks that a node checks for missing co-signatures of its own.
pub const WITNESSED_BLOCKS_MAX: u64 = 256;
/// The shortest pause between two attempts to bootstrap a cluster, in milliseconds.
pub const BOOTSTRAP_PAUSE_MS: u64 = 50;
/// The longest such pause, in milliseconds, while the initial members report nothing new.
pub const BOOTSTRAP_PAUSE_MS_MAX: u64 = 1_000;
/// The longest such pause while too few initial members confirm this node's disk, in milliseconds. If the others
/// bootstrap the cluster meanwhile, and the state lasts, they treat this node as a voter that lost its disk.
pub const BOOTSTRAP_UNCONFIRMED_PAUSE_MS_MAX: u64 = 150;
/// Time that an initial member that could vote already waits for more initial members than a majority, in milliseconds;
/// they confirm the identity of its disk to members that start later.
pub const BOOTSTRAP_GRACE_MS: u64 = 5_000;
/// The longest pause between two such attempts while another node refuses this one, in milliseconds.
pub const BOOTSTRAP_REFUSED_PAUSE_MS_MAX: u64 = 2_000;
/// Least time after its own start at which a node considers another one dead that never sent it anything, in milliseconds.
pub const FIRST_CONTACT_GRACE_MS: u64 = 3_000;
/// The longest reason for a recovery, in bytes: it has to fit into a block of the chain.
pub const RECOVERY_REASON_BYTES_MAX: usize = 8 << 10;
/// Maximum number of log entries that a node may lack to count as caught up.
pub const CAUGHT_UP_LAG_MAX: u64 = 99;
/// Maximum number of successive plans of a leader in one tick.
pub const PLANS_PER_TICK_MAX: usize = 16;
/// Timeout for a future voter to acknowledge the committed log entries, in milliseconds.
pub const ACKNOWLEDGES_MS_MAX: u64 = 1_000;
/// Timeout for a change of the Raft membership, in milliseconds; then the leader plans again.
pub const MEMBERSHIP_CHANGE_MS_MAX: u64 = 3_000;
/// Maximum number of leases that a leader expires in one tick.
pub const LEASES_EXPIRED_PER_TICK_MAX: usize = 1_024;
/// Size of the older versions and events in the keyspace above which the leader compacts, in bytes.
pub const HISTORY_BYTES_MAX: u64 = 64 << 20;
/// Number of events in the keyspace above which the leader compacts.
pub const HISTORY_EVENTS_MAX: usize = 200_000;
/// Number of versions that are kept of each resource, the present one included. It decides the replicated state, so
/// another value needs a feature level.
pub const RESOURCE_VERSIONS_MAX: usize = 10;
/// Size of the earlier versions of all resources, in bytes. Another value needs a feature level too.
pub const RESOURCE_VERSIONS_BYTES_MAX: u64 = 64 << 20;
/// Number of fields that the difference between two versions of a resource shows.
pub const DIFFERENCES_MAX: usize = 100;
/// Length at which a text in such a difference is cut, in bytes.
pub const DIFFERENCE_TEXT_BYTES_MAX: usize = 4_096;
/// Time without a message from a quorum, or from a leader, after which a node reports that there is none, in
/// milliseconds; but no sooner than after [`SILENT_HEARTBEATS_MIN`].
pub const QUORUM_SILENCE_MS_MAX: u64 = 2_000;
/// Time for which a node relies on its last check that its state is kept up to date, in milliseconds.
pub const CURRENT_STATE_MS: u64 = 250;
/// Interval at which a watcher on a node without news checks that the node still receives the log, in milliseconds.
pub const REPLICATION_POLL_MS: u64 = 3_000;
/// Timeout for a request that is forwarded to the leader, in milliseconds.
pub const ROLE_REQUEST_MS_MAX: u64 = 10_000;
/// The longest time that the leader retries a request whose obstacle passes by itself (nodes that it has not heard from
/// yet), in milliseconds.
pub const ROLE_REQUEST_SETTLE_MS_MAX: u64 = 5_000;
/// The longest time that a client may wait until its request is carried out, in milliseconds.
pub const ROLE_REQUEST_WAIT_MS_MAX: u64 = 120_000;
/// A client stops waiting for the desired topology after the leader has had nothing to do about it for this long, in
/// milliseconds.
pub const STUCK_MS: u64 = 2_000;
/// Interval at which the progress of such a request is checked, in milliseconds.
pub const ROLE_REQUEST_POLL_MS: u64 = 50;
/// Maximum number of connections that the control socket serves at once, and of those of the HTTP API on TCP. A further
/// one takes the place of an idle one, or waits.
pub const CONNECTIONS_MAX: usize = 1_024;
/// Timeout for the header of an HTTP/1.1 request after its first byte, in milliseconds.
pub const HEADER_MS_MAX: u64 = 10_000;
/// Maximum number of open requests of one HTTP/2 connection, on every listener. etcd has no limit, and its clients keep a
/// request open for each lock or election that they wait for.
pub const HTTP2_STREAMS_MAX: u32 = 1 << 20;
/// Maximum number of requests of one HTTP/2 connection that are cancelled before the server has begun them. A client may
/// cancel all its requests at once, and beyond this limit the connection is closed.
pub const HTTP2_CANCELLED_STREAMS_MAX: usize = HTTP2_STREAMS_MAX as usize;
/// Maximum number of requests of one HTTP/2 connection that the server refuses because of frames that it did not expect,
/// in the whole life of the connection, which is closed then. Frames that cross an early response count, and connections
/// last for months; but a client that reads no responses makes the server store one for each.
pub const HTTP2_REFUSED_STREAMS_MAX: usize = HTTP2_STREAMS_MAX as usize;
/// Flow-control window of one HTTP/2 request, in bytes.
pub const HTTP2_STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// Flow-control window of one HTTP/2 connection, in bytes.
pub const HTTP2_CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// Idle time after which an HTTP/2 connection is pinged, and the timeout of the ping, in milliseconds.
pub const HTTP2_PING_MS: u64 = 20_000;
/// The longest time that a node that stops waits for a connection to close, in milliseconds.
pub const CONNECTION_CLOSE_MS_MAX: u64 = 1_000;
/// Number of gossip rounds without a message after which a node may be declared dead.
pub const SILENT_ROUNDS_MIN: u32 = 5;
/// Number of Raft's heartbeat intervals without a message after which a node may count as unreachable.
pub const SILENT_HEARTBEATS_MIN: u32 = 3;
/// Difference between two nodes' clocks above which a warning is shown, in milliseconds; it includes the delay of the
/// gossip by which they are compared.
pub const CLOCK_SKEW_MS_MAX: u64 = 30_000;
/// Interval at which a node measures its memory and its disk, in milliseconds.
pub const MEASURE_MS: u64 = 1_000;
/// Interval at which it announces them, and its clock, in milliseconds: every node receives each change of each other
/// one.
pub const ANNOUNCE_MEASURED_MS: u64 = 10_000;
/// Maximum length of the problem with its backups that a node announces, in characters.
pub const BACKUP_PROBLEM_CHARS_MAX: usize = 300;
/// Maximum number of events that a node remembers, and that it returns at once; the oldest ones are dropped.
pub const EVENTS_MAX: usize = 1_000;
/// Time in which another fall below [`DISK_FREE_BYTES_MIN`] on the same node counts as the same event, in milliseconds.
pub const LOW_DISK_EVENT_MS: u64 = 600_000;
/// Time that a voter has to answer before a status stops counting on it, in milliseconds.
pub const VOTER_ANSWER_MS_MAX: u64 = 200;
/// Pause before a node that could not write to its disk, or could not start for a reason that may pass, tries again, in
/// milliseconds.
pub const NODE_RETRY_MS: u64 = 5_000;
/// Free disk space of a node below which a warning is shown, in bytes. A checkpoint and the log behind it take as much
/// while they grow.
pub const DISK_FREE_BYTES_MIN: u64 = 256 << 20;
/// The longest time that a node waits for the leader's status of the cluster before it answers from its own state, in
/// milliseconds.
pub const STATUS_MS_MAX: u64 = 500;
/// The longest time in milliseconds for which a node that restarts its services is awaited, before it counts as lost.
pub const RESTART_MS_MAX: u64 = 10_000;

/// The longest time that an export waits until the newest blocks are co-signed, in milliseconds.
pub const WITNESS_MS_MAX: u64 = 1_000;
/// The longest time that a stopping leader waits until another node leads, in milliseconds.
pub const HAND_OVER_MS_MAX: u64 = 1_000;
/// It hands over only to a voter that has answered within this time, in milliseconds.
pub const SUCCESSOR_SILENCE_MS_MAX: u64 = 300;
/// Grace period for responses of a leader that has been superseded, in milliseconds.
pub const SUPERSEDED_GRACE_MS: u64 = 100;
/// The longest time that a node waits for a port that a killed process has not released yet, in milliseconds.
pub const BIND_MS_MAX: u64 = 5_000;
/// Bytes by which a message to the etcd API may exceed the request limit and still be read (etcd: 512 KiB).
pub const ETCD_REQUEST_ROOM_BYTES: usize = 512 * 1024;
/// Approximate memory of an entry of the keyspace besides its key and value, in bytes.
pub const KEYSPACE_ENTRY_BYTES: u64 = 300;
/// The largest response of the etcd API, in bytes; clients accept the maximum of a signed 32-bit number.
pub const ETCD_ANSWER_BYTES_MAX: usize = i32::MAX as usize;
/// Maximum number of compares, and of operations in each branch, of a transaction of the etcd API (etcd's default).
pub const ETCD_TXN_OPS_MAX: usize = 128;
/// The shortest TTL of a lease of the etcd API, in seconds; shorter ones are raised to it.
pub const ETCD_LEASE_TTL_S_MIN: i64 = 2;
/// Maximum number of keep-alives that one stream has in progress.
pub const ETCD_KEEP_ALIVES_IN_FLIGHT_MAX: usize = 256;
/// The longest time that the response headers of a stream of keep-alives wait for its first response, in milliseconds.
pub const ETCD_KEEP_ALIVE_HEADERS_MS_MAX: u64 = 100;
/// Maximum number of watches of one stream of the etcd API.
pub const ETCD_WATCHES_MAX: usize = 100_000;
/// Maximum number of event batches that are queued for one slow watch stream; the other events are read from the
/// keyspace later.
pub const ETCD_WATCH_QUEUE_BATCHES_MAX: usize = 4_096;
/// Bytes of queued events from which on a watch stream counts as slow.
pub const ETCD_WATCH_QUEUE_BYTES_MAX: usize = 8 << 20;
/// Number of events that are distributed to the watches of a node in one round; the events of one revision stay
/// together.
pub const ETCD_WATCH_ROUND_EVENTS_MAX: usize = 1_024;
/// Number of responses that a watch stream sends before it reads the client's next request.
pub const ETCD_WATCH_ANSWERS_PER_TURN: u32 = 64;
/// Bytes of a snapshot in one message of the etcd API (etcd: 32 KiB).
pub const ETCD_SNAPSHOT_PIECE_BYTES: usize = 32 * 1024;
/// Maximum number of such messages that are queued for a slow client.
pub const ETCD_SNAPSHOT_PIECES_WAITING_MAX: usize = 16;
/// Maximum number of snapshots that one node's etcd API writes at once.
pub const ETCD_SNAPSHOTS_MAX: usize = 2;
/// Approximate memory of an empty keyspace, in bytes.
pub const KEYSPACE_BYTES: u64 = 4_096;
/// Time without a leader after which a watch stream that requires one is canceled, in milliseconds (etcd: three
/// election timeouts).
pub const ETCD_NO_LEADER_MS: u64 = 3_000;
/// Time that a call of an etcd client waits for a node without a current copy of the users to catch up, in milliseconds.
pub const ETCD_CATCH_UP_MS_MAX: u64 = 500;
/// Interval at which the etcd API checks that its node's state is kept up to date, in milliseconds: shorter than
/// [`QUORUM_SILENCE_MS_MAX`], so that no interruption passes unnoticed between two calls.
pub const ETCD_CURRENT_STATE_POLL_MS: u64 = 1_000;
/// Maximum number of connections that one listener of the etcd API serves at once. A further one takes the place of an
/// idle one of HTTP/1.1, or waits.
pub const ETCD_CONNECTIONS_MAX: usize = 16_384;
/// Timeout for a transfer of leadership that a client requested, in milliseconds.
pub const LEADER_MOVES_MS_MAX: u64 = 3_000;
/// A response to a watch takes no further revision once its events have this many bytes.
pub const ETCD_WATCH_BATCH_BYTES: usize = DOCUMENT_BYTES_MAX;
/// Idle time after which a watch that asked for it gets a progress notification, in milliseconds (etcd: ten minutes).
pub const ETCD_WATCH_PROGRESS_MS: u64 = 600_000;
/// Default number of its own backups that a writer keeps.
pub const BACKUPS_KEPT: usize = 20;
/// The shortest time between two backups.
pub const BACKUP_EVERY_MIN: Duration = Duration::from_secs(1);
/// The first pause before a failed backup is retried; it doubles with each failure.
pub const BACKUP_RETRY_MIN: Duration = Duration::from_secs(1);
/// The longest such pause.
pub const BACKUP_RETRY_MAX: Duration = Duration::from_secs(300);
/// The longest name of a cluster or a writer in the name of a backup, in bytes; longer ones are truncated.
pub const BACKUP_LABEL_BYTES_MAX: usize = 60;

/// Time after which a node that left the control plane stops its components as soon as one other node serves the API;
/// until then it waits for all of the other nodes' components.
pub const COMPONENTS_KEPT_MAX: Duration = Duration::from_secs(60);
/// Interval at which a node compares the components that it runs with those that it should run.
pub const COMPONENTS_POLL: Duration = Duration::from_millis(100);
/// Interval of the readiness probes of a component that is not ready.
pub const COMPONENT_UNREADY_PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// Interval of the readiness probes of a component that is ready.
pub const COMPONENT_READY_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a running component is compared with the one that would be started now.
pub const COMPONENT_OUTDATED_POLL: Duration = Duration::from_secs(2);
/// Time that a working component has been outdated before it is restarted: by then all nodes have compared theirs and
/// know whose turn it is.
pub const COMPONENT_OUTDATED_MIN: Duration = Duration::from_secs(5);
/// Timeout for the response to a readiness probe.
pub const COMPONENT_PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Bytes that are read of such a response.
pub const COMPONENT_PROBE_BYTES_MAX: usize = 64 * 1024;
/// Number of consecutive failed probes after which a component is no longer ready. A change of the leader, which an API
/// server notices, takes about two.
pub const COMPONENT_FAILURE_THRESHOLD: u32 = 4;
/// Time without any response after which a running component is stopped and restarted.
pub const COMPONENT_SILENCE_MAX: Duration = Duration::from_secs(60);
/// The first pause before a component that exited is restarted; it doubles with each failure.
pub const COMPONENT_BACKOFF_MIN: Duration = Duration::from_millis(500);
/// The longest such pause.
pub const COMPONENT_BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Running time after which a component counts as stable and the pauses start from the first one again.
pub const COMPONENT_STABLE_AFTER: Duration = Duration::from_secs(60);
/// Time that a part of a node that other nodes restore may be unavailable before it is reported.
pub const COMPONENT_UNAVAILABLE_MAX: Duration = Duration::from_secs(15);
/// The longest time that a component may take to exit after a request to stop; then it is killed.
pub const COMPONENT_STOP_MAX: Duration = Duration::from_secs(5);
/// Size at which the log of a component is rotated, in bytes.
pub const COMPONENT_LOG_BYTES_MAX: u64 = 16 << 20;
/// Number of rotated logs of a component that are kept.
pub const COMPONENT_LOGS_KEPT: usize = 3;
/// Bytes of a log that are read at a time for a client.
pub const COMPONENT_LOG_PART_BYTES: u64 = 256 * 1024;
/// Interval at which a log that a client follows is checked for new lines.
pub const COMPONENT_LOG_POLL: Duration = Duration::from_millis(200);
/// Timeout for a call that another node forwards: draining a node evicts its Pods one after the other.
pub const FORWARDED_CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest message that explains why a component is not ready and what to do, in bytes.
pub const COMPONENT_DETAIL_BYTES_MAX: usize = 700;
/// The longest part of it that quotes the component's last output, in bytes.
pub const COMPONENT_OUTPUT_BYTES_MAX: usize = 300;
/// The largest default quota of a Kubernetes cluster's objects, in bytes; etcd recommends no more.
pub const KUBERNETES_QUOTA_BYTES_MAX: u64 = 8 << 30;
/// Percentage of the quota from which on a warning is shown.
pub const QUOTA_WARNING_PERCENT: u64 = 80;
/// Percentage of the quota below which puts are accepted again without an operator, where that is enabled.
pub const QUOTA_FREE_PERCENT: u64 = 90;
/// Interval at which the quota is checked.
pub const QUOTA_POLL: Duration = Duration::from_secs(5);
/// Maximum number of connections to the Kubernetes API that one node proxies at once; further ones wait to be accepted.
pub const KUBERNETES_CONNECTIONS_MAX: usize = 4_096;
/// Timeout for connecting to one API server before the next one is tried.
pub const KUBERNETES_CONNECT_MAX: Duration = Duration::from_millis(500);
/// The longest time that a client waits for an API server while none is ready.
pub const KUBERNETES_READY_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest wait for the TLS server name of a connection, which identifies a user's connection to Kubernetes.
pub const KUBERNETES_HELLO_MAX: Duration = Duration::from_secs(2);
/// The longest wait for a majority before a user's watch or other stream in Kubernetes begins.
pub const KUBERNETES_REVIEW_MAX: Duration = Duration::from_secs(3);
/// Time for which a node that is about to be paused accepts no connections to the Kubernetes API.
pub const KUBERNETES_LISTENER_PAUSE: Duration = Duration::from_secs(1);
/// Validity of the certificates of the control-plane components.
pub const KUBERNETES_LEAF_VALID: Duration = Duration::from_secs(30 * 86_400);
/// Age at which these certificates are renewed.
pub const KUBERNETES_LEAF_RENEWED: Duration = Duration::from_secs(10 * 86_400);
/// Validity of the CAs of a Kubernetes cluster.
pub const KUBERNETES_CA_VALID: Duration = Duration::from_secs(10 * 365 * 86_400);
/// Remaining validity of the CAs at which the cluster starts to rotate them by itself.
pub const KUBERNETES_CA_ROTATE_BEFORE: Duration = Duration::from_secs(365 * 86_400);
/// Default length of each half of such a rotation: no certificate of a component is valid for longer.
pub const KUBERNETES_OVERLAP: Duration = KUBERNETES_LEAF_VALID;
/// Length of each half after a node was removed that had the CAs. Tokens of service accounts are renewed within it.
pub const KUBERNETES_OVERLAP_REMOVED: Duration = Duration::from_secs(3_600);
/// The shortest length of each half: the components have to be restarted with the new CAs, one after the other.
pub const KUBERNETES_OVERLAP_MIN: Duration = Duration::from_secs(15);
/// The longest validity of a user's certificate.
pub const KUBERNETES_USER_VALID_MAX: Duration = Duration::from_secs(365 * 86_400);
/// Interval at which a leader handles the requests of the kubelets and updates the Node objects.
pub const KUBERNETES_NODES_POLL: Duration = Duration::from_secs(1);
/// Validity of the certificate that a leader uses for the Kubernetes API; it is renewed after half of that.
pub const KUBERNETES_LEADER_VALID: Duration = Duration::from_secs(86_400);
/// Timeout for a response of the Kubernetes API to the leader.
pub const KUBERNETES_ANSWER_MAX: Duration = Duration::from_secs(10);
/// The largest response of the Kubernetes API that the leader reads, in bytes.
pub const KUBERNETES_ANSWER_BYTES_MAX: usize = 64 << 20;
/// Interval at which a node sets up its part of the Pod network again.
pub const POD_NETWORK_POLL: Duration = Duration::from_secs(60);
/// Interval at which a leader checks that every node that may need the keys of the Kubernetes cluster can decrypt them.
pub const KUBERNETES_KEYS_POLL: Duration = Duration::from_millis(500);

/// The shortest time after its last answered renewal at which a node's fenced work is dead; it grows with the declared
/// election timeout.
pub const FENCE_HOLD_MIN: Duration = Duration::from_secs(20);
/// The shortest such time that a guard accepts. Tests use short ones.
pub const FENCE_HOLD_SHORTEST: Duration = Duration::from_millis(100);
/// The longest time for which the assignment of work waits until its node is fenced. An API server waits for 10 seconds.
pub const FENCED_WITHIN: Duration = Duration::from_secs(8);
/// The longest time for the answer to an API server that assigns a Pod. An API server waits for 10 seconds at most.
pub const BINDING_REVIEW_MAX: Duration = Duration::from_secs(9);
/// Interval at which a guard without a lease looks for one.
pub const GUARD_POLL: Duration = Duration::from_millis(100);
/// Age at which a guard's report no longer counts.
pub const GUARD_REPORT_MAX: Duration = Duration::from_secs(1);
/// The longest time that a guard may take to prove at its start that it can kill.
pub const GUARD_PROOF_MAX: Duration = Duration::from_secs(10);
/// Number of times that one kill lists the processes of a group that keeps forking.
pub const GUARD_KILL_ROUNDS_MAX: usize = 20;

/// The most users, roles, bindings and tokens of a cluster together.
pub const ACCESS_OBJECTS_MAX: usize = 10_000;
/// The most bytes of their documents together. A node that does not replicate fetches them in one answer.
pub const ACCESS_BYTES_MAX: usize = 4 << 20;
/// The most objects that one change writes.
pub const ACCESS_EDITS_MAX: usize = 1_000;
/// The most SSH keys of a user.
pub const ACCESS_KEYS_MAX: usize = 32;
/// The most combinations of group, resource and name in the rules of one role.
pub const ACCESS_ROLE_PERMISSIONS_MAX: usize = 10_000;
/// The most such combinations in all bound roles; users with the same roles count once.
pub const ACCESS_PERMISSIONS_MAX: usize = 200_000;
/// Age at which a node confirms its users and roles with a majority again before it uses them.
pub const ACCESS_CONFIRMED_FOR: Duration = Duration::from_millis(400);
/// The longest time for that confirmation.
pub const ACCESS_CONFIRMATION_MAX: Duration = Duration::from_millis(500);
/// The same in a cluster with users, unless the confirmation before has failed.
pub const ACCESS_FIRST_CONFIRMATION_MAX: Duration = Duration::from_millis(1_500);
/// The shortest time between two confirmations, however many callers are refused.
pub const ACCESS_CONFIRMATION_PAUSE: Duration = Duration::from_millis(10);
/// The same on a node that does not replicate, where each is a log entry; and the time after which a node asks if it is one.
pub const ACCESS_FETCH_PAUSE: Duration = Duration::from_millis(100);
/// Interval at which a node confirms them although nobody asks, so that it has them when it loses the majority.
pub const ACCESS_IDLE_CONFIRMED_FOR: Duration = Duration::from_secs(60);
/// Time without a majority after which a node serves resources on its control socket only.
pub const ACCESS_UNCONFIRMED_MAX: Duration = Duration::from_secs(10);
/// Number of times that a change is tried again after another one came first.
pub const ACCESS_CHANGE_ATTEMPTS_MAX: usize = 32;
