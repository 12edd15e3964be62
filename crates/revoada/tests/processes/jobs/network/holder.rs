//! A holder in a network namespace without containers, which the test enters and talks to as an agent does.

use std::fs;
use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::os::unix::net::UnixStream;
use std::process::{Child, Command};

use serde_json::{Value, json};
use test_machines::NetworkNamespace;

use crate::support::{PATIENCE, missing, not_run, program, until};

/// The resolver to which the holder forwards. It is the test's own, in the holder's namespace.
const UPSTREAM: &str = "127.0.0.53";
const SERVICE: &str = "10.197.0.100";

struct TestHolder {
    process: Child,
    folder: tempfile::TempDir,
}

impl Drop for TestHolder {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

impl TestHolder {
    /// Starts one, and runs a test in its network.
    async fn with(test: fn(&Self)) {
        if let Some(why) = missing(&["unshare", "ip"], &["unshare", "-mn", "test", "-c", "/dev/net/tun"]) {
            return not_run("jobs::network::holder", &why);
        }
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("resolv.conf"), format!("nameserver {UPSTREAM}\n")).unwrap();
        let script =
            r#"ip link set lo up && mount --bind resolv.conf /etc/resolv.conf && exec "$0" task network ./socket"#;
        let mut command = Command::new("unshare");
        command
            .args(["-mn", "sh", "-c", script, &program()])
            .current_dir(&folder);
        let process = command.spawn().unwrap();
        let holder = Self { process, folder };
        until("the holder listens", PATIENCE, async || {
            UnixStream::connect(holder.folder.path().join("socket")).map_err(|error| error.to_string())
        })
        .await;
        let settings = json!({"device": {"address": "10.197.0.1", "prefix_length": 16}});
        assert_eq!(holder.ask(&json!({"Configure": settings})), json!({"Ok": ""}));
        NetworkNamespace::of_process(holder.process.id())
            .run(|| test(&holder))
            .unwrap();
    }

    fn ask(&self, request: &Value) -> Value {
        let mut stream = UnixStream::connect(self.folder.path().join("socket")).unwrap();
        stream.write_all(format!("{request}\n").as_bytes()).unwrap();
        serde_json::from_str(&BufReader::new(stream).lines().next().unwrap().unwrap()).unwrap()
    }

    fn change(&self, change: &Value) {
        assert_eq!(self.ask(&json!({"Change": change})), json!({"Ok": ""}));
    }

    /// Leads port 80 of the service to port 8080 of these addresses.
    fn route(&self, protocol: &str, replicas: &[&str]) {
        let targets: Vec<Value> = replicas.iter().map(|it| json!({"address": it, "port": 8080})).collect();
        self.change(&json!({"services": {SERVICE: [{"protocol": protocol, "port": 80, "targets": targets}]}}));
    }
}

fn bind_udp(address: &str, port: u16) -> UdpSocket {
    let socket = UdpSocket::bind((address, port)).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket
}

fn receive(socket: &UdpSocket) -> (Vec<u8>, std::net::SocketAddr) {
    let mut buffer = [0; 512];
    let (length, sender) = socket.recv_from(&mut buffer).unwrap();
    (buffer[..length].to_vec(), sender)
}

/// Returns a query for the address of a name with one label.
fn query(label: &str) -> Vec<u8> {
    let header = [7, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, label.len() as u8];
    [&header, label.as_bytes(), &[0, 0, 1, 0, 1]].concat()
}

