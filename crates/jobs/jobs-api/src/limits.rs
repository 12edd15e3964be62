//! The limits of the API.

use std::time::Duration;

use revoada_net::backoff::Backoff;

/// The largest body with a job: its JSON, its file and the file's variables.
pub(crate) const JOB_BODY_BYTES_MAX: usize = 3 * revoada_scheduler::limits::JOB_BYTES_MAX;
/// The largest body of any other request. JSON may spell one byte of a variable with six.
pub(crate) const BODY_BYTES_MAX: usize = 8 * revoada_scheduler::limits::VARIABLE_BYTES_MAX;
/// The largest body that is parsed on the runtime's own thread.
pub(crate) const BODY_BYTES_INLINE_MAX: usize = 16 << 10;
/// The longest time that a client may take to send a body.
pub(crate) const BODY_WAIT_MAX: Duration = Duration::from_secs(60);
/// The most threads that parse, plan and render at a time.
pub(crate) const WORKERS_MAX: usize = 4;
/// The most requests in progress, with blocking queries and streams.
pub(crate) const REQUESTS_MAX: usize = 8_192;
/// The wait of a blocking query that names none.
pub(crate) const QUERY_WAIT_DEFAULT: Duration = Duration::from_secs(300);
/// The longest wait of a blocking query.
pub(crate) const QUERY_WAIT_MAX: Duration = Duration::from_secs(600);
/// The longest filter.
pub(crate) const FILTER_BYTES_MAX: usize = 4 << 10;
/// The deepest nesting in a filter.
pub(crate) const FILTER_DEPTH_MAX: usize = 32;
/// The largest compiled regular expression in a filter.
pub(crate) const FILTER_REGEX_BYTES_MAX: usize = 64 << 10;
/// The most commits whose events are kept.
pub(crate) const EVENT_BATCHES_KEPT: usize = 512;
/// The most events that are kept, beside those of the newest commit.
pub(crate) const EVENTS_KEPT: usize = 16_384;
/// The most events in one line of a stream.
pub(crate) const EVENTS_PER_LINE_MAX: usize = 512;
/// The most topics of one stream.
pub(crate) const EVENT_TOPICS_MAX: usize = 256;
/// Time between two signs of life in an idle stream.
pub(crate) const STREAM_HEARTBEAT: Duration = Duration::from_secs(30);
/// The longest wait for the head of an agent's response. A restart takes the task's `kill_timeout`.
pub(crate) const AGENT_WAIT_MAX: Duration = Duration::from_secs(60);
/// The most matches of a search by prefix, in each context.
pub(crate) const PREFIX_MATCHES_MAX: usize = 20;
/// The most matches of a fuzzy search, in each context.
pub(crate) const FUZZY_MATCHES_MAX: usize = 100;
/// The longest reference in a line of the audit log.
pub(crate) const AUDIT_REFERENCE_CHARS_MAX: usize = 512;

/// The time before a drain moves anything. `nomad node drain` tells only what changes after its first check.
pub(crate) const DRAIN_PAUSE: Duration = Duration::from_secs(1);
/// The longest wait for the sizes of volumes. Those of nodes that have not answered by then are unknown.
pub(crate) const VOLUME_SIZES_WAIT_MAX: Duration = Duration::from_secs(5);
/// The most nodes that are asked for those at a time.
pub(crate) const VOLUME_SIZES_NODES_MAX: usize = 32;
/// The longest answer of a node with those.
pub(crate) const VOLUME_SIZES_BYTES_MAX: usize = 1 << 20;
/// The longest wait for a node to compare a volume with the files of deploys.
pub(crate) const DEPLOYED_FILES_WAIT_MAX: Duration = Duration::from_secs(20);
/// The largest answer to that.
pub(crate) const DEPLOYED_FILES_BYTES_MAX: usize = 1 << 20;
/// The longest wait of an import for the start of its archive.
pub(crate) const UPLOAD_WAIT_MAX: Duration = Duration::from_secs(15);
/// The longest standstill of the archive of a move or an import.
pub(crate) const TRANSFER_STALL_MAX: Duration = Duration::from_secs(300);
/// The pauses before a step of those is repeated.
pub(crate) const TRANSFER_PAUSES: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(30));
/// The longest wait for a node to delete a volume.
pub(crate) const VOLUME_DELETE_WAIT_MAX: Duration = Duration::from_secs(240);
/// The longest wait for the measurements of nodes. Those of nodes that have not answered by then are left out.
pub(crate) const USAGE_WAIT_MAX: Duration = Duration::from_secs(2);
/// The most nodes that are asked for those at a time.
pub(crate) const USAGE_NODES_MAX: usize = 64;
/// The longest answer of a node with those.
pub(crate) const USAGE_BYTES_MAX: usize = 4 << 20;
/// The most events of jobs in one answer.
pub(crate) const JOB_EVENTS_MAX: usize = 500;
/// The most addresses in the report of a group.
pub(crate) const GROUP_ADDRESSES_MAX: usize = 16;
/// The longest wait of a submission for a node to pull the image of a service with a mirrored volume.
pub(crate) const IMAGE_VOLUMES_WAIT_MAX: Duration = Duration::from_secs(15);
/// The longest wait of a submission for the nodes' answers about its host paths. A client gives up after 30 s.
pub(crate) const HOST_PATHS_WAIT_MAX: Duration = Duration::from_secs(10);
/// The most nodes that are asked for those at a time.
pub(crate) const HOST_PATHS_NODES_MAX: usize = 64;
/// The longest wait of a submission for a node to count the files of a volume that is to be mirrored.
pub(crate) const FOOTPRINT_WAIT_MAX: Duration = Duration::from_secs(15);
/// The longest wait for a node to ask its container engine. The node gives up after 15 s, and a client after 30 s.
pub(crate) const ENGINE_CHECK_WAIT_MAX: Duration = Duration::from_secs(22);
/// The longest wait for the heartbeat with the result of that.
pub(crate) const ENGINE_REPORT_WAIT_MAX: Duration = Duration::from_secs(3);
/// The longest wait for the checks of all machines. Nodes that have not answered by then count as unreachable.
pub(crate) const MACHINE_CHECKS_WAIT_MAX: Duration = Duration::from_secs(20);
/// The most nodes that are asked for those at a time.
pub(crate) const MACHINE_CHECKS_NODES_MAX: usize = 64;
