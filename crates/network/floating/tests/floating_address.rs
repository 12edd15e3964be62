//! Real keepers on machines that are network namespaces, joined by a bridge. The test plays the leader and the client.
//!
//! Each test runs itself again in new namespaces, so it needs no root and changes nothing on the machine.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use revoada_floating::FloatingRole::{AwaitingOwner, Owner, Standby};
use revoada_floating::{
    FloatingAssignment, FloatingNode, FloatingObstacle, FloatingReport, FloatingRole, FloatingSettings,
    IngressEndpoint, KeeperCommand, end_keeper, keeper_main, known_address, survey_new_address,
};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use test_machines::{EnteredNamespace, NetworkNamespace, Wire, WireLayout, isolated, left_out, output_of, until};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

const PATIENCE: Duration = Duration::from_secs(120);
/// Set for the run of a test in its namespaces, and to the folder of the keeper for a run as that.
const IS_INSIDE: &str = "REVOADA_TEST_INSIDE";
const KEEPER_FOLDER: &str = "REVOADA_TEST_KEEPER";
/// The client is on the bridge, and a machine's address ends with its number.
const LAYOUT: WireLayout = WireLayout {
    first: Ipv4Addr::new(10, 99, 0, 0),
    bridge: Some(Ipv4Addr::new(10, 99, 0, 1)),
    card: "eth0",
};

fn test_name() -> String {
    std::thread::current().name().unwrap().to_owned()
}

fn in_namespaces(test: impl AsyncFnOnce(&Wire)) {
    let probe = "ip netns add probe; nsenter --net=/run/netns/probe ip link add type veth";
    if let Some(folder) = std::env::var_os(KEEPER_FOLDER) {
        let _exit_code = keeper_main(&[folder]);
    } else if std::env::var_os(IS_INSIDE).is_some() {
        let wire = Wire::with(LAYOUT).unwrap();
        let client = wire.network();
        client.ip("address add fd99::1/64 dev br0 nodad").unwrap();
        // The client never asks again by itself, so only an announcement can lead it to a new owner.
        for table in ["arp_cache", "ndisc_cache"] {
            let line = format!("ntable change name {table} dev br0 base_reachable 3600000 delay_probe 3600000");
            client.ip(&line).unwrap();
        }
        let _entered = client.enter().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.unwrap().block_on(test(&wire));
    } else if output_of(isolated("sh").args(["-ec", probe])).is_ok() {
        let mut again = isolated(std::env::current_exe().unwrap());
        let printed = output_of(again.args(["--exact", &test_name()]).env(IS_INSIDE, "1")).unwrap();
        assert!(printed.contains(" 1 passed"), "{printed}");
    } else {
        left_out(&test_name(), "it needs user namespaces, unshare, nsenter and ip");
    }
}

struct Machine {
    number: u8,
    network: NetworkNamespace,
    folder: TempDir,
    node: FloatingNode,
    ingress: Option<AbortOnDropHandle<()>>,
}

