//! Errors of calls to systemd, sorted by what a caller can do about them.
//!
//! D-Bus has one kind of error reply, a name with a text, and two failures without a reply: no connection, and no
//! answer. A caller needs to know if anything may have changed. Rejected: returning zbus's error; it describes the
//! wire, and every caller would have to sort the same names again.

use revoada_core::error::ErrorChain;
use revoada_store::{Denied, StoreError};
use zbus::DBusError as _;

/// Error of a call to systemd.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ManagerError {
    /// There is no connection, or systemd is not on the bus. Nothing was sent.
    #[error("systemd cannot be reached{}", .what.map(|what| format!(": {what}")).unwrap_or_default())]
    Unreachable {
        /// Description of the problem, if there is no `source`.
        what: Option<&'static str>,
        /// Error of the connection.
        #[source]
        source: Option<zbus::Error>,
    },
    /// The call was sent, and no answer came.
    #[error("systemd did not respond to {call}")]
    Unanswered {
        /// Method of the call.
        call: &'static str,
        /// The call changes something.
        changes: bool,
        /// Error of the connection.
        #[source]
        source: Option<zbus::Error>,
    },
    /// The caller lacks the permission.
    #[error("{by} denied {call}: {message}")]
    Denied {
        /// Method of the call.
        call: &'static str,
        /// Authority that refused.
        by: RefusingAuthority,
        /// Message of that authority.
        message: String,
    },
    /// systemd has no such unit, or cannot load it.
    #[error("systemd has no unit for {call}: {message}")]
    NoSuchUnit {
        /// Method of the call.
        call: &'static str,
        /// Message of systemd.
        message: String,
    },
    /// The call is not possible now: the bus has reached a limit, or the machine shuts down.
    #[error("systemd is temporarily unable to handle {call}: {message}")]
    Busy {
        /// Method of the call.
        call: &'static str,
        /// Message of systemd.
        message: String,
    },
    /// systemd returned any other error.
    #[error("systemd rejected {call}: {message} ({name})")]
    Refused {
        /// Method of the call.
        call: &'static str,
        /// D-Bus name of the error.
        name: String,
        /// Message of systemd.
        message: String,
    },
    /// The call or the answer does not match the interface.
    #[error("unexpected response from systemd to {call}")]
    Misunderstood {
        /// Method of the call.
        call: &'static str,
        /// The call changes something.
        changes: bool,
        /// Cause of the mismatch.
        #[source]
        source: zbus::Error,
    },
}

/// Authority that refused a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusingAuthority {
    /// The machine's polkit rules: another user, or another rule, could allow it.
    Polkit,
    /// The policy of the bus, or systemd itself.
    Bus,
}

impl std::fmt::Display for RefusingAuthority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Polkit => "polkit",
            Self::Bus => "the bus",
        })
    }
}

impl ManagerError {
    /// Converts an error of zbus from `call`; `changes` is true if the call changes something.
    pub(super) fn of(call: &'static str, changes: bool, error: zbus::Error) -> Self {
        let (name, message) = match &error {
            zbus::Error::MethodError(name, text, _) => (name.to_string(), text.clone().unwrap_or_default()),
            zbus::Error::FDO(fdo) => (fdo.name().to_string(), fdo.description().unwrap_or_default().to_owned()),
            zbus::Error::InputOutput(_) => {
                return Self::Unanswered {
                    call,
                    changes,
                    source: Some(error),
                };
            }
            zbus::Error::Connection(..) | zbus::Error::Handshake(_) | zbus::Error::Address(_) => {
                return Self::unreachable(error);
            }
            _ => {
                return Self::Misunderstood {
                    call,
                    changes,
                    source: error,
                };
            }
        };
        Self::named(call, changes, name, message, error)
    }

    fn named(call: &'static str, changes: bool, name: String, message: String, error: zbus::Error) -> Self {
        let denied = |by, message| Self::Denied { call, by, message };
        let (family, last) = name.rsplit_once('.').unwrap_or(("", &name));
        match (family, last) {
            ("org.freedesktop.DBus.Error", "InteractiveAuthorizationRequired") => {
                denied(RefusingAuthority::Polkit, message)
            }
            // This is systemd's reply when polkit refuses. The bus mentions the message that it does not forward, and
            // systemd mentions SELinux if that refuses.
            ("org.freedesktop.DBus.Error", "AccessDenied")
                if !message.contains("send message") && !message.starts_with("SELinux") =>
            {
                denied(RefusingAuthority::Polkit, message)
            }
            ("org.freedesktop.DBus.Error", "AccessDenied" | "AuthFailed") => denied(RefusingAuthority::Bus, message),
            ("org.freedesktop.PolicyKit1.Error", _) => denied(RefusingAuthority::Polkit, message),
            ("org.freedesktop.DBus.Error", "ServiceUnknown" | "NameHasNoOwner" | "NoServer") => {
                Self::unreachable(error)
            }
            ("org.freedesktop.DBus.Error", "NoReply" | "Timeout" | "TimedOut" | "Disconnected") => Self::Unanswered {
                call,
                changes,
                source: Some(error),
            },
            ("org.freedesktop.DBus.Error", "LimitsExceeded" | "NoMemory")
            | ("org.freedesktop.systemd1", "ShuttingDown" | "TransactionIsDestructive") => Self::Busy { call, message },
            ("org.freedesktop.systemd1", "NoSuchUnit" | "LoadFailed")
            | ("org.freedesktop.DBus.Error", "FileNotFound") => Self::NoSuchUnit { call, message },
            _ => Self::Refused { call, name, message },
        }
    }

