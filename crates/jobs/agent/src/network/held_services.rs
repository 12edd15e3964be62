//! Lets new TCP connections to a service wait while it fails over.
//!
//! A database listens before it has recovered, and answers with errors until then. So the wait lasts until a replacement is
//! healthy. It has a limit, because members of a cluster are healthy only after they have reached each other. The client's node
//! counts that time, so no two clocks are compared.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use revoada_scheduler::{ServiceRoute, WorkId};
use tokio::time::Instant;

/// The longest time for which one failover holds connections.
const HOLD_TIME_MAX: Duration = Duration::from_secs(30);

struct ServiceHold {
    failover: WorkId,
    /// None once it has ended.
    until: Option<Instant>,
}

/// The failovers of the services that one allocation reaches, by their addresses.
#[derive(Default)]
pub(super) struct HeldServices(BTreeMap<Ipv4Addr, ServiceHold>);

impl HeldServices {
    /// Marks the routes whose connections wait now.
    pub fn hold(&mut self, routes: &mut [ServiceRoute], now: Instant) {
        let before = std::mem::take(&mut self.0);
        for route in routes {
            let Some(failover) = route.failover else { continue };
            let known = before.get(&route.address).filter(|hold| hold.failover == failover.id);
            let until = known.map_or(Some(now + HOLD_TIME_MAX), |hold| hold.until);
            let hold = ServiceHold {
                failover: failover.id,
                until: until.filter(|until| now < *until && !failover.is_over),
            };
            route.waits |= hold.until.is_some();
            self.0.insert(route.address, hold);
        }
    }

    /// Returns the time at which the next hold runs out.
    pub fn next_end(&self) -> Option<Instant> {
        self.0.values().filter_map(|hold| hold.until).min()
    }
}

#[cfg(test)]
mod tests {
    use revoada_scheduler::ServiceFailover;

    use super::*;

    #[test]
    fn each_failover_holds_once_until_it_is_over_or_for_thirty_seconds() {
        let (mut held, start) = (HeldServices::default(), Instant::now());
        let mut waits = |second: u64, id: u128, is_over: bool| {
            let mut routes = [ServiceRoute {
                address: Ipv4Addr::new(10, 0, 0, 100),
                port: None,
                backends: Vec::new(),
                waits: false,
                failover: Some(ServiceFailover {
                    id: WorkId(id),
                    is_over,
                }),
            }];
            held.hold(&mut routes, start + Duration::from_secs(second));
            (routes[0].waits, held.next_end().map(|end| (end - start).as_secs()))
        };
        assert_eq!(waits(0, 1, false), (true, Some(30)));
        assert_eq!(waits(4, 1, true), (false, None));
        assert_eq!(
            waits(5, 1, false),
            (false, None),
            "a later failure of its check is no failover"
        );
        assert_eq!(waits(10, 2, false), (true, Some(40)));
        assert_eq!(waits(39, 2, false), (true, Some(40)));
        assert_eq!(waits(40, 2, false), (false, None));
    }
}
