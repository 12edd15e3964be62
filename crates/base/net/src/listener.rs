//! Accepting connections: never more at a time than there is room for, and on through errors of the system.
//!
//! A connection keeps its place while it is idle. Only when a new one finds no place, the one that has been idle for the
//! longest time is closed. Rejected: a time limit for idle connections, which closes them although nobody waits.

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::net::{Shutdown, SocketFlags, accept_with, shutdown};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The pause after an error of `accept`. The usual one, too many open files, would otherwise return at once, again and again.
const PAUSE: Duration = Duration::from_millis(50);

/// A listener of streams of any kind.
pub trait StreamListener: Send {
    /// The connections, with the address of the client where it has one.
    type Accepted: Send;

    /// Waits for the next connection. Cancel-safe.
    fn accept_one(&mut self) -> impl Future<Output = io::Result<Self::Accepted>> + Send;
}

impl StreamListener for TcpListener {
    type Accepted = (TcpStream, SocketAddr);

    async fn accept_one(&mut self) -> io::Result<Self::Accepted> {
        let (stream, client) = self.accept().await?;
        // A listener for both families reports an IPv4 client as `::ffff:192.0.2.1`.
        Ok((stream, SocketAddr::new(client.ip().to_canonical(), client.port())))
    }
}

impl StreamListener for UnixListener {
    type Accepted = UnixStream;

    async fn accept_one(&mut self) -> io::Result<Self::Accepted> {
        self.accept().await.map(|(stream, _)| stream)
    }
}