    pub(super) const fn unreachable(source: zbus::Error) -> Self {
        Self::Unreachable {
            what: None,
            source: Some(source),
        }
    }
}

impl From<ManagerError> for StoreError {
    fn from(error: ManagerError) -> Self {
        match error {
            ManagerError::Unanswered {
                call, changes: true, ..
            }
            | ManagerError::Misunderstood {
                call, changes: true, ..
            } => Self::outcome_unknown_because(call, error),
            ManagerError::Denied { .. } => Self::Denied(Denied {
                what: error.to_string(),
                source: None,
            }),
            ManagerError::NoSuchUnit { .. } | ManagerError::Refused { .. } => Self::invalid(error),
            // The text includes the causes: they contain the address of the bus.
            ManagerError::Busy { .. }
            | ManagerError::Unreachable { .. }
            | ManagerError::Unanswered { .. }
            | ManagerError::Misunderstood { .. } => Self::unavailable(ErrorChain(&error).to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use revoada_core::error::ErrorKind;
    use zbus::Message;

    use super::*;

    /// Returns an error reply of systemd or the bus, as a connection delivers it.
    fn answered(name: &str, text: &str) -> zbus::Error {
        let answer = Message::error_for_serial(":1.1", NonZeroU32::MIN, name).build(&text);
        answer.unwrap().into()
    }

    #[test]
    fn every_answer_says_who_refused_and_whether_anything_was_changed() {
        use ErrorKind::{Denied, Invalid, OutcomeUnknown, Unavailable};
        let rejected = "Rejected send message, 2 matched rules; type=\"method_call\", sender=\":1.2\"";
        let cases = [
            (
                "DBus.Error.InteractiveAuthorizationRequired",
                "Interactive authentication required.",
                "polkit denied",
                Denied,
            ),
            ("DBus.Error.AccessDenied", "Permission denied", "polkit denied", Denied),
            ("PolicyKit1.Error.Failed", "Not authorized", "polkit denied", Denied),
            ("DBus.Error.AccessDenied", rejected, "the bus denied", Denied),
            (
                "DBus.Error.AccessDenied",
                "Sender is not authorized to send message",
                "the bus denied",
                Denied,
            ),
            (
                "DBus.Error.AccessDenied",
                "SELinux policy denies access: Permission denied",
                "the bus denied",
                Denied,
            ),
            ("DBus.Error.AuthFailed", "", "the bus denied", Denied),
            (
                "DBus.Error.ServiceUnknown",
                "",
                "systemd cannot be reached",
                Unavailable,
            ),
            ("DBus.Error.NoReply", "", "systemd did not respond", OutcomeUnknown),
            (
                "DBus.Error.LimitsExceeded",
                "",
                "systemd is temporarily unable",
                Unavailable,
            ),
            (
                "systemd1.TransactionIsDestructive",
                "",
                "systemd is temporarily unable",
                Unavailable,
            ),
            (
                "systemd1.NoSuchUnit",
                "Unit a.service not found.",
                "systemd has no unit",
                Invalid,
            ),
            (
                "systemd1.UnitMasked",
                "Unit a.service is masked.",
                "systemd rejected",
                Invalid,
            ),
        ];
        for (name, text, said, kind) in cases {
            let error = ManagerError::of("StartUnit", true, answered(&format!("org.freedesktop.{name}"), text));
            assert!(error.to_string().starts_with(said), "{name}: {error}");
            assert_eq!(StoreError::from(error).kind(), kind, "{name}: {text}");
        }
        let asked = ManagerError::of("ListUnits", false, answered("org.freedesktop.DBus.Error.NoReply", ""));
        assert_eq!(
            StoreError::from(asked).kind(),
            Unavailable,
            "a question changes nothing"
        );
    }
}
