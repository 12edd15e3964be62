//! The bytes of what a follower asks of the leader, and of the answers.

use bytes::BytesMut;
use revoada_core::machine::CommandResult;
use serde::de::DeserializeOwned;

use super::*;
use crate::pinned_file::{PinnedFile, compare_pinned};

fn pin<T: Serialize + DeserializeOwned + std::fmt::Debug>(file: &mut PinnedFile, name: &str, verb: u8, answer: &T) {
    let (call, body) = (7, encode(answer));
    let stored = file.written(name, &LinkMessage { verb, call, body }.encode());
    let stored = LinkMessage::decode(BytesMut::from(&stored[..])).unwrap();
    assert_eq!((stored.verb, stored.call), (verb, call), "{name}");
    let decoded: T = cbor4ii::serde::from_slice(&stored.body).unwrap();
    assert_eq!(format!("{decoded:?}"), format!("{answer:?}"), "{name}");
}

#[test]
fn the_answers_to_forwarded_requests_are_pinned() {
    let why = || "why".to_owned();
    let too_large = ProposeError::TooLarge { bytes: 2, bytes_max: 1 };
    compare_pinned("forwarded.txt", |file| {
        let answers = [
            ("done", AppendAttempt::Done(vec![Ok(CommandResult::Noted)])),
            ("again", AppendAttempt::Again(why())),
            ("unavailable", AppendAttempt::Failed(ProposeError::Unavailable(why()))),
            (
                "outcome unknown",
                AppendAttempt::Failed(ProposeError::OutcomeUnknown(why())),
            ),
            ("too large", AppendAttempt::Failed(too_large)),
        ];
        for (name, answer) in &answers {
            pin(file, name, verb::PROPOSE, answer);
        }
        let answers: [(&str, ReadConfirmation); 3] = [
            (
                "read index",
                Ok(ConfirmedRead {
                    index: 300,
                    leader_ms: 5_000,
                }),
            ),
            ("no read index", Err(LinearizableReadError::Unavailable(why()))),
            ("left out", Err(LinearizableReadError::LeftOut)),
        ];
        for (name, answer) in &answers {
            pin(file, name, verb::READ_INDEX, answer);
        }
    });
}
