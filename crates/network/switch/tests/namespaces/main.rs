//! Real switches between network namespaces. Each test runs in a namespace of its own, as a child of this program, which
//! is also the program of the switches and of the holders.

#![allow(
    clippy::unwrap_used,
    reason = "without the harness, clippy does not see that these are tests"
)]

mod rig;

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::os::unix::fs::PermissionsExt as _;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use revoada_switch::{Endpoint, PeerId, TunDevice};
use rig::{Rig, echo, eventually, first_datagram, run, udp_address};
use rustix::process::{Signal, kill_process};
use test_machines::{isolated, left_out};

type RigTest = fn(&mut Rig);

macro_rules! tests {
    ($(fn $name:ident($rig:ident) $body:block)*) => {
        const TESTS: &[(&str, RigTest)] = &[$((stringify!($name), |$rig| $body)),*];
    };
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["task", "switch", ..] => return revoada_switch::switch_main(&std::env::args_os().skip(3).collect::<Vec<_>>()),
        ["hold", address, socket] => {
            let device = TunDevice::create(address.parse().unwrap(), 16).unwrap();
            device.lend(socket.as_ref()).unwrap();
            println!("ready");
            drop(std::io::stdin().read(&mut [0]));
        }
        ["inside", name] => TESTS.iter().find(|test| test.0 == *name).unwrap().1(&mut Rig::new()),
        arguments => return run_tests(arguments),
    }
    ExitCode::SUCCESS
}

fn run_tests(arguments: &[&str]) -> ExitCode {
    let has = |flag| arguments.contains(&flag);
    let filter = arguments
        .iter()
        .rfind(|text| !text.starts_with('-') && !has("--list") && !has("--skip"));
    let is_chosen = |name: &&str| name.contains(filter.unwrap_or(&"")) && !has("--ignored");
    let mut chosen: Vec<&str> = TESTS.iter().map(|test| test.0).filter(is_chosen).collect();
    if has("--list") {
        chosen.iter().for_each(|name| println!("{name}: test"));
        return ExitCode::SUCCESS;
    }
    let trial = isolated("ip").args(["tuntap", "add", "mode", "tun"]).output();
    if !trial.is_ok_and(|trial| trial.status.success()) {
        let reason = "it needs network namespaces, /dev/net/tun and the program ip";
        chosen.drain(..).for_each(|test| left_out(test, reason));
    }
    let (began, mut failed, program) = (Instant::now(), 0, std::env::current_exe().unwrap());
    for name in &chosen {
        let has_passed = isolated(&program).args(["inside", name]).status().unwrap().success();
        println!("test {name} ... {}", if has_passed { "ok" } else { "FAILED" });
        failed += usize::from(!has_passed);
    }
    // The last line of the standard harness, from which `cargo xtask test` counts.
    println!(
        "\ntest result: {}. {} passed; {failed} failed; 0 ignored; 0 measured; {} filtered out; finished in {:.2}s\n",
        if failed == 0 { "ok" } else { "FAILED" },
        chosen.len() - failed,
        TESTS.len() - chosen.len(),
        began.elapsed().as_secs_f64()
    );
    ExitCode::from(u8::from(failed > 0))
}

const MEGABYTE: usize = 1 << 20;

