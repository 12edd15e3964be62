//! The keeper: the process that holds the floating address on its owner.
//!
//! It needs privileges for as long as it runs, so it is not part of the ingress, which gives up root. It is not part of the node
//! either, whose restart must not interrupt the connections to the address.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use revoada_net::random::insecure_random_u64;
use revoada_system::unix_socket::ShortSocketPath;
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::FloatingObstacle;
use crate::frames::MacAddress;
use crate::holding::{AddressHolding, HoldingAction};
use crate::interfaces::Netlink;
use crate::packet_socket::PacketSocket;
use crate::protocol::{
    KeeperOrder, KeeperReport, KeeperRequest, LeaderVerdict, SOCKET_FILE, VERSION, read_message, write_message,
};
use crate::survey::{AddressPlace, find_place};

/// The first argument by which the program becomes a keeper. The second is the keeper's folder.
pub const KEEPER_COMMAND: &str = "floating-address-keeper";
/// Locked by the keeper of a folder.
const LOCK_FILE: &str = "keeper.lock";
const TICK: Duration = Duration::from_millis(100);
/// The time for a node's request. It is well below the address's lifetime.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// The time after which a keeper without an order exits, and for which it waits for its predecessor.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which it looks whether the interfaces have changed.
const PLACE_INTERVAL: Duration = Duration::from_secs(2);
/// The time for which a conflict is reported.
const RIVAL_REPORTED: Duration = Duration::from_secs(30);
const JITTER_MS_MAX: u64 = 1_000;

/// Runs the keeper, with the arguments after [`KEEPER_COMMAND`].
pub fn keeper_main(arguments: &[OsString]) -> ExitCode {
    let ran = match arguments {
        [folder] => {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.and_then(|runtime| runtime.block_on(run(Path::new(folder))))
        }
        _ => Err(io::Error::other("only a node starts this process")),
    };
    let Err(error) = ran else { return ExitCode::SUCCESS };
    // Without its log it has nobody to tell.
    let _ = writeln!(io::stderr(), "{error}");
    ExitCode::FAILURE
}

async fn lock(folder: &Path) -> io::Result<File> {
    let (file, deadline) = (File::create(folder.join(LOCK_FILE))?, Instant::now() + START_TIMEOUT);
    while let Err(error) = file.try_lock() {
        if Instant::now() >= deadline {
            return Err(io::Error::other(format!(
                "another keeper uses {}: {error}",
                folder.display()
            )));
        }
        sleep(TICK / 10).await;
    }
    Ok(file)
}

/// Follows the node's requests until it is told to end, gets SIGTERM, or its folder is deleted.
pub(crate) async fn run(folder: &Path) -> io::Result<()> {
    let (_lock, netlink, socket) = (lock(folder).await?, Netlink::open()?, folder.join(SOCKET_FILE));
    // A killed keeper has left it.
    let _ = fs::remove_file(&socket);
    let listener = UnixListener::bind(ShortSocketPath::of(&socket)?.path())?;
    let (mut terminate, started) = (signal(SignalKind::terminate())?, Instant::now());
    let (mut held, mut last_request): (Option<HeldAddress>, Option<UnixStream>) = (None, None);
    while socket.exists() && (held.is_some() || started.elapsed() < START_TIMEOUT) {
        let mut asking = None;
        tokio::select! {
            _ = terminate.recv() => break,
            () = next_step(&mut held) => {}
            accepted = listener.accept() => asking = read_request(accepted).await,
        }
        let mut stream = None;
        match asking {
            Some((asker, KeeperRequest::Hold { order, verdict })) => {
                if let Some(other) = held.take_if(|held| held.order.address != order.address) {
                    other.release(&netlink).await;
                }
                held.get_or_insert_with(|| HeldAddress::new(order.clone()))
                    .follow(order, verdict);
                stream = Some(asker);
            }
            Some((asker, ending)) => {
                held.take_if(|_| ending == KeeperRequest::HandOver);
                last_request = Some(asker);
                break;
            }
            None => {}
        }
        let Some(held) = &mut held else { continue };
        held.step(&netlink).await;
        if let Some(mut stream) = stream {
            // The node may have ended meanwhile.
            let _ = write_message(&mut stream, &held.report()).await;
        }
    }
    if let Some(held) = held {
        held.release(&netlink).await;
    }
    // The folder may be gone.
    let _ = fs::remove_file(&socket);
    match last_request {
        Some(mut stream) => write_message(&mut stream, &KeeperReport::default()).await,
        None => Ok(()),
    }
}

/// Waits for the next tick, or for news of the ingress.
async fn next_step(held: &mut Option<HeldAddress>) {
    match held {
        Some(held) => drop(timeout(TICK, held.ingress.answers.changed()).await),
        None => sleep(TICK).await,
    }
}

async fn read_request<A>(accepted: io::Result<(UnixStream, A)>) -> Option<(UnixStream, KeeperRequest)> {
    let Ok((mut stream, _)) = accepted else {
        // The process is out of descriptors or memory.
        sleep(TICK).await;
        return None;
    };
    let request = timeout(REQUEST_TIMEOUT, read_message(&mut stream)).await.ok()?.ok()?;
    Some((stream, request))
}

/// The running probes of the ingress.
struct IngressWatch {
    /// None until the first probe has ended.
    answers: watch::Receiver<Option<bool>>,
    _probing: AbortOnDropHandle<()>,
}

