//! The client side of the introduction: initial members that look for each other, and a member that joins later.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use http_body_util::Full;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Method, Request, StatusCode};
use revoada_attest::{NodeId, NodeKey};
use revoada_core::error::ErrorChain;
use revoada_core::host_port::HostAndPort;
use revoada_core::roster::RosterMember;
use revoada_core::{FeatureLevel, limits};
use revoada_net::byte_stream::ByteStream;
use revoada_net::{dial, handshake, http_client};
use rustls::pki_types::ServerName;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use super::messages::{
    FOUND, InitialMemberMessage, IntroductionRefusal, IntroductionRefusalKind, JOIN, JoinRequest, JoinResponse,
    MembershipQuery, MembershipStatus, PROTOCOL, STANDING,
};
use super::port::PeerTls;
use super::{InitialCluster, IntroductionServer, MemberIdentity, MemberIdentityError, cluster_file};

/// The initial members could not bootstrap a cluster.
#[derive(Debug, thiserror::Error)]
pub enum GroupBootstrapError {
    /// This member has already been bootstrapped, with another key.
    #[error("member {id:x} has already been bootstrapped ({why})")]
    Bootstrapped {
        /// Its member id.
        id: u64,
        /// The reason that another member gave.
        why: String,
    },
    /// These members do not result in a valid cluster file.
    #[error("these members do not form a valid cluster: {0}")]
    Genesis(String),
    /// The exchanged keys cannot be stored.
    #[error(transparent)]
    Pins(#[from] MemberIdentityError),
}

/// A member could not join.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// It was not added, or was added with other URLs.
    #[error("error validating peerURLs: {why}")]
    NotAdded {
        /// The reason, for people.
        why: String,
    },
    /// It has already been bootstrapped, with another key.
    #[error("member has already been bootstrapped ({why})")]
    Bootstrapped {
        /// The reason, for people.
        why: String,
    },
    /// None of the others answers.
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs ({why})"
    )]
    Silence {
        /// The error of the last attempt.
        why: String,
    },
    /// `--initial-cluster` lists no other member.
    #[error("cannot fetch cluster info from peer urls: no other member is in --initial-cluster")]
    Alone,
    /// The received keys cannot be stored.
    #[error(transparent)]
    Pins(#[from] MemberIdentityError),
}

/// A request to another member failed.
#[derive(Debug)]
enum AskError {
    /// The member cannot be reached, or does not answer in this protocol.
    Unreachable(String),
    /// The member refused the request.
    Refused(IntroductionRefusal),
}

/// Exchanges keys with all other initial members of `group`, however long that takes. Stores the keys and the resulting
/// cluster file.
///
/// Cancel-safe: nothing is written before all members have answered.
///
/// # Errors
/// [`GroupBootstrapError`], where waiting does not help.
pub async fn initial_members(
    folder: &Path,
    group: &InitialCluster,
    my_urls: &[String],
    key: &NodeKey,
    introductions: &IntroductionServer,
) -> Result<MemberIdentity, GroupBootstrapError> {
    let me = InitialMemberMessage {
        protocol: PROTOCOL,
        id: group.number(my_urls),
        node: key.id(),
        group: group.digest(),
        feature_level: FeatureLevel::NEWEST.number(),
    };
    introductions.initial_member(me.clone());
    let others: Vec<&Vec<String>> = group.members.values().filter(|urls| **urls != my_urls).collect();
    let mut met: BTreeMap<u64, NodeId> = BTreeMap::from([(me.id, me.node)]);
    // The group starts at the highest level that all of them have.
    let mut feature_level = FeatureLevel::NEWEST;
    let mut logged: BTreeMap<String, String> = BTreeMap::new();
    while met.len() <= others.len() {
        let missing = others.iter().filter(|urls| !met.contains_key(&group.number(urls)));
        let asked = missing.map(|urls| async {
            let answer = ask_any::<_, InitialMemberMessage>(&introductions.tls, urls, FOUND, &me).await;
            (*urls, answer)
        });
        for (urls, answer) in join_all(asked).await {
            let id = group.number(urls);
            let what = match answer {
                Ok(word) if word.group == me.group && word.id == id => {
                    met.insert(id, word.node);
                    feature_level = feature_level.min(FeatureLevel::up_to(word.feature_level));
                    continue;
                }
                Ok(_) => "it was started with another token, or with other members".to_owned(),
                Err(AskError::Refused(refusal)) if refusal.kind == IntroductionRefusalKind::Bootstrapped => {
                    let why = refusal.why;
                    return Err(GroupBootstrapError::Bootstrapped { id: me.id, why });
                }
                Err(AskError::Refused(refusal)) => refusal.why,
                Err(AskError::Unreachable(why)) => why,
            };
            let urls = urls.join(",");
            if logged.get(&urls) != Some(&what) {
                tracing::info!(peer = urls, why = what, "waiting for an initial member");
                logged.insert(urls, what);
            }
        }
        if met.len() <= others.len() {
            tokio::time::sleep(Duration::from_millis(limits::INTRODUCTION_PAUSE_MS)).await;
        }
    }
    let initial_members: Vec<RosterMember> = group
        .members
        .values()
        .map(|urls| RosterMember {
            id: group.number(urls),
            name: String::new(),
            peer_urls: urls.clone(),
            client_urls: Vec::new(),
            learner: false,
            node: met.get(&group.number(urls)).copied(),
        })
        .collect();
    let cluster_file = cluster_file(group, &initial_members).map_err(GroupBootstrapError::Genesis)?;
    let cluster_file = cluster_file.at_level(feature_level);
    let pins = MemberIdentity::new(me.id, group.token.clone(), initial_members);
    pins.save(folder, Some(&cluster_file.render()))?;
    introductions.initial_member(InitialMemberMessage {
        feature_level: cluster_file.feature_level().number(),
        ..me
    });
    introductions.pinned(&pins);
    Ok(pins)
}

