//! Finds the reason why an engine could not start a container.
//!
//! `start --attach` has both the container's output and the engine's errors on its streams. A refusal is short, is all the
//! output, and has the engine's prefix. Rejected: `inspect` after the exit, because podman 4.3 keeps no reason there.

use revoada_scheduler::limits::TASK_MESSAGE_BYTES_MAX;

/// The longest output that may be a refusal, with the engine's warnings before it.
const REFUSAL_BYTES_MAX: usize = 8 << 10;
/// The exit code of podman for its own errors.
const PODMAN_FAILED: i32 = 125;

/// The start of the output of a run.
#[derive(Default)]
pub(super) struct FirstOutput(Vec<u8>);

impl FirstOutput {
    /// Adds output.
    pub fn add(&mut self, bytes: &[u8]) {
        let room = (REFUSAL_BYTES_MAX + 1).saturating_sub(self.0.len());
        self.0.extend_from_slice(&bytes[..bytes.len().min(room)]);
    }

    /// Notes that the container has started, so that no output counts as a refusal.
    pub fn discard(&mut self) {
        self.0.resize(REFUSAL_BYTES_MAX + 1, 0);
    }

    /// Returns the sentence for the task's events, if the engine has refused the container with this id.
    pub fn refusal(&self, id: &str, code: i32) -> Option<String> {
        if code == 0 || self.0.len() > REFUSAL_BYTES_MAX {
            return None;
        }
        let text = String::from_utf8_lossy(&self.0);
        let mut lines = text.lines().map(str::trim);
        let is_warning = |line: &str| ["time=", "WARN", "ERRO["].iter().any(|start| line.starts_with(start));
        let line = lines.find(|line| !line.is_empty() && !is_warning(line))?;
        let of_podman = || {
            line.strip_prefix("Error: ")
                .filter(|_| code == PODMAN_FAILED || line.contains(id))
        };
        let reason = line.strip_prefix("Error response from daemon: ").or_else(of_podman)?;
        // The id is of no use, and would take a line of a terminal.
        let reason = match reason.strip_prefix("unable to start container ") {
            Some(rest) => rest.split_once(": ").map_or(rest, |(_, reason)| reason),
            None => reason,
        };
        let sentence = format!("Failed to start container: {reason}");
        Some(sentence[..sentence.floor_char_boundary(TASK_MESSAGE_BYTES_MAX)].to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_of_the_engine_is_a_refusal_and_one_of_the_container_is_not() {
        let long = format!("Error: a\n{}", "x".repeat(REFUSAL_BYTES_MAX));
        for (output, code, reason) in [
            (
                "WARN[0000] a\nError: unable to start container c0ffee: runc: no\n",
                125,
                Some("runc: no"),
            ),
            (
                "Error: unable to start container \"c0ffee\": crun: no\n",
                127,
                Some("crun: no"),
            ),
            ("Error response from daemon: no shim\n", 1, Some("no shim")),
            ("Error: no database\n", 1, None),
            ("starting\nError: no database\n", 125, None),
            ("Error response from daemon: a\n", 0, None),
            (&long, 125, None),
            ("", 125, None),
        ] {
            let mut first = FirstOutput::default();
            first.add(output.as_bytes());
            let expected = reason.map(|reason| format!("Failed to start container: {reason}"));
            assert_eq!(first.refusal("c0ffee", code), expected, "{output:.80}");
        }
    }
}
