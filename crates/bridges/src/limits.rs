//! Limits of the bridges. The unit is the last part of the name, or in the type.

use std::time::Duration;

/// Number of keys in one page of a range.
pub const ETCD_PAGE_KEYS: i64 = 256;
/// Maximum number of invalid keys that are remembered by name.
pub const ETCD_UNREADABLE_KEYS_MAX: usize = 1_000;
/// Interval of progress requests on a watch, and so the maximum age of the mirror.
pub const ETCD_PROGRESS_EVERY: Duration = Duration::from_secs(1);
/// Time without a message after which a watch is opened again on another member.
pub const ETCD_SILENCE_MAX: Duration = Duration::from_secs(5);
/// Time for resuming a broken watch before readers are told about it.
pub const ETCD_RESUME_MAX: Duration = Duration::from_secs(1);
/// Delay before trying a member that lately had no leader, after those that may have one.
pub const ETCD_TURN: Duration = Duration::from_millis(100);
/// Time limit for one write; an etcd without a majority answers after 7 seconds by itself.
pub const ETCD_WRITE_MAX: Duration = Duration::from_secs(10);
/// Time limit for the watch to deliver a write that etcd has confirmed.
pub const ETCD_WATCH_DELAY_MAX: Duration = Duration::from_secs(10);
/// Time limit for the first contact with the other system, if the backend may also open without it.
pub const FIRST_CONTACT_MAX: Duration = Duration::from_secs(2);
/// Maximum number of simultaneous deletions in a restore; each may have to wait for its resource to stop.
pub const RESTORE_DELETES_MAX: usize = 256;
/// Maximum number of connections that a node keeps to one HTTP server; to a Nomad it never has more. A Nomad agent
/// accepts 100 from one address (`http_max_conns_per_client`), so 16 nodes behind one address leave some to others.
pub const HTTP_CONNECTIONS_MAX: usize = 5;
/// Pause before the second attempt to reach another system; doubled after each failure.
pub const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Longest pause between two attempts.
pub const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);
/// Time limit for a call to systemd, which answers nothing while it reloads its unit files or starts many units.
pub const SYSTEMD_ANSWER_MAX: Duration = Duration::from_secs(60);
/// Maximum number of simultaneous calls to systemd; the bus refuses those above its own limit.
pub const SYSTEMD_CALLS_MAX: usize = 64;
/// Maximum number of unfinished jobs; above some 500 systemd loses its connection to the bus.
pub const SYSTEMD_JOBS_MAX: usize = 256;
/// Number of signals that a listener may fall behind before it has to read the whole state again.
pub const SYSTEMD_SIGNALS_MAX: usize = 8_192;
/// Maximum number of unfinished stop jobs, which have a limit of their own, so that they never wait for other jobs.
pub const SYSTEMD_STOPS_MAX: usize = 128;
/// Interval of attempts to lock a folder of unit files that another process has locked.
pub const SYSTEMD_ALONE_EVERY: Duration = Duration::from_millis(5);
/// Distance of the stored revision limit from the last issued revision.
pub const SYSTEMD_REVISIONS_AHEAD: u64 = 1_000_000;
/// Interval of probes of systemd, and so the maximum age of the mirror.
pub const SYSTEMD_HEARD_EVERY: Duration = Duration::from_secs(1);
/// Delay before loaded and unloaded units are processed: many exist only for a moment.
pub const SYSTEMD_SETTLED_AFTER: Duration = Duration::from_millis(20);
/// Number of changes at which a group is written without waiting for more.
pub const SYSTEMD_GROUP_CHANGES: usize = 1_000;
/// Maximum number of unit files that are written and open before they are synced and renamed.
pub const SYSTEMD_FILES_MAX: usize = 256;
/// Number of unit files that are synced in parallel.
pub const SYSTEMD_SYNCS_MAX: usize = 32;
/// Length of the queue of write requests; further callers wait for room in it.
pub const SYSTEMD_WAITING_MAX: usize = 1_024;
/// Maximum number of job results that are kept for callers that do not know their job yet.
pub const SYSTEMD_EARLY_JOBS_MAX: usize = 4_096;

