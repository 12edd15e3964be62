//! The findings of a validation: one per problem, each with a remedy.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::error::ErrorKind;

/// The severity of a finding. Only an error makes a declaration invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum FindingSeverity {
    /// For information.
    Note,
    /// Valid, but probably not intended.
    Warning,
    /// No cluster can be started from it.
    Error,
}

impl FindingSeverity {
    /// `note`, `warning` or `error`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Note => "note",
            Self::Warning => "warning",
            Self::Error => "error",
        }
    }
}

impl fmt::Display for FindingSeverity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// One finding of the validation of a declaration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeclarationFinding {
    /// The rule that it comes from.
    pub code: FindingCode,
    /// The weight: that of its code, but `not-served` is only a warning for a cluster that exists.
    pub severity: FindingSeverity,
    /// The path of the field: `strategy.consensus.size`, `backend.endpoints[0]`; `.` is the whole document.
    pub path: String,
    /// The problem, in one sentence.
    pub message: String,
    /// The remedy, in one sentence.
    pub remedy: String,
}

impl DeclarationFinding {
    /// Returns a finding with this code; an empty path means the whole document.
    pub fn new(
        code: FindingCode,
        path: impl Into<String>,
        message: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        let path = Some(path.into())
            .filter(|path| !path.is_empty())
            .unwrap_or_else(|| ".".to_owned());
        Self {
            code,
            severity: code.severity(),
            path,
            message: message.into(),
            remedy: remedy.into(),
        }
    }

    /// Returns the same finding for an existing cluster, which keeps running with an unsupported value.
    #[must_use]
    pub(super) fn for_existing(mut self) -> Self {
        if self.code == FindingCode::NotServed {
            self.severity = FindingSeverity::Warning;
        }
        self
    }

    /// Returns true if it makes the declaration invalid.
    pub fn is_error(&self) -> bool {
        self.severity == FindingSeverity::Error
    }
}

impl fmt::Display for DeclarationFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}[{}] {}: {}", self.severity, self.code, self.path, self.message)
    }
}

