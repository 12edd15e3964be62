//! The process through which holders ask resolvers that only the machine itself can reach, such as one on its loopback address.
//!
//! It runs in the machine's network, and reads the machine's `resolv.conf` for each query. Each holder and the agent keep a
//! connection open, and it exits with the last of them. So it outlives a restart of its node. Rejected: forwarding in the node's
//! process, which would fail all queries during that restart.
//!
//! A connection begins with one byte: [`KEEP`], or the transport of the one query that follows, with its length as over TCP.

use std::fs::{self, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use revoada_net::listener::accept_waiting;
use revoada_system::helper;

use crate::dns::DnsTransport;
use crate::dns_server::{self, FORWARD_TIME, SharedRelay, read_message, write_message};
use crate::resolver_file::{self, RESOLV_CONF};

/// The folder of the process, in the agent's folder.
pub const FOLDER: &str = "resolver";
/// The socket there.
pub const SOCKET_FILE: &str = "socket";
/// The place of that folder in the container of a holder. A holder without it asks the resolvers of its own `resolv.conf`.
pub const MOUNTED_FOLDER: &str = "/run/revoada-resolver";
/// Keeps the process alive while the connection is open. The answer is an empty line.
pub const KEEP: u8 = b'k';
const OVER_UDP: u8 = b'u';
const OVER_TCP: u8 = b't';
/// The pause before a holder connects again.
const RETRY_TIME: Duration = Duration::from_secs(1);

/// Runs `revoada task resolver FOLDER`.
pub(crate) fn relay_main(folder: &Path) -> io::Result<()> {
    helper::detach(c"revoada-resolver");
    let listener = UnixListener::from(helper::inherited_listener()?);
    // With `userns-remap`, a holder is not the machine's root.
    fs::set_permissions(folder, Permissions::from_mode(0o755))?;
    fs::set_permissions(folder.join(SOCKET_FILE), Permissions::from_mode(0o666))?;
    helper::raise_descriptor_limit();
    helper::become_nobody()?;
    let open = Arc::new(AtomicUsize::new(0));
    // Each holder limits the queries that it has in progress.
    for client in std::iter::repeat_with(|| accept_waiting(&listener)).flatten() {
        let counted = CountedConnection::new(&open);
        drop(std::thread::Builder::new().spawn(move || {
            drop(answer(client));
            drop(counted);
        }));
    }
    Ok(())
}

/// Ends the process when the last one is dropped. The agent has connected before it started the process.
struct CountedConnection(Arc<AtomicUsize>);

impl CountedConnection {
    fn new(open: &Arc<AtomicUsize>) -> Self {
        open.fetch_add(1, Ordering::SeqCst);
        Self(Arc::clone(open))
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        if self.0.fetch_sub(1, Ordering::SeqCst) == 1 {
            std::process::exit(0);
        }
    }
}

fn answer(mut client: UnixStream) -> io::Result<()> {
    let mut kind = [0];
    client.read_exact(&mut kind)?;
    let transport = match kind {
        [OVER_UDP] => DnsTransport::Udp,
        [OVER_TCP] => DnsTransport::Tcp,
        [KEEP] => {
            client.write_all(b"\n")?;
            return io::copy(&mut client, &mut io::sink()).map(drop);
        }
        _ => return Ok(()),
    };
    let query = read_message(&mut client)?;
    let servers = resolver_file::machine_servers(&fs::read_to_string(RESOLV_CONF).unwrap_or_default());
    write_message(&mut client, &dns_server::ask_in_turn(&servers, &query, transport))
}

/// Returns a holder's way to the process if the agent has mounted its folder, and keeps the process alive from then on.
pub(crate) fn find() -> io::Result<SharedRelay> {
    if !Path::new(MOUNTED_FOLDER).is_dir() {
        return Ok(None);
    }
    let socket = Path::new(MOUNTED_FOLDER).join(SOCKET_FILE);
    // The agent keeps the process alive until the holder answers, so the first connection is made before that.
    let (mut connected, path) = (UnixStream::connect(&socket), socket.clone());
    std::thread::Builder::new().spawn(move || {
        loop {
            drop(connected.and_then(|mut kept| {
                kept.write_all(&[KEEP])?;
                io::copy(&mut kept, &mut io::sink())
            }));
            std::thread::sleep(RETRY_TIME);
            connected = UnixStream::connect(&path);
        }
    })?;
    let asking = move |query: &[u8], transport: DnsTransport| ask(&socket, query, transport);
    Ok(Some(Arc::new(asking)))
}

/// Returns the response of the machine's resolvers.
fn ask(socket: &Path, query: &[u8], transport: DnsTransport) -> io::Result<Vec<u8>> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(2 * FORWARD_TIME))?;
    stream.write_all(&[match transport {
        DnsTransport::Udp => OVER_UDP,
        DnsTransport::Tcp => OVER_TCP,
    }])?;
    write_message(&mut stream, query)?;
    read_message(&mut stream)
}
