//! Ports for the servers that the tests of bridges and of real processes start.

/// Returns a port of 127.0.0.1 that is reserved until the tests end: Linux assigns the port of a bound socket to no other one,
/// and with `SO_REUSEADDR` a server can still listen on it.
pub fn reserved_port() -> u16 {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let port = socket.local_addr().unwrap().port();
    std::mem::forget(socket);
    port
}
