//! The driver's use of the queue of starts.

use super::*;
use crate::fixtures::WAIT_MAX;

#[tokio::test]
async fn a_start_needs_a_turn_for_the_engine_and_none_while_it_pulls() {
    let (machine, queue) = (TestMachine::scripted(), StartQueue::new(1));
    std::fs::remove_file(machine.home.path().join("present")).unwrap();
    machine.write("held", "");
    let (task, resources) = (machine.task(json!({}), 0), AllocationResources::default());
    let waits = watch::Sender::new(false);
    let (other, own) = (queue.place(drop), queue.place(|now| _ = waits.send_replace(now)));
    other.take_turn().await;
    let beside = async {
        drop(waits.subscribe().wait_for(|waits| *waits).await);
        assert_eq!(machine.calls("image").len(), 0);
        other.give_back();
        // Only the pull, which cannot end yet, frees the turn.
        other.take_turn().await;
        std::fs::remove_file(machine.home.path().join("held")).unwrap();
        while machine.calls("pull").is_empty() || !*waits.borrow() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(machine.calls("create").len(), 0);
        other.give_back();
    };
    let both = async { tokio::join!(machine.drivers.prepare(&task, &resources, &own, &drop), beside) };
    let (prepared, ()) = tokio::time::timeout(3 * WAIT_MAX, Box::pin(both)).await.unwrap();
    prepared.unwrap();
    assert_eq!(machine.calls("create").len(), 1);
}