/// Joins the members of `group` as the member that was added with `my_urls`. Keeps trying for as long as one of them
/// answers.
///
/// Cancel-safe: nothing is written before it has joined.
///
/// # Errors
/// [`JoinError`], where waiting does not help.
pub async fn join(
    folder: &Path,
    group: &InitialCluster,
    my_urls: &[String],
    key: &NodeKey,
    introductions: &IntroductionServer,
) -> Result<MemberIdentity, JoinError> {
    let others: Vec<String> = group
        .members
        .values()
        .filter(|urls| **urls != my_urls)
        .flatten()
        .cloned()
        .collect();
    if others.is_empty() {
        return Err(JoinError::Alone);
    }
    let silence = Duration::from_millis(limits::JOIN_SILENCE_MS_MAX);
    let word = JoinRequest {
        protocol: PROTOCOL,
        peer_urls: my_urls.to_vec(),
        node: key.id(),
    };
    let mut logged = String::new();
    let mut answered_at = Instant::now();
    let welcome = loop {
        match ask_any::<_, JoinResponse>(&introductions.tls, &others, JOIN, &word).await {
            Ok(welcome) => break welcome,
            Err(AskError::Refused(refusal)) if refusal.kind == IntroductionRefusalKind::NotAdded => {
                return Err(JoinError::NotAdded { why: refusal.why });
            }
            Err(AskError::Refused(refusal)) if refusal.kind == IntroductionRefusalKind::Bootstrapped => {
                return Err(JoinError::Bootstrapped { why: refusal.why });
            }
            Err(AskError::Unreachable(why)) if answered_at.elapsed() >= silence => {
                return Err(JoinError::Silence { why });
            }
            Err(error) => {
                let why = match error {
                    AskError::Unreachable(why) => why,
                    AskError::Refused(refusal) => {
                        answered_at = Instant::now();
                        refusal.why
                    }
                };
                if logged != why {
                    tracing::warn!(why, "this member cannot join yet");
                    logged = why;
                }
            }
        }
        tokio::time::sleep(Duration::from_millis(limits::INTRODUCTION_PAUSE_MS)).await;
    };
    same_members(group, &welcome.members).map_err(|why| JoinError::NotAdded { why })?;
    let pins = MemberIdentity::new(welcome.id, welcome.token, welcome.members);
    pins.save(folder, Some(&welcome.cluster_file))?;
    introductions.pinned(&pins);
    Ok(pins)
}

/// Checks that `--initial-cluster` lists exactly the current members.
fn same_members(group: &InitialCluster, members: &[RosterMember]) -> Result<(), String> {
    if group.members.len() != members.len() {
        let (given, there) = (group.members.len(), members.len());
        return Err(format!(
            "member count is unequal: --initial-cluster has {given}, the cluster has {there}"
        ));
    }
    let unmatched = |urls: &&Vec<String>| !members.iter().any(|member| member.peer_urls == **urls);
    match group.members.values().find(unmatched) {
        None => Ok(()),
        Some(urls) => Err(format!("no member of the cluster has the peer URLs {}", urls.join(","))),
    }
}

/// Asks the other members if this one still belongs to the cluster. One answer that it was removed decides: a removal is
/// final, and the others may be behind, or removed themselves.
pub async fn standing(pins: &MemberIdentity, node: NodeId, tls: &PeerTls) -> MembershipStatus {
    let word = MembershipQuery { id: pins.id, node };
    let others = pins.members.iter().filter(|member| member.id != pins.id);
    let asked = others.map(|member| ask_any::<_, MembershipStatus>(tls, &member.peer_urls, STANDING, &word));
    let mut asked: FuturesUnordered<_> = asked.collect();
    let mut standing = MembershipStatus::Unknown;
    while let Some(answer) = asked.next().await {
        match answer {
            Ok(MembershipStatus::Removed) => return MembershipStatus::Removed,
            Ok(MembershipStatus::Member) => standing = MembershipStatus::Member,
            Ok(MembershipStatus::Unknown) | Err(_) => {}
        }
    }
    standing
}

