//! The members of an etcd cluster, and the connection that all callers share.
//!
//! There is one connection at a time, to the first member that accepted it. A caller that finds a member unable to work
//! abandons it, and the next caller gets another: one that was never abandoned, or the one that was abandoned longest
//! ago. Several members may be cut off from the others and still accept connections. Rejected: a balancer that sends
//! each call to another member; a watch stays on one in any case, and each call would discover an unreachable member
//! anew.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Instant;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hyper::header::HeaderValue;
use revoada_core::error::ErrorChain;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::client::EtcdClient;
use super::connect::EtcdAddress;
use crate::limits::{ETCD_SILENCE_MAX, ETCD_TURN};

/// Credentials, for an etcd with authentication.
#[derive(Debug, Clone)]
pub(super) struct EtcdLogin {
    /// Name of the user.
    pub(super) name: String,
    /// File with the password, which is read for each login, because it may change.
    pub(super) password_file: PathBuf,
}

/// Reason why no member can be used.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum NotReached {
    /// No member answers, or the login fails on all of them.
    #[error("{0}")]
    Silent(String),
    /// The password file cannot be read.
    #[error("cannot read the password in {}: {why}", path.display())]
    Password {
        /// Path of the file.
        path: PathBuf,
        /// Cause of the failure.
        why: String,
    },
}

/// A connected member.
#[derive(Clone)]
pub(super) struct ConnectedMember {
    pub(super) client: EtcdClient,
    /// Index of its address.
    index: usize,
    /// Number of the connection.
    number: u64,
}

/// All members of the cluster.
pub(super) struct EtcdMemberPool {
    addresses: Vec<EtcdAddress>,
    login: Option<EtcdLogin>,
    now: Mutex<MemberConnectionState>,
}

#[derive(Default)]
struct MemberConnectionState {
    member: Option<ConnectedMember>,
    connections: u64,
    /// Times at which members were abandoned, by the index of their address.
    left: BTreeMap<usize, Instant>,
    /// Token of the user, which all members accept.
    token: Option<HeaderValue>,
    failed: Option<(Instant, NotReached)>,
}

impl EtcdMemberPool {
    /// Returns the members at these addresses, of which there must be at least one.
    pub(super) fn at(addresses: Vec<EtcdAddress>, login: Option<EtcdLogin>) -> Self {
        Self {
            addresses,
            login,
            now: Mutex::default(),
        }
    }

    /// Returns the number of members.
    pub(super) fn count(&self) -> usize {
        self.addresses.len()
    }

    /// Returns a connected member.
    pub(super) async fn member(&self) -> Result<ConnectedMember, NotReached> {
        let asked = Instant::now();
        let mut now = self.now.lock().await;
        if let Some(member) = now.member.as_ref().filter(|member| !member.client.is_closed()) {
            return Ok(member.clone());
        }
        // A caller that waited during another's failed attempt shares its result.
        if let Some((_, failure)) = now.failed.as_ref().filter(|(at, _)| *at > asked) {
            return Err(failure.clone());
        }
        let reached = self.reach(&mut now).await;
        if let Err(failure) = &reached {
            now.failed = Some((Instant::now(), failure.clone()));
        }
        reached
    }

    /// Abandons a member that cannot do its work: the next caller gets another one, if there is one.
    pub(super) async fn leave(&self, member: &ConnectedMember) {
        let mut now = self.now.lock().await;
        if now.member.as_ref().is_some_and(|there| there.number == member.number) {
            now.member = None;
            now.left.insert(member.index, Instant::now());
        }
    }

    /// Discards a token that etcd refuses: the next caller logs in again.
    pub(super) async fn renew(&self, member: &ConnectedMember) {
        let mut now = self.now.lock().await;
        if now.member.as_ref().is_some_and(|there| there.number == member.number) {
            now.member = None;
            now.token = None;
        }
    }

    /// Returns the address of the connected member, for messages; none while there is no connection.
    pub(super) async fn address(&self) -> Option<String> {
        let now = self.now.lock().await;
        let member = now.member.as_ref().filter(|member| !member.client.is_closed())?;
        self.addresses.get(member.index).map(ToString::to_string)
    }

