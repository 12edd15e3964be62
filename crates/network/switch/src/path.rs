//! The choice between UDP and the nodes' TLS link for one peer, and the times of probes and handshakes. Nothing here does I/O.
//!
//! While a switch has packets for a peer, it sends a full-size probe over UDP every second. If those get no answer, it
//! probes over TLS too. Packets move to TLS only when the peer is heard there, and return with the first answer over UDP.
//! So a blocked port and a path that drops large datagrams have the same cure, and a dead peer causes no change.
//!
//! WireGuard's own timers repeat a handshake after 5 s and notice a lost session after 15 s, which is too slow for a switch
//! that restarts under open connections.

use std::time::{Duration, Instant};

use revoada_net::backoff::Backoff;

/// The time after a packet for which its path is watched.
const WATCH_TIME: Duration = Duration::from_secs(3);
/// The same while that path does not answer, because TCP retransmits at growing intervals.
const DOUBTFUL_WATCH_TIME: Duration = Duration::from_secs(30);
/// The interval of probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval right after a probe without an answer, and the time from which TLS is tried.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The longest interval of handshakes.
const HANDSHAKE_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// The time without an answer after which UDP, or the whole peer, counts as lost.
const LOSS_TIME: Duration = Duration::from_secs(1);
/// The time without an answer over UDP after which that is reported, and probed at the usual interval.
const REPORT_TIME: Duration = Duration::from_secs(2);

/// A way to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Path {
    Udp,
    Tls,
}

/// The messages that are due, each on these paths.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DueMessages {
    pub probes: &'static [Path],
    pub handshakes: &'static [Path],
}

/// See the module.
#[derive(Debug)]
pub(crate) struct PathChoice {
    path: Path,
    /// The time of the last full-size answer over UDP.
    udp_answered_at: Option<Instant>,
    used_at: Option<Instant>,
    /// The time of the first question since the last full-size answer over UDP.
    udp_asked_at: Option<Instant>,
    /// The time of the first question since the last answer on any path.
    asked_at: Option<Instant>,
    probed_at: Option<Instant>,
    next_handshake: Option<Instant>,
    handshake_pauses: Backoff,
}

fn has_lasted(since: Option<Instant>, time: Duration, now: Instant) -> bool {
    since.is_some_and(|since| now >= since + time)
}

impl PathChoice {
    pub const fn new() -> Self {
        Self {
            path: Path::Udp,
            udp_answered_at: None,
            used_at: None,
            udp_asked_at: None,
            asked_at: None,
            probed_at: None,
            next_handshake: None,
            handshake_pauses: Backoff::new(RETRY_INTERVAL, HANDSHAKE_INTERVAL_MAX),
        }
    }

    pub const fn path(&self) -> Path {
        self.path
    }

    /// Notes that there is a packet for the peer.
    pub const fn used(&mut self, now: Instant) {
        self.used_at = Some(now);
    }

    /// Returns true while the path is watched.
    pub fn is_watched(&self, now: Instant) -> bool {
        let is_in_doubt = self.asked_at.is_some() || (self.path == Path::Udp && self.udp_asked_at.is_some());
        let time = if is_in_doubt { DOUBTFUL_WATCH_TIME } else { WATCH_TIME };
        self.used_at.is_some() && !has_lasted(self.used_at, time, now)
    }

    /// Returns true if the peer answers on no path.
    pub fn is_silent(&self, now: Instant) -> bool {
        has_lasted(self.asked_at, LOSS_TIME, now)
    }

    /// Returns true if the peer answers only over TLS.
    pub fn is_relayed(&self, now: Instant) -> bool {
        self.path == Path::Tls && has_lasted(self.udp_asked_at, REPORT_TIME, now) && !self.is_silent(now)
    }

    /// Notes an authentic message of the peer. A switch without packets follows its peer to TLS, so that its first
    /// acknowledgement is not lost.
    pub fn heard(&mut self, on: Path, now: Instant) {
        let is_udp_confirmed = self
            .udp_answered_at
            .is_some_and(|at| now < at + PROBE_INTERVAL + LOSS_TIME);
        if on == Path::Tls && !is_udp_confirmed {
            self.path = Path::Tls;
        }
    }

    /// Notes the answer to a probe or to a handshake.
    pub fn answered(&mut self, on: Path, is_full_size: bool, now: Instant) {
        self.heard(on, now);
        if self.is_silent(now) {
            // The peer may have been away, which is no reason to report UDP as blocked.
            self.udp_asked_at = None;
        }
        (self.asked_at, self.next_handshake) = (None, None);
        self.handshake_pauses.reset();
        if on == Path::Udp && is_full_size {
            (self.path, self.udp_answered_at, self.udp_asked_at) = (Path::Udp, Some(now), None);
        }
    }

