//! The certificates and the floating address of the ingress, on three servers in network namespaces.

mod certificates;
mod firewall;
mod floating;
#[path = "../../../../network/certificates/tests/acme/pebble.rs"]
mod pebble;
mod power;

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use revoada::core::declaration::DraftDeclaration;
use revoada_net::tls::{ClientTls, ServerTrust, TlsRules};
use rustix::process::{Pid, Signal, kill_process};
use rustls::ClientConnection;
use rustls::pki_types::CertificateDer;
use serde_json::Value;
use test_machines::EnteredNamespace;

use crate::jobs::JobsRig;
use crate::jobs::rig::printed;
use crate::support::{Hosts, PATIENCE, TestCluster, until};

const SERVERS: usize = 3;
/// The host on which the test itself is.
const CLIENT: usize = SERVERS;
const FLOATING: &str = "10.99.0.100";
/// For anything that waits for a restart of the ingress or for a CA.
const LONG_PATIENCE: Duration = Duration::from_secs(4 * PATIENCE.as_secs());

/// Three servers and a client. Dropping it ends all processes on the servers.
struct Lan {
    _client: EnteredNamespace,
    hosts: Hosts,
}

impl Lan {
    fn new() -> Self {
        let hosts = Hosts::new(SERVERS + 1);
        Self {
            _client: hosts.network(CLIENT).enter().unwrap(),
            hosts,
        }
    }

    /// Starts a cluster on the servers.
    async fn cluster(&self, declare: fn(&mut DraftDeclaration)) -> JobsRig {
        let mut cluster = TestCluster::prepare_as_at("quorum-3m", &self.hosts.addresses()[..SERVERS], declare);
        for (host, node) in cluster.nodes.iter_mut().enumerate() {
            node.launcher = self.hosts.network(host).launcher().into();
            node.config.jobs.get_or_insert_default().engine = Some("/bin/false".into());
        }
        let mut rig = JobsRig { cluster };
        rig.start().await;
        rig
    }

    fn ip(&self, arguments: &[&str]) -> String {
        String::from_utf8(Command::new("ip").args(arguments).output().unwrap().stdout).unwrap()
    }

    /// Returns the processes in the network of a server.
    fn processes(&self, host: usize) -> Vec<Pid> {
        let listed = self.ip(&["netns", "pids", &self.hosts.name(host)]);
        listed
            .lines()
            .filter_map(|pid| Pid::from_raw(pid.parse().ok()?))
            .collect()
    }

    /// Cuts a server off, so that its kernel says no goodbye, and kills everything on it.
    fn power_off(&self, host: usize) {
        self.hosts.plug(host, false);
        for process in self.processes(host) {
            // It may have ended with another one.
            let _ = kill_process(process, Signal::KILL);
        }
    }

    /// Returns the servers that have the floating address.
    fn holders(&self) -> Vec<usize> {
        let has_it = |host: &usize| {
            self.ip(&["-n", &self.hosts.name(*host), "address"])
                .contains(&format!(" {FLOATING}/"))
        };
        (0..SERVERS).filter(has_it).collect()
    }

    /// Waits until exactly one server has the address, and that is not one of `others`.
    async fn holder_but(&self, others: &[usize]) -> usize {
        until("one server has the address", LONG_PATIENCE, async || {
            match self.holders()[..] {
                [holder] if !others.contains(&holder) => Ok(holder),
                ref holders => Err(format!("{holders:?}")),
            }
        })
        .await
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        (0..SERVERS).for_each(|host| self.power_off(host));
    }
}

fn floating_at(port: u16) -> SocketAddr {
    SocketAddr::new(FLOATING.parse().unwrap(), port)
}

/// Runs `revoada` on a node until it succeeds, since an election may come between. Returns its output.
async fn patiently(rig: &JobsRig, node: usize, arguments: &[&str]) -> String {
    until(&format!("{arguments:?} succeeds"), LONG_PATIENCE, async || {
        let output = rig.command(node, arguments).output().unwrap();
        output
            .status
            .success()
            .then(|| String::from_utf8_lossy(&output.stdout).into_owned())
            .ok_or_else(|| printed(&output))
    })
    .await
}

/// Waits until the state of the ingress meets a condition, and returns it.
async fn status_when(rig: &JobsRig, node: usize, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    until(what, LONG_PATIENCE, async || {
        let status: Value = serde_json::from_str(&patiently(rig, node, &["ingress", "-o", "json"]).await).unwrap();
        holds(&status).then(|| status.clone()).ok_or(status.to_string())
    })
    .await
}

fn connect(address: SocketAddr) -> Result<TcpStream, String> {
    let stream = TcpStream::connect_timeout(&address, Duration::from_secs(1)).map_err(|error| error.to_string())?;
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    Ok(stream)
}

/// Returns the certificate that a server shows for a name, if the client trusts it.
fn certificate_at(address: SocketAddr, name: &str, trust: ServerTrust) -> Result<CertificateDer<'static>, String> {
    let config = ClientTls {
        shown: None,
        trust,
        rules: TlsRules::default(),
    }
    .config(&[])
    .unwrap();
    let mut connection = ClientConnection::new(config, name.to_owned().try_into().unwrap()).unwrap();
    connection
        .complete_io(&mut connect(address)?)
        .map_err(|error| error.to_string())?;
    Ok(connection.peer_certificates().ok_or("the handshake has not ended")?[0].clone())
}

/// Asks for the health of the ingress on an open connection, and returns the first line of the answer.
fn ask_health(stream: &mut TcpStream) -> Result<String, String> {
    let request = format!("HEAD {} HTTP/1.1\r\nHost: any\r\n\r\n", revoada_ingress::HEALTH_PATH);
    stream
        .write_all(request.as_bytes())
        .map_err(|error| error.to_string())?;
    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).map_err(|error| error.to_string())?;
        answer.extend(byte);
    }
    Ok(String::from_utf8_lossy(&answer).lines().next().unwrap().to_owned())
}

fn https_of(host: usize) -> SocketAddr {
    let address: IpAddr = Hosts::address(host);
    SocketAddr::new(address, 443)
}
