//! Former names of limits, which released programs may use.

use std::time::Duration;

/// The former name of [`super::ADDRESS_POLL_MS`].
#[deprecated(since = "0.7.0", note = "use `ADDRESS_POLL_MS`")]
pub const ADDRESS_LOOK_MS: u64 = super::ADDRESS_POLL_MS;
/// The former name of [`super::ADDRESS_OVERRIDES_MAX`].
#[deprecated(since = "0.7.0", note = "use `ADDRESS_OVERRIDES_MAX`")]
pub const ADDRESS_OUTDONE_MAX: u32 = super::ADDRESS_OVERRIDES_MAX;
/// The former name of [`super::APPEND_POLL_MS`].
#[deprecated(since = "0.7.0", note = "use `APPEND_POLL_MS`")]
pub const APPEND_LOOK_MS: u64 = super::APPEND_POLL_MS;
/// The former name of [`super::BOOTSTRAP_GRACE_MS`].
#[deprecated(since = "0.7.0", note = "use `BOOTSTRAP_GRACE_MS`")]
pub const BOOTSTRAP_PATIENCE_MS: u64 = super::BOOTSTRAP_GRACE_MS;
/// The former name of [`super::CLOCK_SKEW_MS_MAX`].
#[deprecated(since = "0.7.0", note = "use `CLOCK_SKEW_MS_MAX`")]
pub const CLOCKS_APART_MS_MAX: u64 = super::CLOCK_SKEW_MS_MAX;
/// The former name of [`super::DIRECTORY_POLL_MS`].
#[deprecated(since = "0.7.0", note = "use `DIRECTORY_POLL_MS`")]
pub const DIRECTORY_LOOK_MS: u64 = super::DIRECTORY_POLL_MS;
/// The former name of [`super::ETCD_CURRENT_STATE_POLL_MS`].
#[deprecated(since = "0.7.0", note = "use `ETCD_CURRENT_STATE_POLL_MS`")]
pub const ETCD_CURRENT_STATE_LOOK_MS: u64 = super::ETCD_CURRENT_STATE_POLL_MS;
/// The former name of [`super::BOOTSTRAP_GRACE_MS`].
#[deprecated(since = "0.7.0", note = "use `BOOTSTRAP_GRACE_MS`")]
pub const FORMATION_PATIENCE_MS: u64 = super::BOOTSTRAP_GRACE_MS;
/// The former name of [`super::BOOTSTRAP_PAUSE_MS`].
#[deprecated(since = "0.7.0", note = "use `BOOTSTRAP_PAUSE_MS`")]
pub const FORMATION_PAUSE_MS: u64 = super::BOOTSTRAP_PAUSE_MS;
/// The former name of [`super::BOOTSTRAP_PAUSE_MS_MAX`].
#[deprecated(since = "0.7.0", note = "use `BOOTSTRAP_PAUSE_MS_MAX`")]
pub const FORMATION_PAUSE_MS_MAX: u64 = super::BOOTSTRAP_PAUSE_MS_MAX;
/// The former name of [`super::BOOTSTRAP_REFUSED_PAUSE_MS_MAX`].
#[deprecated(since = "0.7.0", note = "use `BOOTSTRAP_REFUSED_PAUSE_MS_MAX`")]
pub const FORMATION_REFUSED_PAUSE_MS_MAX: u64 = super::BOOTSTRAP_REFUSED_PAUSE_MS_MAX;
/// The former name of [`super::BOOTSTRAP_UNCONFIRMED_PAUSE_MS_MAX`].
#[deprecated(since = "0.7.0", note = "use `BOOTSTRAP_UNCONFIRMED_PAUSE_MS_MAX`")]
pub const FORMATION_UNVOUCHED_PAUSE_MS_MAX: u64 = super::BOOTSTRAP_UNCONFIRMED_PAUSE_MS_MAX;
/// The former name of [`super::CONNECTION_CLOSE_MS_MAX`].
#[deprecated(since = "0.7.0", note = "use `CONNECTION_CLOSE_MS_MAX`")]
pub const GOODBYE_MS_MAX: u64 = super::CONNECTION_CLOSE_MS_MAX;
/// The former name of [`super::GUARD_POLL`].
#[deprecated(since = "0.7.0", note = "use `GUARD_POLL`")]
pub const GUARD_LOOK: Duration = super::GUARD_POLL;
/// The former name of [`super::HTTPS_CA_ROTATE_BEFORE`].
#[deprecated(since = "0.7.0", note = "use `HTTPS_CA_ROTATE_BEFORE`")]
pub const HTTPS_AUTHORITY_REPLACED: Duration = super::HTTPS_CA_ROTATE_BEFORE;
/// The former name of [`super::HTTPS_CA_VALID`].
#[deprecated(since = "0.7.0", note = "use `HTTPS_CA_VALID`")]
pub const HTTPS_AUTHORITY_VALID: Duration = super::HTTPS_CA_VALID;
/// The former name of [`super::HTTPS_CA_WAIT_MAX`].
#[deprecated(since = "0.7.0", note = "use `HTTPS_CA_WAIT_MAX`")]
pub const HTTPS_AUTHORITY_WAIT_MAX: Duration = super::HTTPS_CA_WAIT_MAX;
/// The former name of [`super::HTTPS_FIRST_CA_TIMEOUT`].
#[deprecated(since = "0.7.0", note = "use `HTTPS_FIRST_CA_TIMEOUT`")]
pub const HTTPS_FIRST_AWAITED: Duration = super::HTTPS_FIRST_CA_TIMEOUT;
/// The former name of [`super::HTTPS_FIRST_CA_POLL`].
#[deprecated(since = "0.7.0", note = "use `HTTPS_FIRST_CA_POLL`")]
pub const HTTPS_FIRST_LOOK: Duration = super::HTTPS_FIRST_CA_POLL;
/// The former name of [`super::HTTPS_FORMER_CAS_MAX`].
#[deprecated(since = "0.7.0", note = "use `HTTPS_FORMER_CAS_MAX`")]
pub const HTTPS_FORMER_AUTHORITIES_MAX: usize = super::HTTPS_FORMER_CAS_MAX;
/// The former name of [`super::HTTPS_POLL`].
#[deprecated(since = "0.7.0", note = "use `HTTPS_POLL`")]
pub const HTTPS_LOOK: Duration = super::HTTPS_POLL;
/// The former name of [`super::JOIN_CLOCK_SKEW_MS_MAX`].
#[deprecated(since = "0.7.0", note = "use `JOIN_CLOCK_SKEW_MS_MAX`")]
pub const JOIN_CLOCK_APART_MS_MAX: u64 = super::JOIN_CLOCK_SKEW_MS_MAX;
/// The former name of [`super::JOIN_PROBE_MS_MAX`].
#[deprecated(since = "0.7.0", note = "use `JOIN_PROBE_MS_MAX`")]
pub const JOIN_KNOCK_MS_MAX: u64 = super::JOIN_PROBE_MS_MAX;
/// The former name of [`super::KUBERNETES_LISTENER_PAUSE`].
#[deprecated(since = "0.7.0", note = "use `KUBERNETES_LISTENER_PAUSE`")]
pub const KUBERNETES_ASIDE: Duration = super::KUBERNETES_LISTENER_PAUSE;
/// The former name of [`super::KUBERNETES_CA_ROTATE_BEFORE`].
#[deprecated(since = "0.7.0", note = "use `KUBERNETES_CA_ROTATE_BEFORE`")]
pub const KUBERNETES_AUTHORITY_CHANGED: Duration = super::KUBERNETES_CA_ROTATE_BEFORE;
/// The former name of [`super::KUBERNETES_CA_VALID`].
#[deprecated(since = "0.7.0", note = "use `KUBERNETES_CA_VALID`")]
pub const KUBERNETES_AUTHORITY_VALID: Duration = super::KUBERNETES_CA_VALID;
/// The former name of [`super::KUBERNETES_KEYS_POLL`].
#[deprecated(since = "0.7.0", note = "use `KUBERNETES_KEYS_POLL`")]
pub const KUBERNETES_KEYS_LOOK: Duration = super::KUBERNETES_KEYS_POLL;
/// The former name of [`super::KUBERNETES_NODES_POLL`].
#[deprecated(since = "0.7.0", note = "use `KUBERNETES_NODES_POLL`")]
pub const KUBERNETES_NODES_LOOK: Duration = super::KUBERNETES_NODES_POLL;
/// The former name of [`super::KUBERNETES_READY_TIMEOUT`].
#[deprecated(since = "0.7.0", note = "use `KUBERNETES_READY_TIMEOUT`")]
pub const KUBERNETES_PATIENCE: Duration = super::KUBERNETES_READY_TIMEOUT;
/// The former name of [`super::LEASES_EXPIRED_PER_TICK_MAX`].
#[deprecated(since = "0.7.0", note = "use `LEASES_EXPIRED_PER_TICK_MAX`")]
pub const LEASES_ENDED_PER_TICK_MAX: usize = super::LEASES_EXPIRED_PER_TICK_MAX;
/// The former name of [`super::REPLICATION_POLL_MS`].
#[deprecated(since = "0.7.0", note = "use `REPLICATION_POLL_MS`")]
pub const LEFT_OUT_LOOK_MS: u64 = super::REPLICATION_POLL_MS;
/// The former name of [`super::LOGIN_SECRET_POLL_MS`].
#[deprecated(since = "0.7.0", note = "use `LOGIN_SECRET_POLL_MS`")]
pub const LOGIN_SECRET_LOOK_MS: u64 = super::LOGIN_SECRET_POLL_MS;
/// The former name of [`super::MOVED_POLL_MS`].
#[deprecated(since = "0.7.0", note = "use `MOVED_POLL_MS`")]
pub const MOVED_LOOK_MS: u64 = super::MOVED_POLL_MS;
/// The former name of [`super::FORWARDED_CALL_TIMEOUT`].
#[deprecated(since = "0.7.0", note = "use `FORWARDED_CALL_TIMEOUT`")]
pub const PASSED_ON_MAX: Duration = super::FORWARDED_CALL_TIMEOUT;
/// The former name of [`super::POD_NETWORK_POLL`].
#[deprecated(since = "0.7.0", note = "use `POD_NETWORK_POLL`")]
pub const POD_NETWORK_CHECKED: Duration = super::POD_NETWORK_POLL;
/// The former name of [`super::COMPONENTS_KEPT_MAX`].
#[deprecated(since = "0.7.0", note = "use `COMPONENTS_KEPT_MAX`")]
pub const PROGRAMS_KEPT_MAX: Duration = super::COMPONENTS_KEPT_MAX;
/// The former name of [`super::COMPONENTS_POLL`].
#[deprecated(since = "0.7.0", note = "use `COMPONENTS_POLL`")]
pub const PROGRAMS_LOOK: Duration = super::COMPONENTS_POLL;
/// The former name of [`super::COMPONENT_PROBE_BYTES_MAX`].
#[deprecated(since = "0.7.0", note = "use `COMPONENT_PROBE_BYTES_MAX`")]
pub const PROGRAM_ANSWER_BYTES_MAX: usize = super::COMPONENT_PROBE_BYTES_MAX;
/// The former name of [`super::COMPONENT_PROBE_TIMEOUT`].
#[deprecated(since = "0.7.0", note = "use `COMPONENT_PROBE_TIMEOUT`")]
pub const PROGRAM_ANSWER_MAX: Duration = super::COMPONENT_PROBE_TIMEOUT;
/// The former name of [`super::COMPONENT_UNREADY_PROBE_INTERVAL`].
#[deprecated(since = "0.7.0", note = "use `COMPONENT_UNREADY_PROBE_INTERVAL`")]
pub const PROGRAM_ASKED: Duration = super::COMPONENT_UNREADY_PROBE_INTERVAL;
/// The former name of [`super::COMPONENT_READY_PROBE_INTERVAL`].
#[deprecated(since = "0.7.0", note = "use `COMPONENT_READY_PROBE_INTERVAL`")]
pub const PROGRAM_ASKED_READY: Duration = super::COMPONENT_READY_PROBE_INTERVAL;
/// The former name of [`super::COMPONENT_UNAVAILABLE_MAX`].
#[deprecated(since = "0.7.0", note = "use `COMPONENT_UNAVAILABLE_MAX`")]
pub const PROGRAM_AWAY_MAX: Duration = super::COMPONENT_UNAVAILABLE_MAX;
/// The former name of [`super::COMPONENT_OUTDATED_POLL`].
#[deprecated(since = "0.7.0", note = "use `COMPONENT_OUTDATED_POLL`")]
pub const PROGRAM_COMPARED: Duration = super::COMPONENT_OUTDATED_POLL;
/// The former name of [`super::COMPONENT_DETAIL_BYTES_MAX`].
#[deprecated(since = "0.7.0", note = "use `COMPONENT_DETAIL_BYTES_MAX`")]
pub const PROGRAM_DETAIL_BYTES_MAX: usize = super::COMPONENT_DETAIL_BYTES_MAX;
/// The former name of [`super::COMPONENT_LOGS_KEPT`].
#[deprecated(since = "0.7.0", note = "use `COMPONENT_LOGS_KEPT`")]
pub const PROGRAM_LOGS_KEPT: usize = super::COMPONENT_LOGS_KEPT;
/// The former name of [`super::COMPONENT_LOG_BYTES_MAX`].
#[deprecated(since = "0.7.0", note = "use `COMPONENT_LOG_BYTES_MAX`")]
pub const PROGRAM_LOG_BYTES_MAX: u64 = super::COMPONENT_LOG_BYTES_MAX;
/// The former name of [`super::COMPONENT_LOG_POLL`].
#[deprecated(since = "0.7.0", note = "use `COMPONENT_LOG_POLL`")]
pub const PROGRAM_LOG_LOOK: Duration = super::COMPONENT_LOG_POLL;
/// The former name of [`super::COMPONENT_LOG_PART_BYTES`].
#[deprecated(since = "0.7.0", note = "use `COMPONENT_LOG_PART_BYTES`")]
pub const PROGRAM_LOG_PART_BYTES: u64 = super::COMPONENT_LOG_PART_BYTES;
/// The former name of [`super::COMPONENT_OUTDATED_MIN`].
#[deprecated(since = "0.7.0", note = "use `COMPONENT_OUTDATED_MIN`")]
pub const PROGRAM_OUTDATED_MIN: Duration = super::COMPONENT_OUTDATED_MIN;
/// The former name of [`super::COMPONENT_BACKOFF_MAX`].
#[deprecated(since = "0.7.0", note = "use `COMPONENT_BACKOFF_MAX`")]
pub const PROGRAM_RETRY_MAX: Duration = super::COMPONENT_BACKOFF_MAX;
/// The former name of [`super::COMPONENT_BACKOFF_MIN`].
#[deprecated(since = "0.7.0", note = "use `COMPONENT_BACKOFF_MIN`")]
pub const PROGRAM_RETRY_MIN: Duration = super::COMPONENT_BACKOFF_MIN;
/// The former name of [`super::COMPONENT_SILENCE_MAX`].
#[deprecated(since = "0.7.0", note = "use `COMPONENT_SILENCE_MAX`")]
pub const PROGRAM_SILENT_MAX: Duration = super::COMPONENT_SILENCE_MAX;
/// The former name of [`super::COMPONENT_STABLE_AFTER`].
#[deprecated(since = "0.7.0", note = "use `COMPONENT_STABLE_AFTER`")]
pub const PROGRAM_STEADY: Duration = super::COMPONENT_STABLE_AFTER;
/// The former name of [`super::COMPONENT_STOP_MAX`].
#[deprecated(since = "0.7.0", note = "use `COMPONENT_STOP_MAX`")]
pub const PROGRAM_STOP_MAX: Duration = super::COMPONENT_STOP_MAX;
/// The former name of [`super::COMPONENT_FAILURE_THRESHOLD`].
#[deprecated(since = "0.7.0", note = "use `COMPONENT_FAILURE_THRESHOLD`")]
pub const PROGRAM_UNREADY_ANSWERS: u32 = super::COMPONENT_FAILURE_THRESHOLD;
/// The former name of [`super::COMPONENT_OUTPUT_BYTES_MAX`].
#[deprecated(since = "0.7.0", note = "use `COMPONENT_OUTPUT_BYTES_MAX`")]
pub const PROGRAM_WORDS_BYTES_MAX: usize = super::COMPONENT_OUTPUT_BYTES_MAX;
/// The former name of [`super::QUOTA_POLL`].
#[deprecated(since = "0.7.0", note = "use `QUOTA_POLL`")]
pub const QUOTA_LOOK: Duration = super::QUOTA_POLL;
/// The former name of [`super::REPLACEMENT_SILENCE_MIN`].
#[deprecated(since = "0.7.0", note = "use `REPLACEMENT_SILENCE_MIN`")]
pub const REPLACED_UNHEARD: Duration = super::REPLACEMENT_SILENCE_MIN;
/// The former name of [`super::ROSTER_POLL_MS`].
#[deprecated(since = "0.7.0", note = "use `ROSTER_POLL_MS`")]
pub const ROSTER_LOOK_MS: u64 = super::ROSTER_POLL_MS;
/// The former name of [`super::FIRST_CONTACT_GRACE_MS`].
#[deprecated(since = "0.7.0", note = "use `FIRST_CONTACT_GRACE_MS`")]
pub const UNHEARD_MS_MAX: u64 = super::FIRST_CONTACT_GRACE_MS;
/// The former name of [`super::WRITE_TIMEOUT_MS`].
#[deprecated(since = "0.7.0", note = "use `WRITE_TIMEOUT_MS`")]
pub const WRITE_PATIENCE_MS: u64 = super::WRITE_TIMEOUT_MS;
