//! The HTTPS API at the floating address.
//!
//! A listener on all addresses has it anyway. One on a single address gets a second socket, but only if the floating address is in
//! the same subnet: an API that is bound to a private network must not appear in another.

use std::io;
use std::net::{IpAddr, SocketAddr};

use revoada_core::limits;
use revoada_net::listener::StreamListener;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep_until};

use crate::bind::bind_absent;
use crate::floating_address::KnownFloatingAddress;

/// The sockets of the HTTPS API.
pub(super) struct ApiSockets {
    configured: TcpListener,
    address: SocketAddr,
    known: KnownFloatingAddress,
    /// The floating address, with its socket unless that could not be bound.
    floating: Option<(IpAddr, Option<TcpListener>)>,
    next_look: Instant,
}

impl ApiSockets {
    pub fn new(configured: TcpListener, address: SocketAddr, known: KnownFloatingAddress) -> Self {
        Self {
            configured,
            address,
            known,
            floating: None,
            next_look: Instant::now(),
        }
    }

    /// Opens or closes the second socket. Cancel-safe.
    async fn follow_floating_address(&mut self) {
        let wanted = self.known.in_subnet_of(self.address.ip()).await;
        if wanted != self.floating.as_ref().map(|(address, _)| *address) {
            self.floating = wanted.map(|address| {
                let bound = bind_absent(SocketAddr::new(address, self.address.port()));
                let warn = |error: &io::Error| tracing::warn!(%address, %error, "cannot serve the HTTPS API at the floating address");
                (address, bound.inspect_err(warn).ok())
            });
        }
        self.next_look = Instant::now() + limits::HTTPS_REFRESH;
    }
}

impl StreamListener for ApiSockets {
    type Accepted = (TcpStream, SocketAddr);

    async fn accept_one(&mut self) -> io::Result<Self::Accepted> {
        if self.address.ip().is_unspecified() || self.address.ip().is_loopback() {
            return self.configured.accept_one().await;
        }
        loop {
            let floating = self.floating.as_mut().and_then(|(_, listener)| listener.as_mut());
            tokio::select! {
                accepted = self.configured.accept_one() => return accepted,
                Some(accepted) = async { Some(floating?.accept_one().await) } => return accepted,
                () = sleep_until(self.next_look) => {}
            }
            self.follow_floating_address().await;
        }
    }
}
