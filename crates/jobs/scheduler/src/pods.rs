//! The parts of a job that stand for features of Kubernetes, which Nomad's jobs lack.

/// The name of a Pod's startup probe among the checks of a service.
pub const STARTUP_CHECK: &str = "startupProbe";

/// The operator of a constraint with alternatives. Its right side has terms, of which one has to hold. A term has conditions
/// such as `${meta.zone} = a`, all of which have to hold.
pub const MATCHES_OPERATOR: &str = "matches";
/// The text between two terms.
pub const TERM_SEPARATOR: &str = " || ";
/// The text between two conditions of a term.
pub const CONDITION_SEPARATOR: &str = " && ";
