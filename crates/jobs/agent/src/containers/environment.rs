//! The way of a task's environment into its container.
//!
//! Variables go through a file that only the node's user reads. That file has one variable per line, so a value with line breaks
//! is forwarded by name from the environment of `create`, unless the engine itself would act on that name. Rejected:
//! `--env NAME=VALUE`, which every user of the machine reads in the process list.

use revoada_scheduler::StringMap;

use super::engine::{is_inherited, is_listed};

/// Length of the longest line that the engines read from a file.
const LINE_BYTES_MAX: usize = 65_000;
/// Length of the longest variable, with its name, that Linux passes to a program.
const VARIABLE_BYTES_MAX: usize = (128 << 10) - 1;
/// Variables that act on the loader, the C library, Go, the engines or a shell that wraps them, beside the inherited ones.
const ACTIVE: &str = "_CONTAINERS_ _LIBCONTAINER_ _OCI_ _PODMAN_ BASH_ BASHOPTS CDPATH CNI_ CONMON_ CONTAINER_ ENV GCONV_PATH \
    GETCONF_DIR GLIBC_ GOCOVERDIR GODEBUG GOGC GOMAXPROCS GOMEMLIMIT GOROOT GOTRACEBACK GPG_ HOSTALIASES IFS LANG LANGUAGE \
    LC_ LD_ LISTEN_ LOCALDOMAIN LOCPATH MALLOC_ NETAVARK_ NLSPATH NOTIFY_ OCICRYPT_ OPENSSL_ OTEL_ PS4 RES_OPTIONS RESOLV_ \
    SHELL SHELLOPTS SNAP_ SNAPD_ TZ TZDIR ZONEINFO";

/// A task's environment, as the engine gets it.
#[derive(Debug, Default, PartialEq)]
pub(super) struct EngineVariables {
    /// The contents of the file.
    pub file: String,
    /// The variables that have no line in it.
    pub forwarded: StringMap,
    /// The names that the engines do not accept.
    pub skipped: Vec<String>,
}

impl EngineVariables {
    /// Divides an environment. The error names a variable that has no way into the container.
    pub fn of(env: &StringMap) -> Result<Self, String> {
        let mut variables = Self::default();
        for (name, value) in env {
            let is_odd = |c: char| c.is_whitespace() || c.is_control() || matches!(c, '=' | '\u{feff}');
            let length = name.len() + 1 + value.len();
            if name.is_empty() || name.starts_with('#') || name.contains(is_odd) {
                variables.skipped.push(name.clone());
            } else if value.contains('\0') || length > VARIABLE_BYTES_MAX {
                return Err(format!(
                    "the variable {name} has a zero byte or more than 128 KiB; write it to a file with a template"
                ));
            } else if !value.contains(['\n', '\r']) && length <= LINE_BYTES_MAX {
                variables.file.extend([name, "=", value, "\n"]);
            } else if can_forward(name) {
                variables.forwarded.insert(name.clone(), value.clone());
            } else {
                return Err(format!(
                    "the variable {name} cannot have line breaks or more than {LINE_BYTES_MAX} bytes, because the container \
                     engine would read it too; give it another name, or write it to a file with a template"
                ));
            }
        }
        Ok(variables)
    }
}

fn can_forward(name: &str) -> bool {
    // These families have members that hold whole keys and certificates; the engines read only those that name files.
    let is_content = is_listed("AWS_ GOOGLE_APPLICATION_CREDENTIALS SSL_", name) && !name.starts_with("SSL_CERT_");
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
    is_plain && !is_listed(ACTIVE, name) && (is_content || !is_inherited(name))
}