macro_rules! codes {
    ($($(#[$doc:meta])* $variant:ident = $name:literal, $severity:ident, $explain:literal;)*) => {
        /// The rule that a finding comes from. The names are stable.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
        pub enum FindingCode {
            $(#[doc = $explain] #[serde(rename = $name)] $variant,)*
        }

        impl FindingCode {
            /// Every code, errors first, in the order of the documentation.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// Returns its name in every output, e.g. `consensus-size-even`.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// The weight of a finding of this code, for a new cluster.
            pub const fn severity(self) -> FindingSeverity {
                match self { $(Self::$variant => FindingSeverity::$severity,)* }
            }

            /// Explains the rule and its reason.
            pub const fn explain(self) -> &'static str {
                match self { $(Self::$variant => $explain,)* }
            }
        }
    };
}

codes! {
    CadenceZero = "cadence-zero", Error,
        "A cadence, interval or timeout is zero. An action every zero seconds would either run without a pause or \
         never, and a timeout of zero expires at once.";
    DetectorOutpacesReconciliation = "detector-outpaces-reconciliation", Error,
        "The failsafe timeout is not below the reconciliation interval. The leader would notice a dead node only \
         after its next decision, so a replacement would always come one round late, and two rounds could see the \
         node differently.";
    ConsensusSizeEven = "consensus-size-even", Error,
        "The consensus size is even. A majority of 4 is 3, as is one of 5: an even number has one more voter for \
         which every write may wait, and tolerates no more failures than the odd number below it.";
    ConsensusSizeTooSmall = "consensus-size-too-small", Error,
        "The consensus size is below 3 although the topology needs a quorum, or it is 0. Fewer than three voters have \
         no majority left after a failure, which is what a topology with several voters is for.";
    TopologyTooSmallForQuorum = "topology-too-small-for-quorum", Error,
        "The minimum number of nodes of the topology is below the consensus size. A cluster with this topology could \
         be complete and still have fewer nodes than the voters from which it must start, so it would never get a \
         quorum.";
    HeartbeatTooSlow = "heartbeat-too-slow", Error,
        "Twice the heartbeat is more than the election timeout. A single late or lost heartbeat would then cause an \
         election although no node has failed.";
    PhiOutOfRange = "phi-out-of-range", Error,
        "The phi threshold is not a finite number from 1 to 16. Phi is a node's silence divided by the mean \
         interval of its heartbeats: at 1 every late heartbeat raises a suspicion; above 16 a failure is detected too \
         late.";
    NumberOutOfRange = "number-out-of-range", Error,
        "A number is not a number, infinite, negative, or larger than its field can hold. Durations are at most a \
         hundred years, so that adding one to a timestamp cannot overflow.";
    SignaturePromiseUnmet = "signature-promise-unmet", Error,
        "The API guarantees its users that an operator signed every attested change, and the strategy does not \
         require such signatures. The first change that the cluster makes on its own would break the guarantee.";
    FaceBackendMismatch = "face-backend-mismatch", Error,
        "The backend cannot serve the API, because it lacks a capability that the API needs. The message names it. \
         Emulating it would show clients a consistency that does not exist.";
    SaidTwice = "said-twice", Error,
        "The API and the backend both have this setting, with different values, so it is unclear which one is meant. \
         A cluster that was created before this rule keeps running: it uses the value that is not the default.";
    UnknownField = "unknown-field", Error,
        "There is no such field here. It is not ignored: a misspelt field would silently leave its default in effect. \
         A field of another kind of API, topology or backend is unknown as well.";
    UnknownName = "unknown-name", Error,
        "There is no strategy, API, topology, backend or other choice with this name. No default replaces it: a \
         cluster with another topology than intended would show it only at the first failure that it does not \
         tolerate.";
    MissingField = "missing-field", Error,
        "A field without a default is missing. A declaration always states its strategy, its API and its topology, so \
         that the file shows what the cluster is.";
    WrongType = "wrong-type", Error,
        "The value has another type than the field: a string instead of a number, or a number without a unit instead \
         of a duration. Values are not converted by guessing.";
    InvalidValue = "invalid-value", Error,
        "The value has the right type and is invalid: a name with a character that names cannot have, an empty path, \
         a string that is not a version.";
    TopologyUnsound = "topology-unsound", Error,
        "A custom topology breaks a rule of every topology: at least one voter, never more voters than nodes, and a \
         unique name. The policy relies on these rules.";
    ProgramMissing = "program-missing", Error,
        "The API runs components of Kubernetes, and the binary of one is missing: in the folder of face.programs or, \
         without one, on the search path. `check` looks only in that folder, and `up` on the search path too. \
         revoada downloads nothing.";
    ProgramVersion = "program-version", Error,
        "A component that the API runs has another version than face.version. Users would get another API than \
         declared, and components of one cluster whose versions differ by more than Kubernetes allows can lose data.";
    NotServed = "not-served", Error,
        "The value differs from its default, and this version does not act on it. A new cluster is refused, because \
         it would not match its declaration. A cluster that exists continues, with a warning.";
    PairWithoutWitness = "pair-without-witness", Warning,
        "A pair without a witness has one voter, because two voters could not tolerate a failure either. The cluster \
         stops when that voter fails; a witness, a small third node that votes, makes it tolerate one failure.";
    SurvivesNone = "survives-none", Warning,
        "The voters of the topology tolerate no failure: when a needed voter fails, nothing can be committed until it \
         is back.";
    ElectionTimeoutBelowFsync = "election-timeout-below-fsync", Note,
        "The election timeout is below 100 ms. A slow disk can take that long to sync one write, and a leader with a \
         slow disk would then lose its leadership although no node has failed.";
}

impl fmt::Display for FindingCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The declaration is invalid: at least one finding is an error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct InvalidDeclaration {
    /// All findings, errors and others, in the order of the declaration.
    pub findings: Vec<DeclarationFinding>,
}

impl InvalidDeclaration {
    /// Returns [`ErrorKind::Invalid`].
    pub const fn kind(&self) -> ErrorKind {
        ErrorKind::Invalid
    }

    /// Returns the findings that are errors.
    pub fn errors(&self) -> impl Iterator<Item = &DeclarationFinding> {
        self.findings.iter().filter(|finding| finding.is_error())
    }
}

impl fmt::Display for InvalidDeclaration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the declaration is invalid")?;
        for (nth, finding) in self.errors().enumerate() {
            let separator = if nth == 0 { ": " } else { "; " };
            write!(f, "{separator}{}: {} ({})", finding.path, finding.message, finding.code)?;
        }
        Ok(())
    }
}