    async fn reach(&self, now: &mut MemberConnectionState) -> Result<ConnectedMember, NotReached> {
        now.member = None;
        let (index, client) = self.first_of(&turns(self.addresses.len(), &now.left)).await?;
        let client = self.logged_in(client, now).await?;
        now.connections += 1;
        let member = ConnectedMember {
            client,
            index,
            number: now.connections,
        };
        now.member = Some(member.clone());
        Ok(member)
    }

    /// Returns the first member that accepts a connection. Each is tried a moment after those before it in the order,
    /// so that a member that is shut down, and does not even refuse connections, delays nobody.
    async fn first_of(&self, turns: &[(usize, u32)]) -> Result<(usize, EtcdClient), NotReached> {
        let connect = |(index, turn): &(usize, u32)| {
            let (index, pause) = (*index, ETCD_TURN * *turn);
            async move {
                sleep(pause).await;
                (index, self.addresses[index].connect().await)
            }
        };
        let mut connecting: FuturesUnordered<_> = turns.iter().map(connect).collect();
        let mut failures = Vec::new();
        while let Some((index, connected)) = connecting.next().await {
            match connected {
                Ok(channel) => return Ok((index, EtcdClient::new(channel))),
                Err(error) => failures.push(ErrorChain(&error).to_string()),
            }
        }
        failures.sort();
        Err(NotReached::Silent(failures.join("; ")))
    }

    async fn logged_in(
        &self,
        mut client: EtcdClient,
        now: &mut MemberConnectionState,
    ) -> Result<EtcdClient, NotReached> {
        let Some(login) = &self.login else {
            return Ok(client);
        };
        if let Some(token) = &now.token {
            return Ok(client.with_token(token.clone()));
        }
        let password = tokio::fs::read_to_string(&login.password_file).await;
        let password = password.map_err(|error| NotReached::Password {
            path: login.password_file.clone(),
            why: error.to_string(),
        })?;
        let login_failed = |why: String| NotReached::Silent(format!("cannot log in as {}: {why}", login.name));
        let token = client.token(&login.name, password.trim_end_matches(['\r', '\n']));
        match timeout(ETCD_SILENCE_MAX, token).await {
            Ok(Ok(token)) => {
                now.token = Some(token.clone());
                Ok(client.with_token(token))
            }
            // As in etcd's own clients: without authentication the user is ignored.
            Ok(Err(error)) if error.to_string().ends_with("authentication is not enabled") => Ok(client),
            Ok(Err(error)) => Err(login_failed(error.to_string())),
            Err(_) => Err(login_failed("the request timed out".to_owned())),
        }
    }
}

/// Returns the order in which members are tried: first all that were never abandoned, then the others, starting with
/// the one that was abandoned longest ago.
fn turns(count: usize, left: &BTreeMap<usize, Instant>) -> Vec<(usize, u32)> {
    let mut order: Vec<(Option<Instant>, usize)> = (0..count).map(|index| (left.get(&index).copied(), index)).collect();
    order.sort_unstable();
    let (mut turn, mut before) = (0, None);
    let turns = order.into_iter().map(|(left, index)| {
        if before.is_some_and(|before| before != left) {
            turn += 1;
        }
        before = Some(left);
        (index, turn)
    });
    turns.collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn members_that_were_left_are_asked_last_and_the_longest_ago_first() {
        let began = Instant::now();
        let left = |places: &[usize]| {
            let at = |(place, index): (usize, &usize)| (*index, began + Duration::from_secs(place as u64));
            places.iter().enumerate().map(at).collect::<BTreeMap<_, _>>()
        };
        assert_eq!(turns(3, &left(&[])), [(0, 0), (1, 0), (2, 0)]);
        // Two of five have no leader: after both of them a third one is tried.
        assert_eq!(turns(5, &left(&[4, 1])), [(0, 0), (2, 0), (3, 0), (4, 1), (1, 2)]);
        assert_eq!(turns(2, &left(&[1, 0])), [(1, 0), (0, 1)]);
        assert_eq!(turns(1, &left(&[0])), [(0, 0)]);
    }
}
