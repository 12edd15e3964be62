use std::net::UdpSocket;
use std::time::Duration;

use super::*;
use crate::{missing, not_run, wait_until};

const PATIENCE: Duration = Duration::from_secs(60);

/// Returns a wire with three machines, and a socket on each; none if the test cannot run here.
fn three_machines(test: &str) -> Option<(Wire, [UdpSocket; 3])> {
    if let Some(reason) = missing(
        &["ip", "nft", "nsenter"],
        &["unshare", "-n", "nft", "add table bridge probe"],
    ) {
        not_run(test, &reason);
        return None;
    }
    let wire = Wire::new().unwrap();
    let sockets = [0, 1, 2].map(|machine| {
        let bind = || UdpSocket::bind((Wire::address(machine), 7)).unwrap();
        let socket = wire.attach(machine).unwrap().run(bind).unwrap();
        socket.set_nonblocking(true).unwrap();
        socket
    });
    Some((wire, sockets))
}

/// Sends a text until it arrives, and returns the other texts that have arrived before it.
fn deliver(from: &UdpSocket, to: &UdpSocket, text: &str) -> BTreeSet<String> {
    let (mut others, mut buffer) = (BTreeSet::new(), [0; 64]);
    let arrives = || {
        from.send_to(text.as_bytes(), to.local_addr().unwrap()).unwrap();
        while let Ok(length) = to.recv(&mut buffer) {
            others.insert(String::from_utf8_lossy(&buffer[..length]).into_owned());
        }
        others.remove(text)
    };
    wait_until(text, PATIENCE, arrives).unwrap();
    others
}

#[test]
fn a_fault_drops_a_machines_frames_until_it_is_healed() {
    let Some((wire, [first, second, third])) = three_machines("wire::faults") else {
        return;
    };
    let faults: [&dyn Fn() -> Result<()>; 4] = [
        &|| wire.cut_between(1, 0),
        &|| wire.silence(0),
        &|| wire.plug(0, false),
        &|| wire.set_carrier(0, false),
    ];
    for (round, fault) in faults.iter().enumerate() {
        deliver(&first, &second, &format!("before fault {round}"));
        fault().unwrap();
        first.send_to(b"lost", second.local_addr().unwrap()).unwrap();
        assert!(!deliver(&third, &second, &format!("beside fault {round}")).contains("lost"));
        wire.heal().unwrap();
        wire.plug(0, true).unwrap();
        wire.set_carrier(0, true).unwrap();
    }
    deliver(&first, &second, "after all faults");
}

#[test]
fn a_wire_removes_its_namespaces_and_their_files() {
    let Some((wire, _)) = three_machines("wire::removal") else {
        return;
    };
    wire.set_hosts_file(1, "10.98.0.1 first\n").unwrap();
    let mut made = vec![wire.own_files(1), Path::new("/run/netns").join(wire.namespace())];
    made.extend((0..3).map(|machine| Path::new("/run/netns").join(wire.namespace_of(machine))));
    assert!(made.iter().all(|path| path.exists()));
    drop(wire);
    made.retain(|path| path.exists());
    assert!(made.is_empty(), "{made:?}");
}