/// Waits for the next connection, and pauses after an error, which is logged. Cancel-safe.
pub async fn accept<L: StreamListener>(listener: &mut L) -> L::Accepted {
    loop {
        match listener.accept_one().await {
            Ok(accepted) => return accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

/// Accepts a connection in a process without a runtime. Returns none if a non-blocking listener has no connection, and after
/// an error. It then pauses, as [`accept`] does, because the listener stays readable.
pub fn accept_waiting(listener: &std::os::unix::net::UnixListener) -> Option<std::os::unix::net::UnixStream> {
    match listener.accept() {
        Ok((stream, _)) => Some(stream),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => None,
        Err(_) => {
            std::thread::sleep(PAUSE);
            None
        }
    }
}

/// The connections of a listener, a limited number at a time.
#[derive(Debug)]
pub struct Connections<L: StreamListener> {
    listener: L,
    places: Arc<Semaphore>,
    idle: Arc<Mutex<IdleConnections>>,
    /// A new connection that has no place yet.
    pending: Option<L::Accepted>,
    stop: CancellationToken,
}

impl<L: StreamListener> Connections<L> {
    /// Accepts at most `most` connections at a time, until `stop`.
    pub fn new(listener: L, most: usize, stop: CancellationToken) -> Self {
        Self {
            listener,
            places: Arc::new(Semaphore::new(most)),
            idle: Arc::default(),
            pending: None,
            stop,
        }
    }

    /// Waits for the next connection, with its place. None after the stop. Cancel-safe.
    pub async fn next(&mut self) -> Option<PlacedConnection<L::Accepted>> {
        let accepted = async {
            if self.pending.is_none() {
                self.pending = Some(accept(&mut self.listener).await);
            }
            let permit = match self.places.clone().try_acquire_owned() {
                Ok(permit) => permit,
                Err(_) => {
                    self.idle.lock().make_room();
                    // The semaphore is never closed.
                    self.places.clone().acquire_owned().await.ok()?
                }
            };
            self.idle.lock().need = PlaceNeed::None;
            let place = ConnectionPlace {
                activity: ConnectionActivity::new(&self.idle),
                _permit: permit,
            };
            let accepted = self.pending.take()?;
            Some(PlacedConnection { accepted, place })
        };
        self.stop.run_until_cancelled(accepted).await?
    }
}

impl Connections<UnixListener> {
    /// Returns the next connection that was made before the stop and not accepted yet. The system refuses new ones from the
    /// first call on, so no client waits for an answer that never comes.
    pub fn last(&mut self) -> Option<PlacedConnection<UnixStream>> {
        shutdown(&self.listener, Shutdown::Read).ok()?;
        let _permit = self.places.clone().try_acquire_owned().ok()?;
        // Not by the runtime, which may not have been notified of it yet.
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let stream = std::os::unix::net::UnixStream::from(accept_with(&self.listener, flags).ok()?);
        let place = ConnectionPlace {
            activity: ConnectionActivity::new(&self.idle),
            _permit,
        };
        let accepted = UnixStream::from_std(stream).ok()?;
        Some(PlacedConnection { accepted, place })
    }
}

/// An accepted connection that counts against the limit of its listener.
#[derive(Debug)]
pub struct PlacedConnection<A> {
    /// The stream, with the address of the client where it has one.
    pub accepted: A,
    /// Its place, which the caller keeps until the connection closes.
    pub place: ConnectionPlace,
}

/// The place of one connection, which another one can take once this is dropped.
#[derive(Debug)]
pub struct ConnectionPlace {
    activity: ConnectionActivity,
    _permit: OwnedSemaphorePermit,
}

impl ConnectionPlace {
    /// Tells the listener when this connection is idle. Until then it counts as busy.
    pub fn activity(&self) -> &ConnectionActivity {
        &self.activity
    }
}

impl Drop for ConnectionPlace {
    fn drop(&mut self) {
        let turn = self.activity.turn.swap(0, Ordering::Relaxed);
        self.activity.idle.lock().longest.remove(&turn);
    }
}

/// The state of a connection, busy or idle, and the request to close it while it is idle.
#[derive(Debug, Clone)]
pub struct ConnectionActivity {
    idle: Arc<Mutex<IdleConnections>>,
    /// Its key among the idle connections; 0 while it is busy.
    turn: Arc<AtomicU64>,
    closing: CancellationToken,
}

/// The idle connections of a listener.
#[derive(Debug, Default)]
struct IdleConnections {
    /// Their requests to close, the longest idle one first.
    longest: BTreeMap<u64, CancellationToken>,
    last_turn: u64,
    need: PlaceNeed,
}

/// The state of a new connection that needs a place.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum PlaceNeed {
    /// No connection waits.
    #[default]
    None,
    /// One waits until a connection is idle.
    Idle,
    /// One waits until a connection that was idle has closed.
    Closing,
}

impl IdleConnections {
    fn make_room(&mut self) {
        self.need = match self.longest.pop_first() {
            Some((_, closing)) => {
                closing.cancel();
                PlaceNeed::Closing
            }
            None => PlaceNeed::Idle,
        };
    }
}

impl ConnectionActivity {
    fn new(idle: &Arc<Mutex<IdleConnections>>) -> Self {
        Self {
            idle: idle.clone(),
            turn: Arc::default(),
            closing: CancellationToken::new(),
        }
    }

    /// The connection is idle from now on.
    pub fn idle(&self) {
        let mut idle = self.idle.lock();
        if self.turn.load(Ordering::Relaxed) != 0 || self.closing.is_cancelled() {
            return;
        }
        idle.last_turn += 1;
        let turn = idle.last_turn;
        self.turn.store(turn, Ordering::Relaxed);
        idle.longest.insert(turn, self.closing.clone());
        if idle.need == PlaceNeed::Idle {
            idle.make_room();
        }
    }

    /// The connection is in use from now on.
    pub fn busy(&self) {
        let mut idle = self.idle.lock();
        let turn = self.turn.swap(0, Ordering::Relaxed);
        // A connection that was asked to close has a last request: another one has to make room.
        if turn != 0 && idle.longest.remove(&turn).is_none() && idle.need == PlaceNeed::Closing {
            idle.make_room();
        }
    }

    /// Resolves when the connection has to close, because a new one needs its place. Cancel-safe.
    pub async fn place_is_needed(&self) {
        self.closing.cancelled().await;
    }
}

/// Places for handshakes. Silent clients block no others: if all places are taken, the oldest handshake ends as
/// soon as it has had its time.
#[derive(Debug)]
pub struct HandshakePlaces {
    places: Arc<Semaphore>,
    grace: Duration,
    /// The start of each handshake, and its end by force, the oldest first.
    pending: VecDeque<(Instant, CancellationToken)>,
}

/// The place of one handshake.
#[derive(Debug)]
pub struct HandshakePlace {
    /// Frees the place when it is dropped.
    pub place: OwnedSemaphorePermit,
    /// Cancelled when the handshake has to end, because others wait; the handshake cancels it when it is done.
    pub over: CancellationToken,
}

impl HandshakePlaces {
    /// At most `most` handshakes at a time, each of which has `grace` while others wait.
    pub fn new(most: usize, grace: Duration) -> Self {
        Self {
            places: Arc::new(Semaphore::new(most)),
            grace,
            pending: VecDeque::new(),
        }
    }

    /// Waits for a place.
    pub async fn take(&mut self) -> OwnedSemaphorePermit {
        self.pending.retain(|(_, over)| !over.is_cancelled());
        if let Some((since, over)) = self.pending.front() {
            let place = self.places.clone().acquire_owned();
            match tokio::time::timeout_at(*since + self.grace, place).await {
                Ok(place) => return place.unwrap_or_else(|_| unreachable!("it is never closed")),
                Err(_) => over.cancel(),
            }
        }
        let place = self.places.clone().acquire_owned().await;
        place.unwrap_or_else(|_| unreachable!("it is never closed"))
    }

    /// Starts the time of a handshake that has its place.
    pub fn start(&mut self, place: OwnedSemaphorePermit) -> HandshakePlace {
        let over = CancellationToken::new();
        self.pending.push_back((Instant::now(), over.clone()));
        HandshakePlace { place, over }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_waits_for_a_free_slot_and_cancellation_stops_the_listener() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        let mut connections = Connections::new(listener, 1, stop.clone());
        let _clients = [
            TcpStream::connect(address).await.unwrap(),
            TcpStream::connect(address).await.unwrap(),
        ];
        let place = connections.next().await.unwrap().place;
        let second = tokio::time::timeout(Duration::from_millis(20), connections.next()).await;
        assert!(second.is_err(), "there is no place for the second one");
        drop(place);
        let second = connections.next().await;
        assert!(second.is_some());
        stop.cancel();
        assert!(connections.next().await.is_none());
    }

    #[tokio::test]
    async fn no_client_waits_for_a_unix_socket_that_has_stopped() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        let stop = CancellationToken::new();
        let mut connections = Connections::new(UnixListener::bind(&path).unwrap(), 3, stop.clone());
        let _queued = UnixStream::connect(&path).await.unwrap();
        stop.cancel();
        assert!(connections.next().await.is_none());
        assert!(connections.last().is_some() && connections.last().is_none());
        let refused = UnixStream::connect(&path).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn the_longest_idle_connection_closes_only_for_a_new_one() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut connections = Connections::new(listener, 3, CancellationToken::new());
        let mut clients = Vec::new();
        let mut places = Vec::new();
        for _ in 0..3 {
            clients.push(TcpStream::connect(address).await.unwrap());
            places.push(connections.next().await.unwrap().place);
        }
        let closing = |place: &ConnectionPlace| place.activity().closing.is_cancelled();
        for place in [1, 2, 0] {
            places[place].activity().idle();
        }
        places[1].activity().busy();
        places[1].activity().idle();
        assert!(!places.iter().any(closing), "nobody needs a place");

        clients.push(TcpStream::connect(address).await.unwrap());
        {
            let mut next = std::pin::pin!(connections.next());
            tokio::select! {
                biased;
                _ = next.as_mut() => panic!("there is no place"),
                () = places[2].activity().place_is_needed() => {}
            }
            assert!(!closing(&places[0]) && !closing(&places[1]));
            // It has begun another request in the same moment.
            places[2].activity().busy();
            assert!(closing(&places[0]) && !closing(&places[1]));
            drop(places.remove(0));
            places.push(next.await.unwrap().place);
        }
        assert!(!closing(&places[0]), "the new connection has its place");

        // While all are busy, the first one that is idle makes room.
        places[0].activity().busy();
        clients.push(TcpStream::connect(address).await.unwrap());
        let idle = connections.idle.clone();
        let mut next = std::pin::pin!(connections.next());
        tokio::select! {
            _ = next.as_mut() => panic!("there is no place"),
            () = async { while idle.lock().need != PlaceNeed::Idle { tokio::task::yield_now().await } } => {}
        }
        places[0].activity().idle();
        assert!(closing(&places[0]));
        drop(places.remove(0));
        next.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_handshake_ends_when_others_wait() {
        let mut places = HandshakePlaces::new(1, Duration::from_secs(1));
        let first = places.take().await;
        let first = places.start(first);
        let silent = tokio::spawn(async move {
            first.over.cancelled().await;
            drop(first.place);
        });
        let began = Instant::now();
        let _second = places.take().await;
        assert_eq!(began.elapsed(), Duration::from_secs(1));
        silent.await.unwrap();
    }
}
