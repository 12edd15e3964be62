//! The keeper's decisions: when it adds, announces and deletes the address. They do no I/O and read no clock.
//!
//! A keeper that the leader has just confirmed takes the address at once, and defends it. One without a confirmation may be out of
//! date. It keeps the address until another machine claims it, and takes it only if nobody answers its probes. So exactly one
//! machine ends up with the address, also while the cluster has no leader.

use std::time::{Duration, Instant};

/// The time for which the leader's confirmation counts.
const CONFIRMATION_VALID: Duration = Duration::from_secs(2);
/// The interval of renewals. They also bring the address back after a network manager has deleted it.
const RENEW_INTERVAL: Duration = Duration::from_millis(500);
/// The first announcements after a takeover or a conflict, and their interval. Any of them may be lost.
const BURST: u32 = 5;
const BURST_INTERVAL: Duration = Duration::from_millis(300);
/// The interval of later announcements, which correct the neighbours after a partition.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(10);
/// Number of unanswered probes after which the address counts as free, and their interval.
pub(crate) const PROBES: u32 = 3;
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_millis(300);
/// The pause before the next probes, after another machine has claimed the address.
const YIELD_PAUSE: Duration = Duration::from_secs(1);

/// Something that the keeper has to do now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HoldingAction {
    Renew,
    Announce,
    Probe,
    Remove,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    Probing {
        sent: u32,
        next: Instant,
    },
    Holding {
        renew: Instant,
        announced: u32,
        announce: Instant,
    },
}

/// The state of a keeper.
#[derive(Debug)]
pub(crate) struct AddressHolding {
    phase: Phase,
    confirmed_until: Instant,
    /// A random addition to [`YIELD_PAUSE`]. Two keepers that have yielded to each other do not come back together.
    jitter: Duration,
}

impl AddressHolding {
    pub fn new(now: Instant, jitter: Duration) -> Self {
        Self {
            phase: Phase::Probing { sent: 0, next: now },
            confirmed_until: now,
            jitter,
        }
    }

    pub fn holds(&self) -> bool {
        matches!(self.phase, Phase::Holding { .. })
    }

    /// Notes that the leader has confirmed this node as the owner, or that this is no longer certain.
    pub fn set_confirmed(&mut self, is_confirmed: bool, now: Instant) {
        self.confirmed_until = if is_confirmed { now + CONFIRMATION_VALID } else { now };
    }

    /// Starts the announcements again, unless they are still in their burst.
    pub fn announce_again(&mut self, now: Instant) {
        if let Phase::Holding {
            announced: announced @ BURST..,
            announce,
            ..
        } = &mut self.phase
        {
            (*announced, *announce) = (0, now);
        }
    }

    /// Returns the actions that are due. The keeper `can_serve` if it has an interface and its ingress answers. The address
    /// `is_claimed` if another machine has claimed it since the last step.
    pub fn step(&mut self, can_serve: bool, is_claimed: bool, now: Instant) -> Vec<HoldingAction> {
        let is_confirmed = now < self.confirmed_until;
        if !can_serve || is_claimed && !is_confirmed {
            let actions = self.holds().then_some(HoldingAction::Remove).into_iter().collect();
            let next = if is_claimed {
                now + YIELD_PAUSE + self.jitter
            } else {
                now
            };
            self.phase = Phase::Probing { sent: 0, next };
            return actions;
        }
        if is_claimed {
            self.announce_again(now);
        }
        if let Phase::Probing { sent, next } = self.phase
            && (is_confirmed || sent == PROBES && now >= next)
        {
            self.phase = Phase::Holding {
                renew: now,
                announced: 0,
                announce: now,
            };
        }
        let mut actions = Vec::new();
        match &mut self.phase {
            Phase::Probing { sent, next } if now >= *next => {
                (*sent, *next) = (*sent + 1, now + PROBE_INTERVAL);
                actions.push(HoldingAction::Probe);
            }
            Phase::Probing { .. } => {}
            Phase::Holding {
                renew,
                announced,
                announce,
            } => {
                if now >= *renew {
                    *renew = now + RENEW_INTERVAL;
                    actions.push(HoldingAction::Renew);
                }
                if now >= *announce {
                    *announced = announced.saturating_add(1);
                    *announce = now
                        + if *announced < BURST {
                            BURST_INTERVAL
                        } else {
                            ANNOUNCE_INTERVAL
                        };
                    actions.push(HoldingAction::Announce);
                }
            }
        }
        actions
    }
}

#[cfg(test)]
mod tests {
    use super::HoldingAction::{Announce, Probe, Remove, Renew};
    use super::*;

    const TICK: Duration = Duration::from_millis(100);

    /// Steps through some ticks without a claim, and returns the ticks at which an action is due.
    fn ticks_of(
        action: HoldingAction,
        holding: &mut AddressHolding,
        start: Instant,
        ticks: std::ops::Range<u32>,
    ) -> Vec<u32> {
        ticks
            .filter(|tick| holding.step(true, false, start + TICK * *tick).contains(&action))
            .collect()
    }

    fn confirmed(start: Instant) -> AddressHolding {
        let mut holding = AddressHolding::new(start, Duration::ZERO);
        holding.set_confirmed(true, start);
        holding
    }

    #[test]
    fn an_owner_renews_and_announces_also_without_a_leader() {
        let start = Instant::now();
        assert_eq!(
            ticks_of(Announce, &mut confirmed(start), start, 0..250),
            [0, 3, 6, 9, 12, 112, 212]
        );
        assert_eq!(
            ticks_of(Renew, &mut confirmed(start), start, 0..31),
            [0, 5, 10, 15, 20, 25, 30]
        );
    }

    #[test]
    fn the_address_is_held_only_while_the_ingress_answers() {
        let start = Instant::now();
        let mut holding = confirmed(start);
        assert_eq!(holding.step(false, false, start), []);
        assert_eq!(holding.step(true, false, start), [Renew, Announce]);
        assert_eq!(holding.step(false, false, start), [Remove]);
    }

    #[test]
    fn a_confirmed_owner_defends_the_address_and_an_unconfirmed_one_yields() {
        let start = Instant::now();
        let mut holding = confirmed(start);
        ticks_of(Announce, &mut holding, start, 0..16);
        assert_eq!(holding.step(true, true, start + TICK * 16), [Announce]);
        assert_eq!(holding.step(true, true, start + TICK * 17), []);
        assert_eq!(holding.step(true, true, start + TICK * 20), [Remove]);
        assert_eq!(ticks_of(Probe, &mut holding, start, 21..39), [30, 33, 36]);
        assert_eq!(holding.step(true, false, start + TICK * 39), [Renew, Announce]);
    }

    #[test]
    fn two_unconfirmed_keepers_settle_on_one() {
        let start = Instant::now();
        let mut keepers = [0, 4].map(|ticks| AddressHolding::new(start, TICK * ticks));
        let mut claimed = [false; 2];
        for tick in 0..300 {
            let actions = [0, 1].map(|at| keepers[at].step(true, claimed[at], start + TICK * tick));
            // The kernel of a holder answers probes.
            let hears = |at: usize| {
                actions[1 - at].contains(&Announce) || actions[at].contains(&Probe) && keepers[1 - at].holds()
            };
            claimed = [0, 1].map(hears);
            if tick > 50 {
                assert_eq!(
                    keepers.each_ref().map(AddressHolding::holds),
                    [true, false],
                    "tick {tick}"
                );
            }
        }
    }
}
