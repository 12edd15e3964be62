//! Real keepers on machines that are network namespaces, joined by a bridge. The test plays the leader and the client.
//!
//! Each test runs itself again in a new user and network namespace, so it changes nothing on the machine.

use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use revoada_floating::FloatingRole::{AwaitingOwner, Owner, Standby};
use revoada_floating::{
    FloatingAssignment, FloatingNode, FloatingObstacle, FloatingReport, FloatingRole, FloatingSettings,
    IngressEndpoint, KeeperCommand, end_keeper, keeper_main, known_address, survey_new_address,
};
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

const PATIENCE: Duration = Duration::from_secs(120);
/// Set for the run of a test in its namespaces, and to the folder of the keeper for a run as that.
const IS_INSIDE: &str = "REVOADA_TEST_INSIDE";
const KEEPER_FOLDER: &str = "REVOADA_TEST_KEEPER";

fn test_name() -> String {
    std::thread::current().name().unwrap().to_owned()
}

fn in_namespaces(test: impl Future<Output = ()>) {
    if let Some(folder) = std::env::var_os(KEEPER_FOLDER) {
        keeper_main(&[folder]);
    } else if std::env::var_os(IS_INSIDE).is_some() {
        ip("link add lan type bridge");
        ip("address add 10.99.0.1/24 dev lan");
        ip("address add fd99::1/64 dev lan nodad");
        ip("link set lan address 02:00:00:00:00:01 up");
        // The client never asks again by itself, so only an announcement can lead it to a new owner.
        for table in ["arp_cache", "ndisc_cache"] {
            ip(&format!(
                "ntable change name {table} dev lan base_reachable 3600000 delay_probe 3600000"
            ));
        }
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap()
            .block_on(test);
    } else if Command::new("unshare")
        .args(["-Urn", "ip", "link", "add", "type", "veth"])
        .status()
        .is_ok_and(|status| status.success())
    {
        let mut again = Command::new("unshare");
        again
            .arg("-Urn")
            .arg(std::env::current_exe().unwrap())
            .args(["--exact", &test_name()]);
        let output = again.env(IS_INSIDE, "1").output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(
            printed.contains(" 1 passed"),
            "{printed}{}",
            String::from_utf8_lossy(&output.stderr)
        );
    } else {
        let reason = "it needs user namespaces, unshare and ip";
        println!("not run: {}: {reason}", test_name());
        if let Some(list) = std::env::var_os("REVOADA_NOT_RUN") {
            let mut list = OpenOptions::new().create(true).append(true).open(list).unwrap();
            writeln!(list, "{}\t{reason}", test_name()).unwrap();
        }
    }
}

