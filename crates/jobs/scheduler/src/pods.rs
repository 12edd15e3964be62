//! The parts of a job that stand for features of Kubernetes, which Nomad's jobs lack.

/// The key in the metadata of a batch job's group with the most allocations that run at a time.
pub const META_PARALLELISM: &str = "revoada.parallelism";
/// The key there with the most failed allocations, over all instances. After more, no allocation starts.
pub const META_FAILURES_MAX: &str = "revoada.failures-max";
/// The key there with the time after the version's submission at which its allocations are stopped, in seconds.
pub const META_DEADLINE_SECONDS: &str = "revoada.deadline-seconds";
/// The key in a periodic job's metadata with which each scheduled launch stops the earlier ones; the value is `true`.
pub const META_REPLACES_LAUNCHES: &str = "revoada.replaces-launches";

/// The name of a Pod's startup probe among the checks of a service.
pub const STARTUP_CHECK: &str = "startupProbe";

/// The operator of a constraint with alternatives. Its right side has terms, of which one has to hold. A term has conditions
/// such as `${meta.zone} = a`, all of which have to hold.
pub const MATCHES_OPERATOR: &str = "matches";
/// The text between two terms.
pub const TERM_SEPARATOR: &str = " || ";
/// The text between two conditions of a term.
pub const CONDITION_SEPARATOR: &str = " && ";