/// Time limit for connecting to a Nomad agent.
pub const NOMAD_CONNECT_MAX: Duration = Duration::from_secs(5);
/// Time limit for a response of Nomad, in addition to the time that the call may block.
pub const NOMAD_CALL_MAX: Duration = Duration::from_secs(10);
/// Time that Nomad may hold a blocking query, and so the maximum age of the mirror.
pub const NOMAD_WAIT: Duration = Duration::from_secs(10);
/// Shortest interval between lists of all jobs while the event stream is connected.
pub const NOMAD_LIST_EVERY: Duration = Duration::from_millis(500);
/// Number of locks for writes of jobs; with more simultaneous writes some wait for each other.
pub const NOMAD_WRITES_AT_ONCE: usize = 64;
/// Maximum number of plans for one write, if other clients keep changing the job.
pub const NOMAD_PLANS_MAX: usize = 10;
/// Unit of the offset of the revisions, so that nodes that notice a restored Nomad together choose the same one.
pub const NOMAD_OFFSET_STEP: u64 = 1_000;
/// Largest response of Nomad, in bytes: a list of some hundred thousand jobs.
pub const NOMAD_BODY_BYTES_MAX: usize = 256 << 20;
/// Longest line of Nomad's event stream, in bytes.
pub const NOMAD_EVENT_BYTES_MAX: usize = 16 << 20;
/// Time without data after which the event stream is opened again; Nomad sends a heartbeat every 30 seconds.
pub const NOMAD_EVENTS_SILENCE_MAX: Duration = Duration::from_secs(65);
/// Rate limit of calls to an API server.
pub const KUBE_CALLS_PER_SECOND_MAX: u32 = 500;
/// Maximum burst of calls to an API server after a quiet time.
pub const KUBE_CALLS_AT_ONCE_MAX: u32 = 500;
/// Maximum number of simultaneous calls to an API server; each has a connection.
pub const KUBE_CALLS_IN_FLIGHT_MAX: usize = 64;
/// Time limit for connecting to an API server.
pub const KUBE_CONNECT_MAX: Duration = Duration::from_secs(5);
/// Idle time after which TCP keepalives are sent to an API server.
pub const KUBE_KEEPALIVE_AFTER: Duration = Duration::from_secs(2);
/// Interval of these keepalives.
pub const KUBE_KEEPALIVE_EVERY: Duration = Duration::from_secs(1);
/// Number of unanswered keepalives after which the connection is closed.
pub const KUBE_KEEPALIVES_MAX: u32 = 2;
/// Time limit for a response of an API server.
pub const KUBE_ANSWER_MAX: Duration = Duration::from_secs(30);
/// Largest response of an API server, in bytes: a page of large objects.
pub const KUBE_ANSWER_BYTES_MAX: usize = 1 << 30;
/// Number of objects in one page of a list.
pub const KUBE_PAGE_OBJECTS: u32 = 500;
/// Largest event of a watch, in bytes.
pub const KUBE_EVENT_BYTES_MAX: usize = 32 << 20;
/// Duration of a watch before it is opened again; just before its end the server sends a bookmark.
pub const KUBE_WATCH_DURATION: Duration = Duration::from_secs(30);
/// Time within which an API server reports that the version for a new watch has expired.
pub const KUBE_FORGOTTEN_MAX: Duration = Duration::from_millis(100);
/// Time without data after which a watch counts as broken.
pub const KUBE_SILENCE_MAX: Duration = Duration::from_secs(35);
/// Duration of an interruption before readers are told about it.
pub const KUBE_RESUME_MAX: Duration = Duration::from_secs(1);
/// Interval of probes of an API server, and so about the maximum age of the mirror.
pub const KUBE_PROBE_EVERY: Duration = Duration::from_secs(1);
/// Time limit for the watch to deliver a write that the API server has confirmed.
pub const KUBE_WATCH_DELAY_MAX: Duration = Duration::from_secs(10);
/// Time limit for a deletion, in addition to the object's grace period; after it the caller learns what the deletion
/// waits for.
pub const KUBE_DELETE_MAX: Duration = Duration::from_secs(20);
/// Longest grace period that a deletion waits for.
pub const KUBE_GRACE_MAX: Duration = Duration::from_secs(600);
/// Time limit for a new kind to become usable.
pub const KUBE_ESTABLISH_MAX: Duration = Duration::from_secs(5);
/// Shortest interval between searches of all kinds for resources that other nodes have applied.
pub const KUBE_SEARCH_AGE_MAX: Duration = Duration::from_secs(2);
/// Number of kinds that are searched in parallel.
pub const KUBE_SEARCHES_AT_ONCE: usize = 16;
/// Shortest interval between renewals of refused credentials.
pub const KUBE_CREDENTIALS_EVERY: Duration = Duration::from_secs(5);
/// Maximum number of objects that are remembered by name because they cannot be mirrored.
pub const KUBE_UNREADABLE_OBJECTS_MAX: usize = 1_000;
/// Time limit for the start of a container, including the pull of its image.
pub const CONTAINERS_PULL_MAX: Duration = Duration::from_secs(900);
/// Time that a container may exceed its grace period by before systemd kills all of its processes.
pub const CONTAINERS_STOP_MARGIN: Duration = Duration::from_secs(10);
/// Time limit for a command of the container engine.
pub const CONTAINERS_CALL_MAX: Duration = Duration::from_secs(60);
/// Time limit for the container engine's answer to a health check.
pub const CONTAINERS_ANSWER_MAX: Duration = Duration::from_secs(5);
/// Time for which the result of a health check of the container engine is reused.
pub const CONTAINERS_ANSWER_LASTS: Duration = Duration::from_secs(10);
/// Longest search for the processes of an abandoned command in a container.
pub const CONTAINERS_MARKED_MAX: Duration = Duration::from_secs(10);
/// Interval of this search.
pub const CONTAINERS_MARKED_EVERY: Duration = Duration::from_millis(50);
/// Maximum number of simultaneous commands of the container engine.
pub const CONTAINERS_CALLS_MAX: usize = 8;
/// Maximum number of containers that are stopped at the same time after a failed probe; each may take its whole grace
/// period.
pub const CONTAINERS_STOPS_MAX: usize = 64;
/// Distance of the stored revision limit from the last issued revision.
pub const CONTAINERS_REVISIONS_AHEAD: u64 = 1_000_000;
/// Pause before the second restart of a container that keeps crashing; doubled each time.
pub const CONTAINERS_CRASH_PAUSE: Duration = Duration::from_secs(10);
/// Longest pause before a restart.
pub const CONTAINERS_CRASH_PAUSE_MAX: Duration = Duration::from_secs(300);
/// Running time after which a container no longer counts as crashing.
pub const CONTAINERS_CALM_AFTER: Duration = Duration::from_secs(600);
/// Interval of probes of systemd.
pub const CONTAINERS_ASK_EVERY: Duration = Duration::from_secs(1);
/// Time without a connection to systemd after which callers that wait for a Pod to stop get an error.
pub const CONTAINERS_LOST_MAX: Duration = Duration::from_secs(10);
/// Time limit for a dropped backend to release its folder.
pub const CONTAINERS_LET_GO_MAX: Duration = Duration::from_secs(2);
