//! TCP and UDP ports, the PROXY protocol, and the ways into the containers' network.

use std::io::IoSlice;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;

use revoada_system::helper::send_with_descriptor;
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use test_machines::until;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket, UnixListener};

use super::rig::*;
use crate::proxy_protocol::{self, ConnectionAddresses};
use crate::table::*;
use crate::upstream::dialer::{LENDER_SOCKET, RELAY_SOCKET};

fn port(listen: ListenAddress, backend: Backend) -> Vec<PortRoute> {
    let id = "port".to_owned();
    vec![PortRoute { id, listen, backend }]
}

#[tokio::test]
async fn a_tcp_port_passes_the_clients_address_and_a_half_close() {
    let server = raw_replica("db", async |mut stream| {
        let mut received = Vec::new();
        let ConnectionAddresses { client, .. } =
            proxy_protocol::read(&mut stream, &mut received).await.unwrap().unwrap();
        stream.read_to_end(&mut received).await.unwrap();
        let answer = format!("{} sent {}", client.ip(), String::from_utf8_lossy(&received));
        stream.write_all(answer.as_bytes()).await.unwrap();
    });
    let mut backend = backend(&[&server.await]);
    backend.proxy_protocol = true;
    let (mut proxy, (address, socket)) = (TestProxy::start(Vec::new()).await, free_port());
    proxy
        .change(|table| table.ports = port(ListenAddress::Tcp(address), backend))
        .await;
    proxy.listen(ListenAddress::Tcp(address), &socket).await;
    let header = "PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n";
    let ask = async || {
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(format!("{header}data").as_bytes()).await.unwrap();
        client.shutdown().await.unwrap();
        talk(client, b"").await
    };
    assert_eq!(ask().await, format!("127.0.0.1 sent {header}data"));
    proxy
        .change(|table| table.proxy_protocol_from = vec!["127.0.0.1".parse().unwrap()])
        .await;
    // The wait for a header is short, which an overloaded machine may exceed.
    until("the port forwards", PATIENCE, async || {
        ask().await == "192.0.2.1 sent data"
    })
    .await;
    proxy.change(|table| table.ports.clear()).await;
    assert_eq!(proxy.control.hello().await.unwrap().listening.len(), 2);
}

#[tokio::test]
async fn http_takes_the_proxy_protocol_only_from_its_ranges() {
    let web = EchoReplica::start("web").await;
    let mut proxy = TestProxy::start(vec![route_to("a.test", &[&web.replica])]).await;
    let request = "PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\nGET / HTTP/1.0\r\nHost: a.test\r\n\r\n";
    expect(proxy.send(request), 400, &[]).await;
    proxy
        .change(|table| table.proxy_protocol_from = vec!["127.0.0.1".parse().unwrap()])
        .await;
    expect(proxy.send(request), 200, &["x-forwarded-for: 192.0.2.1\n"]).await;
    expect(proxy.post("a.test", "/"), 200, &["x-forwarded-for: 127.0.0.1\n"]).await;
}

async fn udp_replica(id: &'static str) -> Replica {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let replica = replica_at(id, socket.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((_, client)) = socket.recv_from(&mut [0; 16]).await {
            socket.send_to(id.as_bytes(), client).await.unwrap();
        }
    });
    replica
}

#[tokio::test]
async fn a_udp_client_is_answered_from_the_address_it_used_and_follows_a_deploy() {
    let (old, new) = (udp_replica("old").await, udp_replica("new").await);
    // The second one serves both families, and is missing on a machine without IPv6.
    for socket in ["0.0.0.0:0", "[::]:0"].into_iter().flat_map(std::net::UdpSocket::bind) {
        let listen = ListenAddress::Udp(socket.local_addr().unwrap());
        let mut proxy = TestProxy::start(Vec::new()).await;
        proxy.change(|table| table.ports = port(listen, backend(&[&old]))).await;
        proxy.listen(listen, &socket.into()).await;
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = SocketAddr::from(([127, 0, 0, 9], listen.socket_address().port()));
        for name in [b"old", b"new"] {
            client.send_to(b"?", address).await.unwrap();
            let mut answer = [0; 3];
            assert_eq!(soon(client.recv_from(&mut answer)).await.unwrap(), (3, address));
            assert_eq!(&answer, name);
            proxy.change(|table| table.ports = port(listen, backend(&[&new]))).await;
        }
    }
}

#[tokio::test]
async fn a_container_is_reached_by_a_lent_socket_or_else_through_the_node() {
    let web = EchoReplica::start("web").await;
    let ReplicaAddress::Host(address) = web.replica.address else {
        unreachable!()
    };
    let container = Replica {
        id: "allocation".into(),
        address: ReplicaAddress::Network(address),
    };
    let proxy = TestProxy::start(vec![route_to("a.test", &[&container])]).await;
    let response = proxy.post("a.test", "/");
    let relay = UnixListener::bind(proxy.folder.path().join(RELAY_SOCKET)).unwrap();
    let (mut relayed, _) = soon(relay.accept()).await.unwrap();
    assert_eq!(
        read_until(&mut relayed, "\n").await,
        format!("allocation {}\n", address.port())
    );
    relayed.write_all(b"+").await.unwrap();
    read_until(&mut relayed, "data").await;
    relayed.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
    expect(response, 204, &[]).await;

    let lender = UnixListener::bind(proxy.folder.path().join(LENDER_SOCKET)).unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = lender.accept().await {
            tokio::spawn(async move {
                while let Ok(b't') = stream.read_u8().await {
                    let socket =
                        rustix::net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::NONBLOCK, None);
                    send_with_descriptor(&stream, &[IoSlice::new(b"+")], Some(socket.unwrap().as_fd())).unwrap();
                }
            });
        }
    });
    for _ in 0..20 {
        expect(proxy.post("a.test", "/"), 200, &["web got"]).await;
    }
}
