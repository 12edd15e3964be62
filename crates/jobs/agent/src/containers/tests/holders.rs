//! The holders that an agent finds when it starts.

use std::io::{BufRead as _, BufReader};
use std::os::unix::net::UnixListener;

use super::interruption::lost_network_file;
use super::*;
use crate::fixtures::WAIT_MAX;

/// Lets an agent find a holder that answers `Inspect` with this status, or else closes the connection. Returns true if the
/// agent stops the holder's containers, and false if it keeps the holder alive.
async fn is_replaced(status: Option<Value>) -> bool {
    let machine = TestMachine::scripted();
    let task = json!({"Name": "web", "Driver": "docker"});
    let job = json!({"Meta": {"revoada.group-names": "true"}, "TaskGroups": [{"Name": "g", "Tasks": [task]}]});
    let task = machine.place(&job, "g", WorkId(0), Vec::new()).remove(0);
    let container = identity::container_name(&task.of, "web");
    machine.write("containers", &container);
    let folder = task.of.runtime.join("network");
    std::fs::create_dir_all(&folder).unwrap();
    let listener = UnixListener::bind(folder.join("socket")).unwrap();
    let is_kept = Arc::new(AtomicBool::new(false));
    let has_heard = Arc::clone(&is_kept);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let mut request = String::new();
            BufReader::new(&stream).read_line(&mut request).unwrap();
            has_heard.fetch_or(request.contains("Attend"), Ordering::SeqCst);
            if let Some(status) = status.as_ref().filter(|_| request.contains("Inspect")) {
                writeln!(stream, " {}", json!({"Ok": status.to_string()})).unwrap();
            }
        }
    });
    let (network, listening) = (
        machine.resources(&task).await.network.unwrap(),
        watch::Sender::default(),
    );
    let is_stopped = || machine.calls("stop").contains(&format!("stop {container}"));
    let decided = test_machines::until("the agent decides", WAIT_MAX, async || {
        is_stopped() || is_kept.load(Ordering::SeqCst)
    });
    tokio::select! {
        () = network.keep(&task.of, &listening) => unreachable!("it runs until it is dropped"),
        () = decided => {}
    }
    assert_eq!(lost_network_file(&task.of, &container).exists(), is_stopped());
    is_stopped()
}

#[tokio::test]
async fn only_a_holder_without_a_name_server_is_replaced_and_its_tasks_count_as_interrupted() {
    assert!(is_replaced(None).await);
    assert!(is_replaced(Some(json!({"version": 2, "settings": null}))).await);
    assert!(!is_replaced(Some(json!({"version": 2, "settings": {}}))).await);
}
