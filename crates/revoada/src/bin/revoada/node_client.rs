//! The timeouts and the errors of the client for one node, whichever way a command has found that node.

use std::time::Duration;

use revoada::client::{ClientError, ClientOptions};
use revoada_core::error::join_causes;

/// Returns the timeouts of commands. A connection on this machine succeeds at once or not at all.
pub fn options() -> ClientOptions {
    ClientOptions {
        connect_timeout: Duration::from_secs(2),
        ..ClientOptions::default()
    }
}

/// A node that did not return its status.
#[derive(Debug)]
pub struct NodeProbeFailure {
    /// The name of the node.
    pub name: String,
    /// The error of the request.
    pub error: ClientError,
}

/// Joins an error and its causes on one line, without repetitions.
pub fn on_one_line(error: &ClientError) -> String {
    join_causes(error.to_string(), error.causes())
}

#[cfg(test)]
mod tests {
    use revoada::client::Failure;
    use revoada_core::error::ErrorKind;

    use super::*;

    #[test]
    fn a_cause_that_repeats_the_message_is_printed_once() {
        let mut failure = Failure::new(ErrorKind::Unavailable, "this node could not start");
        failure.causes = vec!["this node could not start".to_owned(), "no space left".to_owned()];
        let error = ClientError::Refused(failure.clone());
        assert_eq!(on_one_line(&error), "this node could not start: no space left");
        failure.causes[0].push_str(": cannot write");
        let error = ClientError::Refused(failure);
        assert_eq!(
            on_one_line(&error),
            "this node could not start: cannot write: no space left"
        );
    }
}