/// Tries one URL after the other until one answers. Returns a refusal rather than a connection error.
async fn ask_any<Q: Serialize + Sync, A: DeserializeOwned>(
    tls: &PeerTls,
    urls: &[String],
    path: &str,
    question: &Q,
) -> Result<A, AskError> {
    let limit = Duration::from_millis(limits::INTRODUCTION_MS_MAX);
    let mut failed = AskError::Unreachable("it has no URL".to_owned());
    for url in urls {
        let answer = tokio::time::timeout(limit, ask(tls, url, path, question)).await;
        match answer.unwrap_or_else(|_| Err(AskError::Unreachable(format!("{url} timed out")))) {
            Err(error) => match (&failed, &error) {
                (AskError::Refused(_), AskError::Unreachable(_)) => {}
                _ => failed = error,
            },
            answered => return answered,
        }
    }
    Err(failed)
}

async fn ask<Q: Serialize + Sync, A: DeserializeOwned>(
    tls: &PeerTls,
    url: &str,
    path: &str,
    question: &Q,
) -> Result<A, AskError> {
    let failed = |what: &dyn std::fmt::Display| AskError::Unreachable(format!("{url}: {what}"));
    let (secure, authority) = match (url.strip_prefix("https://"), url.strip_prefix("http://")) {
        (Some(rest), _) => (true, rest),
        (None, Some(rest)) => (false, rest),
        (None, None) => return Err(failed(&"it is neither http nor https")),
    };
    let authority = authority.trim_end_matches('/');
    let tcp = dial::connect_to(authority).await.map_err(|error| failed(&error))?;
    let body = serde_json::to_vec(question).map_err(|error| failed(&error))?;
    let request = Request::builder()
        .method(Method::POST)
        .uri(path)
        .header(HOST, authority)
        .header(CONTENT_TYPE, "application/json")
        .body(Full::new(body.into()))
        .map_err(|error| failed(&error))?;
    if !secure {
        return exchange(Box::new(tcp), request).await.map_err(|what| what.at(url));
    }
    let config = tls
        .client
        .clone()
        .ok_or_else(|| failed(&"this member has no peer certificates"))?;
    let host = HostAndPort::split(authority).map_or(authority, HostAndPort::bare_host);
    let name = ServerName::try_from(host.to_owned()).map_err(|error| failed(&error))?;
    let stream = handshake::connect(&TlsConnector::from(config), name, tcp).await;
    let stream = stream.map_err(|error| failed(&error))?;
    exchange(stream, request).await.map_err(|what| what.at(url))
}

impl AskError {
    fn at(self, url: &str) -> Self {
        match self {
            Self::Unreachable(what) => Self::Unreachable(format!("{url}: {what}")),
            refused @ Self::Refused(_) => refused,
        }
    }
}

async fn exchange<A: DeserializeOwned>(
    stream: Box<dyn ByteStream>,
    request: Request<Full<bytes::Bytes>>,
) -> Result<A, AskError> {
    let answer = http_client::exchange(stream, request, limits::INTRODUCTION_BYTES_MAX).await;
    let answer = answer.map_err(|error| AskError::Unreachable(ErrorChain(&*error).to_string()))?;
    let (status, body) = (answer.status(), answer.into_body());
    let garbage = |error: serde_json::Error| {
        AskError::Unreachable(format!("it does not respond as a revoada member ({status}: {error})"))
    };
    if status == StatusCode::OK {
        return serde_json::from_slice(&body).map_err(garbage);
    }
    Err(serde_json::from_slice(&body).map_or_else(garbage, AskError::Refused))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, url: &str) -> RosterMember {
        RosterMember {
            id,
            name: String::new(),
            peer_urls: vec![url.to_owned()],
            client_urls: Vec::new(),
            learner: false,
            node: None,
        }
    }

    #[test]
    fn a_joining_member_must_list_exactly_the_existing_members() {
        let urls = ["http://10.0.0.1:2380", "http://10.0.0.2:2380"];
        let members = urls.map(|url| (url.to_owned(), vec![url.to_owned()]));
        let group = InitialCluster {
            token: "t".to_owned(),
            members: BTreeMap::from(members),
        };
        let there = |urls: &[&str]| -> Vec<RosterMember> { (1..).zip(urls).map(|(id, url)| member(id, url)).collect() };
        assert_eq!(same_members(&group, &there(&urls)), Ok(()));
        let fewer = same_members(&group, &there(&urls[..1])).unwrap_err();
        assert!(fewer.contains("member count is unequal"), "{fewer}");
        let other = same_members(&group, &there(&[urls[0], "http://10.0.0.3:2380"])).unwrap_err();
        assert!(other.contains("10.0.0.2"), "{other}");
    }
}