    /// Returns the messages to send now.
    pub fn due(&mut self, has_session: bool, now: Instant) -> DueMessages {
        let mut due = DueMessages::default();
        if !self.is_watched(now) {
            (self.asked_at, self.udp_asked_at, self.next_handshake) = (None, None, None);
            self.handshake_pauses.reset();
            return due;
        }
        let paths: &[Path] = match self.path == Path::Tls || has_lasted(self.udp_asked_at, RETRY_INTERVAL, now) {
            true => &[Path::Udp, Path::Tls],
            false => &[Path::Udp],
        };
        let is_retry = self.udp_asked_at.is_some() && !has_lasted(self.udp_asked_at, REPORT_TIME, now);
        let interval = if is_retry { RETRY_INTERVAL } else { PROBE_INTERVAL };
        if has_session && self.probed_at.is_none_or(|at| now >= at + interval) {
            (due.probes, self.probed_at) = (paths, Some(now));
        }
        if (!has_session || self.is_silent(now)) && self.next_handshake.is_none_or(|next| now >= next) {
            (due.handshakes, self.next_handshake) = (paths, Some(now + self.handshake_pauses.next_pause()));
        }
        if due != DueMessages::default() {
            self.udp_asked_at.get_or_insert(now);
            self.asked_at.get_or_insert(now);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A peer whose answers arrive at once.
    struct Link {
        choice: PathChoice,
        now: Instant,
        has_session: bool,
        sent: usize,
    }

    #[derive(Clone, Copy, PartialEq)]
    enum Passes {
        Everything,
        SmallUdpAndTls,
        Tls,
        Nothing,
    }

    impl Link {
        fn new() -> Self {
            Self {
                choice: PathChoice::new(),
                now: Instant::now(),
                has_session: false,
                sent: 0,
            }
        }

        fn run(&mut self, milliseconds: u32, passes: Passes, has_packets: bool) -> Path {
            for _ in 0..milliseconds / 100 {
                if has_packets {
                    self.choice.used(self.now);
                }
                let due = self.choice.due(self.has_session, self.now);
                let probes = due.probes.iter().map(|path| (*path, true));
                for (path, is_full_size) in probes.chain(due.handshakes.iter().map(|path| (*path, false))) {
                    self.sent += 1;
                    let arrives = match passes {
                        Passes::Everything => true,
                        Passes::SmallUdpAndTls => path == Path::Tls || !is_full_size,
                        Passes::Tls => path == Path::Tls,
                        Passes::Nothing => false,
                    };
                    if arrives {
                        self.has_session = true;
                        self.choice.answered(path, is_full_size, self.now);
                    }
                }
                self.now += Duration::from_millis(100);
            }
            self.choice.path()
        }
    }

    #[test]
    fn packets_move_to_tls_while_udp_is_blocked_and_then_return() {
        let mut link = Link::new();
        assert_eq!(link.run(5_000, Passes::Everything, true), Path::Udp);
        assert_eq!(link.run(2_200, Passes::Tls, true), Path::Tls);
        link.run(2_000, Passes::Tls, true);
        assert!(link.choice.is_relayed(link.now));
        assert_eq!(link.run(1_100, Passes::Everything, true), Path::Udp);
        assert!(!link.choice.is_relayed(link.now));
    }

    #[test]
    fn a_new_tunnel_without_udp_or_with_a_small_path_mtu_takes_tls_within_300_ms() {
        assert_eq!(Link::new().run(300, Passes::Tls, true), Path::Tls);
        assert_eq!(Link::new().run(400, Passes::SmallUdpAndTls, true), Path::Tls);
    }

    #[test]
    fn the_first_answer_of_a_slow_tls_link_moves_the_packets_even_of_a_sender_that_pauses() {
        let mut link = Link::new();
        link.run(1_000, Passes::Everything, true);
        link.run(1_500, Passes::Nothing, false);
        assert_eq!(link.run(200, Passes::Tls, false), Path::Tls);
    }

    #[test]
    fn a_switch_follows_its_peer_to_tls_unless_udp_has_just_answered() {
        for (idle_ms, path) in [(0, Path::Udp), (10_000, Path::Tls)] {
            let mut link = Link::new();
            link.run(1_000, Passes::Everything, true);
            link.run(idle_ms, Passes::Everything, false);
            link.choice.heard(Path::Tls, link.now);
            assert_eq!(link.choice.path(), path);
        }
    }

    #[test]
    fn a_dead_peer_is_silent_and_keeps_its_path() {
        let mut link = Link::new();
        link.run(1_000, Passes::Everything, true);
        assert_eq!(link.run(10_000, Passes::Nothing, true), Path::Udp);
        assert!(link.choice.is_silent(link.now) && !link.choice.is_relayed(link.now));
        assert_eq!(link.run(1_100, Passes::Everything, true), Path::Udp);
        assert!(!link.choice.is_silent(link.now));
    }

    #[test]
    fn nothing_is_sent_to_a_peer_without_packets() {
        for passes in [Passes::Everything, Passes::Nothing] {
            let mut link = Link::new();
            link.run(1_000, passes, true);
            link.run(30_000, passes, false);
            let sent = link.sent;
            link.run(60_000, passes, false);
            assert_eq!(link.sent, sent);
        }
    }
}