fn ip(arguments: &str) -> String {
    let output = Command::new("ip").args(arguments.split(' ')).output().unwrap();
    assert!(
        output.status.success(),
        "ip {arguments}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !holds().await {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Keeps this thread in a machine's network namespace.
struct Entered(File);

impl Drop for Entered {
    fn drop(&mut self) {
        move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
    }
}

struct Machine {
    number: u8,
    /// It owns the namespace, and ends with its input.
    holder: Child,
    folder: TempDir,
    node: FloatingNode,
    ingress: Option<AbortOnDropHandle<()>>,
}

impl Drop for Machine {
    fn drop(&mut self) {
        drop(self.holder.wait());
    }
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
    async fn start(number: u8) -> Self {
        let holder = Command::new("unshare")
            .args(["-n", "cat"])
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        let (pid, folder) = (holder.id(), TempDir::new().unwrap());
        until("it has its namespace", async || {
            fs::read_to_string(format!("/proc/{pid}/comm")).unwrap() == "cat\n"
        })
        .await;
        ip(&format!("link add cable{number} type veth peer name eth0 netns {pid}"));
        ip(&format!("link set cable{number} master lan up"));
        let node = open_node(&folder, number);
        let mut machine = Self {
            number,
            holder,
            folder,
            node,
            ingress: None,
        };
        let _entered = machine.enter();
        ip(&format!("address add 10.99.0.{number}/24 dev eth0"));
        ip(&format!("address add fd99::{number}/64 dev eth0 nodad"));
        ip("link set eth0 up");
        ip("link set lo up");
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
        drop(_entered);
        until("its cable works", async || {
            answer_at(machine.own()).await == Some(number)
        })
        .await;
        machine
    }

    fn enter(&self) -> Entered {
        let before = File::open("/proc/thread-self/ns/net").unwrap();
        let namespace = File::open(format!("/proc/{}/ns/net", self.holder.id())).unwrap();
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        Entered(before)
    }

    fn own(&self) -> IpAddr {
        [10, 99, 0, self.number].into()
    }

    fn ip(&self, arguments: &str) -> String {
        let _entered = self.enter();
        ip(arguments)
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
        until("it holds the address", async || {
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

async fn follows_its_owner(address: &str, neighbour: &str) {
    let (settings, mut a, mut b) = (settings(address), Machine::start(11).await, Machine::start(12).await);
    let answers = async |number| answer_at(settings.address).await == Some(number);
    a.take(&settings, 1).await;
    until("the owner answers", async || answers(11).await).await;
    let route = a.ip(&format!("route get {neighbour}"));
    assert!(route.contains(" src ") && !route.contains(address), "{route}");

    // The keeper needs neither its node nor a leader to repair the address.
    a.node = open_node(&a.folder, 11);
    a.ip(&format!(
        "address delete {address}/{} dev eth0",
        if settings.address.is_ipv4() { 32 } else { 128 }
    ));
    until("the address is back", async || a.has(&settings)).await;

    ip("link set cable11 nomaster");
    b.take(&settings, 2).await;
    until("the client has heard of the new owner", async || answers(12).await).await;

    ip("link set cable11 master lan");
    until("the former owner has yielded", async || {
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
    until("the address has left with the ingress", async || {
        b.follow(&settings, 2, Owner).await.obstacle == Some(FloatingObstacle::NoIngress) && !b.has(&settings)
    })
    .await;
}

#[test]
fn an_ipv4_address_follows_its_owner() {
    in_namespaces(follows_its_owner("10.99.0.100", "10.99.0.1"));
}

#[test]
fn an_ipv6_address_follows_its_owner() {
    // The neighbour shares a longer prefix with the floating address than with the machine's own.
    in_namespaces(follows_its_owner("fd99::100", "fd99::101"));
}

#[test]
fn the_address_ends_with_its_keeper_and_returns_without_a_leader() {
    in_namespaces(async {
        let (settings, mut a) = (settings("10.99.0.100"), Machine::start(11).await);
        a.take(&settings, 1).await;
        let keeper = UnixStream::connect(a.folder.path().join("keeper.sock"))
            .await
            .unwrap()
            .peer_cred()
            .unwrap();
        kill_process(Pid::from_raw(keeper.pid().unwrap()).unwrap(), Signal::KILL).unwrap();
        until("the address has expired", async || !a.has(&settings)).await;

        a.node = open_node(&a.folder, 11);
        assert_eq!(known_address(a.folder.path()), Some(settings.address));
        let entered = a.enter();
        a.node.keep_running().await;
        drop(entered);
        until("the address is back", async || {
            answer_at(settings.address).await == Some(11)
        })
        .await;
        until("it is kept for a successor", async || {
            a.follow(&settings, 2, AwaitingOwner).await.holds
        })
        .await;

        end_keeper(a.folder.path()).await.unwrap();
        assert!(!a.has(&settings));
    });
}

#[test]
fn an_address_that_is_in_use_or_in_no_subnet_is_refused() {
    in_namespaces(async {
        let mut a = Machine::start(11).await;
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
            let answered = Err(FloatingObstacle::Answered("02:00:00:00:00:01".to_owned()));
            until("the client has answered", async || survey(client).await == answered).await;
        }
        // Even as its owner, a machine leaves its own address as it is.
        let (own, configured) = (
            settings("10.99.0.11"),
            Some(FloatingObstacle::Configured("eth0".to_owned())),
        );
        until("it has refused", async || {
            a.follow(&own, 1, Owner).await.obstacle == configured
        })
        .await;
        assert!(!a.ip("-4 address").contains("dynamic"));
    });
}

#[test]
fn a_takeover_program_runs_once_for_each_epoch() {
    in_namespaces(async {
        let mut a = Machine::start(11).await;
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
        until("it has the address", async || a.has(&settings)).await;

        let has_failed =
            |report: FloatingReport| matches!(report.obstacle, Some(FloatingObstacle::Takeover(_))) && !report.holds;
        until("it reports the failure", async || {
            has_failed(a.follow(&settings, 3, Owner).await)
        })
        .await;
    });
}