fn open_node(folder: &TempDir, number: u8) -> FloatingNode {
    let script = format!(r#"{KEEPER_FOLDER}="$1" exec "$0" --exact {}"#, test_name());
    let keeper = KeeperCommand {
        program: "sh".into(),
        arguments: vec!["-c".into(), script.into(), std::env::current_exe().unwrap().into()],
    };
    FloatingNode::open(folder.path().to_owned(), format!("node-{number}"), keeper)
}

impl Machine {
    async fn start(wire: &Wire, number: u8) -> Self {
        let (network, folder) = (wire.attach(number.into()).unwrap(), TempDir::new().unwrap());
        let node = open_node(&folder, number);
        let mut machine = Self {
            number,
            network,
            folder,
            node,
            ingress: None,
        };
        machine.ip(&format!("address add fd99::{number}/64 dev eth0 nodad"));
        let entered = machine.enter();
        let listener = TcpListener::bind("[::]:80").await.unwrap();
        machine.ingress = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                tokio::spawn(async move {
                    if stream.read(&mut [0; 1_024]).await.is_ok() {
                        drop(
                            stream
                                .write_all(format!("HTTP/1.0 200 OK\r\n\r\n{number}").as_bytes())
                                .await,
                        );
                    }
                });
            }
        })));
        drop(entered);
        until("its cable works", PATIENCE, async || {
            answer_at(machine.own()).await == Some(number)
        })
        .await;
        machine
    }

    fn enter(&self) -> EnteredNamespace {
        self.network.enter().unwrap()
    }

    fn own(&self) -> IpAddr {
        [10, 99, 0, self.number].into()
    }

    fn ip(&self, arguments: &str) -> String {
        self.network.ip(arguments).unwrap()
    }

    fn has(&self, settings: &FloatingSettings) -> bool {
        self.ip("address").contains(&format!(" {}/", settings.address))
    }

    async fn follow(&mut self, settings: &FloatingSettings, epoch: u64, role: FloatingRole) -> FloatingReport {
        let (_entered, settings) = (self.enter(), Some(settings.clone()));
        let ingress = IngressEndpoint {
            address: ([127, 0, 0, 1], 80).into(),
            path: "/health".to_owned(),
        };
        self.node
            .follow(FloatingAssignment { settings, epoch, role }, self.own(), Some(ingress))
            .await
    }

    async fn take(&mut self, settings: &FloatingSettings, epoch: u64) {
        until("it holds the address", PATIENCE, async || {
            self.follow(settings, epoch, Owner).await.holds
        })
        .await;
    }
}

/// Returns the number of the machine that answers the client at an address.
async fn answer_at(address: IpAddr) -> Option<u8> {
    let asking = async {
        let (mut stream, mut answer) = (TcpStream::connect((address, 80)).await.ok()?, String::new());
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.ok()?;
        stream.read_to_string(&mut answer).await.ok()?;
        answer.lines().last()?.parse().ok()
    };
    timeout(Duration::from_millis(900), asking).await.ok()?
}

fn settings(address: &str) -> FloatingSettings {
    FloatingSettings {
        address: address.parse().unwrap(),
        takeover_program: None,
    }
}

async fn follows_its_owner(wire: &Wire, address: &str, neighbour: &str) {
    let (settings, mut a, mut b) = (
        settings(address),
        Machine::start(wire, 11).await,
        Machine::start(wire, 12).await,
    );
    let answers = async |number| answer_at(settings.address).await == Some(number);
    a.take(&settings, 1).await;
    until("the owner answers", PATIENCE, async || answers(11).await).await;
    let route = a.ip(&format!("route get {neighbour}"));
    assert!(route.contains(" src ") && !route.contains(address), "{route}");

    // The keeper needs neither its node nor a leader to repair the address.
    a.node = open_node(&a.folder, 11);
    a.ip(&format!(
        "address delete {address}/{} dev eth0",
        if settings.address.is_ipv4() { 32 } else { 128 }
    ));
    until("the address is back", PATIENCE, async || a.has(&settings)).await;

    wire.plug(11, false).unwrap();
    b.take(&settings, 2).await;
    until("the client has heard of the new owner", PATIENCE, async || {
        answers(12).await
    })
    .await;

    wire.plug(11, true).unwrap();
    until("the former owner has yielded", PATIENCE, async || {
        b.follow(&settings, 2, Owner).await.holds && !a.has(&settings) && answers(12).await
    })
    .await;
    assert!(a.follow(&settings, 2, Standby).await.has_released);
    assert_eq!(
        a.follow(&settings, 1, Owner).await,
        FloatingReport {
            epoch: 2,
            ..FloatingReport::default()
        }
    );

    b.ingress = None;
    until("the address has left with the ingress", PATIENCE, async || {
        b.follow(&settings, 2, Owner).await.obstacle == Some(FloatingObstacle::NoIngress) && !b.has(&settings)
    })
    .await;
}

#[test]
fn an_ipv4_address_follows_its_owner() {
    in_namespaces(async |wire| follows_its_owner(wire, "10.99.0.100", "10.99.0.1").await);
}

