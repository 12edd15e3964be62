//! Signals by the names that job files and commands use.

use rustix::process::Signal;

/// The names, without `SIG`.
const NAMES: [(&str, Signal); 31] = [
    ("HUP", Signal::HUP),
    ("INT", Signal::INT),
    ("QUIT", Signal::QUIT),
    ("ILL", Signal::ILL),
    ("TRAP", Signal::TRAP),
    ("ABRT", Signal::ABORT),
    ("IOT", Signal::ABORT),
    ("BUS", Signal::BUS),
    ("FPE", Signal::FPE),
    ("KILL", Signal::KILL),
    ("USR1", Signal::USR1),
    ("SEGV", Signal::SEGV),
    ("USR2", Signal::USR2),
    ("PIPE", Signal::PIPE),
    ("ALRM", Signal::ALARM),
    ("TERM", Signal::TERM),
    ("CHLD", Signal::CHILD),
    ("CONT", Signal::CONT),
    ("STOP", Signal::STOP),
    ("TSTP", Signal::TSTP),
    ("TTIN", Signal::TTIN),
    ("TTOU", Signal::TTOU),
    ("URG", Signal::URG),
    ("XCPU", Signal::XCPU),
    ("XFSZ", Signal::XFSZ),
    ("VTALRM", Signal::VTALARM),
    ("PROF", Signal::PROF),
    ("WINCH", Signal::WINCH),
    ("IO", Signal::IO),
    ("PWR", Signal::POWER),
    ("SYS", Signal::SYS),
];

/// A signal that a user has named.
pub(crate) struct NamedSignal {
    pub number: Signal,
    /// The usual spelling, such as `SIGHUP`.
    pub name: String,
}

/// Returns the signal with a name such as `SIGHUP` or `hup`, or with a number.
pub(crate) fn parse(text: &str) -> Result<NamedSignal, String> {
    let upper = text.to_ascii_uppercase();
    let short = upper.strip_prefix("SIG").unwrap_or(&upper);
    let mut names = NAMES.iter();
    let found = names.find(|(name, signal)| *name == short || text.parse() == Ok(signal.as_raw()));
    found
        .map(|(name, signal)| NamedSignal {
            number: *signal,
            name: format!("SIG{name}"),
        })
        .ok_or_else(|| format!("invalid signal {text:?}: use a name such as SIGHUP or SIGTERM"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_has_several_spellings() {
        for text in ["SIGHUP", "sighup", "HUP", "1"] {
            let signal = parse(text).unwrap();
            assert_eq!((signal.number, &*signal.name), (Signal::HUP, "SIGHUP"));
        }
        for text in ["", "SIG", "0", "-9", "SIGHUP "] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