tests! {
    fn tcp_and_fragmented_udp_pass_within_a_node_and_between_nodes(rig) {
        assert_eq!(rig.process(1, "monitor"), None);
        let [client, near, far] = [1, 1, 2].map(|node| rig.container(node, "shop"));
        for server in [&near, &far] {
            echo(&client.connect(server), 8 * MEGABYTE);
            for length in [1, 1_252, 9_000] {
                assert_eq!(first_datagram(&client.udp(), &server.udp(), &vec![7; length]), vec![7; length]);
            }
        }
        let status = std::fs::read_to_string(format!("/proc/{}/status", rig.process(1, "switch").unwrap())).unwrap();
        assert!(status.contains("CapPrm:\t0000000000000000"), "{status}");
    }

    fn other_networks_and_foreign_source_addresses_are_refused(rig) {
        let [friend, server] = [1, 2].map(|node| rig.container(node, "shop"));
        let [far, near] = [1, 2].map(|node| rig.container(node, "other"));
        let socket = server.udp();
        let send = |from: &UdpSocket| from.send_to(b"stranger", socket.local_addr().unwrap()).unwrap();
        for (node, stranger) in [(1, &far), (2, &near)] {
            send(&stranger.udp());
            stranger.inside(|| {
                run(&format!("ip address add {}/32 dev rv0", friend.address));
                send(&UdpSocket::bind((friend.address, 0)).unwrap());
            });
            eventually("both are dropped", || {
                let drops = rig.report(node).drops;
                (drops.denied, drops.spoofed) == (1, 1)
            });
        }
        // A node whose table lies does not convince the other one.
        let mut forged = Endpoint { node: PeerId(1), networks: ["shop".to_owned()].into(), is_ingress: false };
        rig.node(1).set_endpoint(far.address, Some(forged.clone()));
        rig.report(1);
        eventually("the receiver denies it", || send(&far.udp()) > 0 && rig.report(2).drops.denied > 1);
        forged.node = PeerId(3);
        rig.node(2).set_endpoint(far.address, Some(forged));
        eventually("the receiver knows the owner", || send(&far.udp()) > 0 && rig.report(2).drops.spoofed > 1);
        assert_eq!(first_datagram(&friend.udp(), &socket, b"friend"), b"friend");
    }

    fn a_connection_outlives_killed_switches_a_restart_of_the_node_and_an_upgrade(rig) {
        let [client, server] = [1, 2].map(|node| rig.container(node, "shop"));
        let stream = client.connect(&server);
        let kill = |rig: &Rig, name| {
            let old = rig.process(2, name).unwrap();
            kill_process(old, Signal::KILL).unwrap();
            eventually("it is replaced", || rig.process(2, name).is_some_and(|new| new != old));
            echo(&stream, MEGABYTE);
        };
        kill(rig, "switch");
        kill(rig, "monitor");
        rig.stop_node(2);
        kill(rig, "switch");
        let adopted = rig.process(2, "switch");
        rig.start_node(2, std::env::current_exe().unwrap());
        rig.report(2);
        echo(&stream, MEGABYTE);
        assert_eq!(rig.process(2, "switch"), adopted);

        rig.stop_node(2);
        let (upgrade, old) = (rig.path("upgrade"), std::env::current_exe().unwrap());
        std::fs::write(&upgrade, format!("#!/bin/sh\nexec '{}' \"$@\"\n", old.display())).unwrap();
        std::fs::set_permissions(&upgrade, std::fs::Permissions::from_mode(0o755)).unwrap();
        rig.start_node(2, upgrade);
        rig.report(2);
        assert_ne!(rig.process(2, "switch"), adopted);
        echo(&stream, MEGABYTE);
    }

    fn packets_take_the_relay_while_the_udp_port_is_taken(rig) {
        let squatter = UdpSocket::bind(udp_address(2)).unwrap();
        let [client, server] = [1, 2].map(|node| rig.container(node, "shop"));
        let stream = client.connect(&server);
        echo(&stream, 2 * MEGABYTE);
        eventually("the relay is reported", || rig.report(1).relayed.contains(&PeerId(2)));
        assert!(rig.report(2).udp_error.unwrap().contains("in use"));
        drop(squatter);
        eventually("UDP returns", || {
            let probe = rig.wait(rig.node(1).probe(PeerId(2))).unwrap();
            probe.udp_us.is_some() && probe.small_udp_us.is_some() && probe.tls_us.is_some()
        });
        eventually("that is reported", || rig.report(1).relayed.is_empty() && rig.report(2).udp_error.is_none());
        echo(&stream, 2 * MEGABYTE);
    }

    fn a_small_mtu_on_the_path_does_not_stall_tcp(rig) {
        run("ip link set lo mtu 900");
        let [client, server] = [1, 2].map(|node| rig.container(node, "shop"));
        echo(&client.connect(&server), 4 * MEGABYTE);
    }

    fn others_go_on_beside_a_flood_and_malformed_datagrams(rig) {
        let [flooder, client, server] = [1, 1, 2].map(|node| rig.container(node, "shop"));
        let (flood, sink, is_done) = (flooder.udp(), server.udp(), AtomicBool::new(false));
        let garbage = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let stream = client.connect(&server);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let (mut random, start) = (blake3::Hasher::new().finalize_xof(), Instant::now());
                while !is_done.load(Ordering::Relaxed) && start.elapsed() < rig::DEADLINE {
                    (0..50).for_each(|_| drop(flood.send_to(&[0; 1_200], sink.local_addr().unwrap())));
                    let mut datagram = [0; 200];
                    random.fill(&mut datagram);
                    let (kind, length) = [(1, 148), (2, 92), (3, 64), (4, 200), (4, 0)][usize::from(datagram[0]) % 5];
                    datagram[..4].copy_from_slice(&[kind, 0, 0, 0]);
                    drop(garbage.send_to(&datagram[..length], udp_address(2)));
                }
            });
            eventually("the garbage arrives", || rig.report(2).drops.malformed > 20);
            echo(&stream, MEGABYTE);
            is_done.store(true, Ordering::Relaxed);
        });
    }

    fn connections_to_an_address_that_has_left_the_table_are_reset(rig) {
        let [client, server] = [1, 2].map(|node| rig.container(node, "shop"));
        let mut stream = client.connect(&server);
        rig.node(1).set_endpoint(server.address, None);
        rig.report(1);
        stream.write_all(b"anyone?").unwrap();
        assert_eq!(stream.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
        let refused = client.inside(|| TcpStream::connect((server.address, 80)));
        assert_eq!(refused.unwrap_err().kind(), ErrorKind::ConnectionRefused);
    }

    fn a_switch_ends_when_its_node_and_its_holders_have(rig) {
        let container = rig.container(1, "shop");
        rig.stop_node(1);
        assert!(rig.process(1, "switch").is_some());
        drop(container);
        eventually("the switch ends", || rig.process(1, "switch").or(rig.process(1, "monitor")).is_none());
    }
}