#[test]
fn an_ipv6_address_follows_its_owner() {
    // The neighbour shares a longer prefix with the floating address than with the machine's own.
    in_namespaces(async |wire| follows_its_owner(wire, "fd99::100", "fd99::101").await);
}

#[test]
fn the_address_ends_with_its_keeper_and_returns_without_a_leader() {
    in_namespaces(async |wire| {
        let (settings, mut a) = (settings("10.99.0.100"), Machine::start(wire, 11).await);
        a.take(&settings, 1).await;
        let keeper = UnixStream::connect(a.folder.path().join("keeper.sock"))
            .await
            .unwrap()
            .peer_cred()
            .unwrap();
        kill_process(Pid::from_raw(keeper.pid().unwrap()).unwrap(), Signal::KILL).unwrap();
        until("the address has expired", PATIENCE, async || !a.has(&settings)).await;

        a.node = open_node(&a.folder, 11);
        assert_eq!(known_address(a.folder.path()), Some(settings.address));
        let entered = a.enter();
        a.node.keep_running().await;
        drop(entered);
        until("the address is back", PATIENCE, async || {
            answer_at(settings.address).await == Some(11)
        })
        .await;
        until("it is kept for a successor", PATIENCE, async || {
            a.follow(&settings, 2, AwaitingOwner).await.holds
        })
        .await;

        end_keeper(a.folder.path()).await.unwrap();
        assert!(!a.has(&settings));
    });
}

#[test]
fn an_address_that_is_in_use_or_in_no_subnet_is_refused() {
    in_namespaces(async |wire| {
        let mut a = Machine::start(wire, 11).await;
        let survey = async |address| {
            let _entered = a.enter();
            survey_new_address(&settings(address), a.own(), false).await
        };
        for [free, foreign, own, client] in [
            ["10.99.0.100", "10.98.0.100", "10.99.0.11", "10.99.0.1"],
            ["fd99::100", "fd98::100", "fd99::11", "fd99::1"],
        ] {
            assert_eq!(survey(free).await, Ok(()));
            assert_eq!(survey(foreign).await, Err(FloatingObstacle::NoSubnet));
            assert_eq!(survey(own).await, Err(FloatingObstacle::Configured("eth0".to_owned())));
            let answered = Err(FloatingObstacle::Answered(Wire::BRIDGE_HARDWARE_ADDRESS.to_owned()));
            until("the client has answered", PATIENCE, async || {
                survey(client).await == answered
            })
            .await;
        }
        // Even as its owner, a machine leaves its own address as it is.
        let (own, configured) = (
            settings("10.99.0.11"),
            Some(FloatingObstacle::Configured("eth0".to_owned())),
        );
        until("it has refused", PATIENCE, async || {
            a.follow(&own, 1, Owner).await.obstacle == configured
        })
        .await;
        assert!(!a.ip("-4 address").contains("dynamic"));
    });
}

#[test]
fn a_takeover_program_runs_once_for_each_epoch() {
    in_namespaces(async |wire| {
        let mut a = Machine::start(wire, 11).await;
        let (program, calls) = (a.folder.path().join("takeover"), a.folder.path().join("takeover.calls"));
        fs::write(
            &program,
            "#!/bin/sh\necho $1 $REVOADA_NODE >>$0.calls\n[ $(wc -l <$0.calls) -lt 3 ]\n",
        )
        .unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        let settings = FloatingSettings {
            takeover_program: Some(program),
            ..settings("203.0.113.7")
        };
        a.take(&settings, 1).await;
        a.node = open_node(&a.folder, 11);
        a.take(&settings, 1).await;
        a.take(&settings, 2).await;
        assert_eq!(fs::read_to_string(calls).unwrap(), "203.0.113.7 node-11\n".repeat(2));
        until("it has the address", PATIENCE, async || a.has(&settings)).await;

        let has_failed =
            |report: FloatingReport| matches!(report.obstacle, Some(FloatingObstacle::Takeover(_))) && !report.holds;
        until("it reports the failure", PATIENCE, async || {
            has_failed(a.follow(&settings, 3, Owner).await)
        })
        .await;
    });
}