impl IngressWatch {
    fn start(order: &KeeperOrder, known: Option<bool>) -> Self {
        let (sender, answers) = watch::channel(known);
        let _probing = AbortOnDropHandle::new(tokio::spawn(order.ingress.clone().watch(sender)));
        Self { answers, _probing }
    }
}

/// The interface that the address is on.
struct OpenPlace {
    place: AddressPlace,
    /// None on an interface without ARP and NDP.
    socket: Option<PacketSocket>,
}

/// The address of an order.
struct HeldAddress {
    order: KeeperOrder,
    holding: AddressHolding,
    ingress: IngressWatch,
    open: Option<OpenPlace>,
    next_look: Instant,
    /// The reason why there is no interface, or why the last action has failed.
    obstacle: Option<FloatingObstacle>,
    /// The machine that has last claimed the address although this one was its settled owner, and the time.
    rival: Option<(MacAddress, Instant)>,
    /// The last time at which a former owner could claim the address with good reason.
    unsettled: Instant,
}

impl HeldAddress {
    fn new(order: KeeperOrder) -> Self {
        let (now, jitter) = (
            Instant::now(),
            Duration::from_millis(insecure_random_u64() % JITTER_MS_MAX),
        );
        Self {
            holding: AddressHolding::new(now, jitter),
            ingress: IngressWatch::start(&order, None),
            order,
            open: None,
            next_look: now,
            obstacle: None,
            rival: None,
            unsettled: now,
        }
    }

    fn follow(&mut self, order: KeeperOrder, verdict: LeaderVerdict) {
        let now = Instant::now();
        if order.ingress != self.order.ingress {
            let known = *self.ingress.answers.borrow();
            self.ingress = IngressWatch::start(&order, known);
        }
        self.order = order;
        if verdict != LeaderVerdict::Unknown {
            self.holding.set_confirmed(verdict != LeaderVerdict::Superseded, now);
        }
        if verdict == LeaderVerdict::Contested {
            self.holding.announce_again(now);
            (self.rival, self.unsettled) = (None, now);
        }
    }

    async fn step(&mut self, netlink: &Netlink) {
        if Instant::now() >= self.next_look {
            self.obstacle = self.look_for_place(netlink).await.err();
            self.next_look = Instant::now() + PLACE_INTERVAL;
        }
        let (now, address) = (Instant::now(), self.order.address);
        // Outside the subnet, the provider decides where packets go, and its gateway may answer for every address.
        let claimant = self.open.as_ref().and_then(|open| {
            open.socket
                .as_ref()?
                .last_claimant()
                .filter(|_| open.place.is_in_subnet)
        });
        if let Some(claimant) = claimant.filter(|_| now > self.unsettled + PLACE_INTERVAL) {
            self.rival = Some((claimant, now));
        }
        let can_serve = self.open.is_some() && *self.ingress.answers.borrow() == Some(true);
        let actions = self.holding.step(can_serve, claimant.is_some(), now);
        let Some(OpenPlace { place, socket }) = &self.open else {
            return;
        };
        for action in actions {
            let (index, failed) = (place.interface.index, FloatingObstacle::failed);
            let done = match (action, socket) {
                (HoldingAction::Renew, _) => netlink.renew(index, address).await.map_err(failed("add the address")),
                (HoldingAction::Announce, Some(socket)) => socket.announce().map_err(failed("announce the address")),
                (HoldingAction::Probe, Some(socket)) => {
                    socket.probe().map_err(failed("ask the network for the address"))
                }
                (HoldingAction::Announce | HoldingAction::Probe, None) => Ok(()),
                // If that fails, the address expires.
                (HoldingAction::Remove, _) => netlink.remove(index, address).await.or(Ok(())),
            };
            if let Err(obstacle) = done {
                // An address that is missing must not be announced, and its next attempt starts from the beginning.
                (self.obstacle, self.open) = (Some(obstacle), None);
                return;
            }
        }
    }

    /// Opens the interface for the address, if that has changed. The address expires on the one before.
    async fn look_for_place(&mut self, netlink: &Netlink) -> Result<(), FloatingObstacle> {
        let before = self.open.take();
        let place = find_place(netlink, self.order.address, self.order.fallback).await?;
        if before.as_ref().is_some_and(|before| before.place == place) {
            self.open = before;
            return Ok(());
        }
        let socket = place
            .interface
            .mac
            .map(|mac| PacketSocket::open(place.interface.index, mac, self.order.address));
        let socket = socket
            .transpose()
            .map_err(FloatingObstacle::failed("open a packet socket"))?;
        self.open = Some(OpenPlace { place, socket });
        self.holding.announce_again(Instant::now());
        Ok(())
    }

    fn report(&self) -> KeeperReport {
        let no_ingress = (*self.ingress.answers.borrow() == Some(false)).then_some(FloatingObstacle::NoIngress);
        let rival = self.rival.filter(|(_, at)| at.elapsed() < RIVAL_REPORTED);
        KeeperReport {
            version: VERSION.to_owned(),
            holds: self.holding.holds() && self.open.is_some(),
            obstacle: self.obstacle.clone().or(no_ingress),
            rival: rival.map(|(mac, _)| mac.to_string()),
        }
    }

    async fn release(self, netlink: &Netlink) {
        if let Some(open) = self.open.filter(|_| self.holding.holds()) {
            // If that fails, the address expires.
            let _ = netlink.remove(open.place.interface.index, self.order.address).await;
        }
    }
}