#[tokio::test]
async fn the_name_server_answers_and_forwards_beside_a_program_on_port_53() {
    TestHolder::with(|holder| {
        holder.change(&json!({"names": {"db": [SERVICE]}}));
        let (own_server, client) = (bind_udp("0.0.0.0", 53), bind_udp("0.0.0.0", 0));
        client.connect("127.0.0.11:53").unwrap();
        for message in [&b"junk"[..], &query("db")] {
            client.send(message).unwrap();
        }
        assert!(receive(&client).0.ends_with(&[10, 197, 0, 100]));
        drop(own_server);

        let upstream = bind_udp(UPSTREAM, 53);
        client.send(&query("other")).unwrap();
        let (mut message, sender) = receive(&upstream);
        assert_eq!(message, query("other"));
        message[2] |= 0x80;
        upstream.send_to(&message, sender).unwrap();
        assert_eq!(receive(&client).0, message);

        // Nothing listens for TCP upstream, so the second query fails.
        let mut stream = TcpStream::connect("127.0.0.11:53").unwrap();
        for (label, code) in [("db", 0), ("other", 2)] {
            stream
                .write_all(&[&[0, query(label).len() as u8], &query(label)[..]].concat())
                .unwrap();
            let mut length = [0; 2];
            stream.read_exact(&mut length).unwrap();
            let mut response = vec![0; u16::from_be_bytes(length).into()];
            stream.read_exact(&mut response).unwrap();
            assert_eq!(response[3] & 0x0f, code, "{label}");
        }
    })
    .await;
}

#[tokio::test]
async fn connections_go_to_the_replicas_in_turn_and_outlive_changes_but_not_their_replica() {
    TestHolder::with(|holder| {
        let replicas = ["127.0.0.2", "127.0.0.3", "127.0.0.4"];
        let servers = replicas.map(|address| TcpListener::bind((address, 8080)).unwrap());
        holder.route("tcp", &replicas);
        let connect = |server: &TcpListener| (TcpStream::connect((SERVICE, 80)).unwrap(), server.accept().unwrap().0);
        let mut open: Vec<_> = servers.iter().cycle().take(6).map(connect).collect();
        holder.route("tcp", &replicas[1..]);
        let (client, server) = &mut open[0];
        client.write_all(b"x").unwrap();
        server.read_exact(&mut [0]).unwrap();

        assert_eq!(holder.ask(&json!({"Abort": [replicas[0]]})), json!({"Ok": ""}));
        client.set_read_timeout(Some(PATIENCE)).unwrap();
        let ended = client
            .write_all(b"x")
            .and_then(|()| client.read_exact(&mut [0]))
            .unwrap_err();
        let kinds = [ErrorKind::ConnectionAborted, ErrorKind::ConnectionReset];
        assert!(kinds.contains(&ended.kind()), "{ended}");
        let (client, server) = &mut open[1];
        client.write_all(b"x").unwrap();
        server.read_exact(&mut [0]).unwrap();
    })
    .await;
}

#[tokio::test]
async fn a_udp_client_leaves_a_removed_replica() {
    TestHolder::with(|holder| {
        let client = bind_udp("0.0.0.0", 0);
        client.connect((SERVICE, 80)).unwrap();
        for replica in ["127.0.0.2", "127.0.0.3"] {
            let server = bind_udp(replica, 8080);
            holder.route("udp", &[replica]);
            client.send(b"question").unwrap();
            server.send_to(b"answer", receive(&server).1).unwrap();
            assert_eq!(receive(&client).0, b"answer");
        }
    })
    .await;
}

#[tokio::test]
async fn a_holder_takes_thousands_of_services_and_the_largest_one_and_survives_an_unknown_request() {
    TestHolder::with(|holder| {
        let rules = |count| json!([{"protocol": "tcp", "port": 80, "targets": vec![json!({"address": "127.0.0.2", "port": 8080}); count]}]);
        let numbered = |number: u32| (format!("10.197.{}.{}", 1 + number / 256, number % 256), rules(1));
        let mut services: serde_json::Map<String, Value> = (0..2_000).map(numbered).collect();
        services.insert("10.197.3.77".to_owned(), rules(768));
        let _server = TcpListener::bind("127.0.0.2:8080").unwrap();
        assert!(holder.ask(&json!("Unknown"))["Err"].is_string());
        assert_eq!(holder.ask(&json!({"Replace": {"services": services}})), json!({"Ok": ""}));
        for address in ["10.197.1.0:80", "10.197.3.77:80", "10.197.8.200:80"] {
            TcpStream::connect(address).unwrap();
        }
        assert_eq!(holder.ask(&json!({"Replace": {}})), json!({"Ok": ""}));
    })
    .await;
}
