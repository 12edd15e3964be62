//! The Cluster service: lists, adds, removes and promotes members.
//!
//! The [`revoada_store::RaftGroup`] decides what a change means. In a declared cluster the topology decides who votes,
//! so a change is an operator's request, and refused where an operator's would be.

use revoada_core::host_port::HostAndPort;
use revoada_etcd_proto::etcdserverpb as pb;
use revoada_etcd_proto::etcdserverpb::cluster_server::Cluster;
use revoada_etcd_proto::etcdserverpb::{Member, MemberListRequest, MemberListResponse};
use revoada_store::{GroupChange, GroupChangeError, GroupChanged, GroupMember};
use tonic::{Request, Response, Status};

use crate::EtcdFace;
use crate::kv::consistency;

/// The error for an anonymous caller that tries to change members.
const ANONYMOUS: &str = "etcdserver: permission denied: members are nodes of a declared cluster, which anonymous clients do \
                         not change; use `revoada drain`, `revoada promote` or `revoada restore`, or enable authentication \
                         and log in as a user with the role root";

#[tonic::async_trait]
impl Cluster for EtcdFace {
    async fn member_list(&self, request: Request<MemberListRequest>) -> Result<Response<MemberListResponse>, Status> {
        let caller = match request.get_ref().linearizable {
            true => self.caller(&request).await?,
            false => self.caller_at_hand(&request)?,
        };
        caller.require_user()?;
        self.view(consistency(!request.into_inner().linearizable)).await?;
        let members: Vec<Member> = self.group.members().into_iter().map(member).collect();
        if members.is_empty() {
            // A client that synchronizes its endpoints would be left with none. After this error it asks another node.
            return Err(Status::unavailable(
                "etcdserver: this node holds no data, and has no member list",
            ));
        }
        Ok(Response::new(MemberListResponse {
            header: self.header(0),
            members,
        }))
    }

    async fn member_add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Result<Response<pb::MemberAddResponse>, Status> {
        let pb::MemberAddRequest { peer_ur_ls, is_learner } = self.by_root(request).await?;
        let changed = self.change(GroupChange::Add {
            peer_urls: urls(peer_ur_ls)?,
            learner: is_learner,
        });
        let GroupChanged { id, members } = changed.await?;
        let added = members.iter().find(|member| member.id == id).cloned();
        Ok(Response::new(pb::MemberAddResponse {
            header: self.header(0),
            member: added.map(member),
            members: members.into_iter().map(member).collect(),
        }))
    }

    async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Result<Response<pb::MemberRemoveResponse>, Status> {
        let id = self.by_root(request).await?.id;
        let changed = self.change(GroupChange::Remove { id }).await?;
        Ok(Response::new(pb::MemberRemoveResponse {
            header: self.header(0),
            members: changed.members.into_iter().map(member).collect(),
        }))
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        let pb::MemberUpdateRequest { id, peer_ur_ls } = self.by_root(request).await?;
        let peer_urls = urls(peer_ur_ls)?;
        let changed = self.change(GroupChange::Update { id, peer_urls }).await?;
        Ok(Response::new(pb::MemberUpdateResponse {
            header: self.header(0),
            members: changed.members.into_iter().map(member).collect(),
        }))
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        let id = self.by_root(request).await?.id;
        let changed = self.change(GroupChange::Promote { id }).await?;
        Ok(Response::new(pb::MemberPromoteResponse {
            header: self.header(0),
            members: changed.members.into_iter().map(member).collect(),
        }))
    }
}

impl EtcdFace {
    /// Returns the request if its caller may change members: root, or anybody while authentication is disabled. The
    /// members of a declared cluster are its nodes, and anonymous callers may never change those.
    async fn by_root<T>(&self, request: Request<T>) -> Result<T, Status> {
        let caller = self.caller(&request).await?;
        caller.may_administer()?;
        let is_known = caller.is_judged() || caller.is_operator();
        if self.group.is_declared() && !is_known {
            return Err(Status::permission_denied(ANONYMOUS));
        }
        Ok(request.into_inner())
    }

    async fn change(&self, change: GroupChange) -> Result<GroupChanged, Status> {
        self.group.change(change).await.map_err(refused)
    }
}

/// Codes and texts are etcd's (api/v3rpc/rpctypes/error.go).
fn refused(error: GroupChangeError) -> Status {
    match error {
        GroupChangeError::NotByClients => Status::unimplemented(error.to_string()),
        GroupChangeError::NotFound | GroupChangeError::Removed => Status::not_found("etcdserver: member not found"),
        GroupChangeError::UrlTaken => Status::failed_precondition("etcdserver: Peer URLs already exists"),
        GroupChangeError::TooManyLearners => {
            Status::failed_precondition("etcdserver: too many learner members in cluster")
        }
        GroupChangeError::NoLearner => Status::failed_precondition("etcdserver: can only promote a learner member"),
        GroupChangeError::LearnerLags => {
            Status::failed_precondition("etcdserver: can only promote a learner member which is in sync with leader")
        }
        GroupChangeError::NotEnoughStarted => {
            Status::failed_precondition("etcdserver: re-configuration failed due to not enough started members")
        }
        GroupChangeError::Unhealthy => Status::unavailable("etcdserver: unhealthy cluster"),
        GroupChangeError::Unavailable(why) => {
            tracing::debug!(why, "cannot propose a membership change");
            Status::unavailable("etcdserver: no leader")
        }
        GroupChangeError::OutcomeUnknown(why) => {
            tracing::debug!(why, "the outcome of a membership change is unknown");
            Status::unavailable("etcdserver: request timed out")
        }
        GroupChangeError::Refused(why) => Status::failed_precondition(format!("etcdserver: {why}")),
        GroupChangeError::Invalid(why) => Status::invalid_argument(why),
    }
}

/// Checks that all URLs have a scheme, a host and a port, and sorts them, as etcd's `types.NewURLs` does.
fn urls(mut given: Vec<String>) -> Result<Vec<String>, Status> {
    let is_url = |url: &String| {
        let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
        let authority = rest.map(|rest| rest.strip_suffix('/').unwrap_or(rest));
        authority
            .and_then(HostAndPort::split)
            .is_some_and(|address| !address.host.contains(['/', '?', '#', '@']) && !address.lacks_brackets())
    };
    if given.is_empty() || !given.iter().all(is_url) {
        return Err(Status::invalid_argument("etcdserver: given member URLs are invalid"));
    }
    for url in &mut given {
        url.truncate(url.trim_end_matches('/').len());
    }
    given.sort();
    given.dedup();
    Ok(given)
}

fn member(member: GroupMember) -> Member {
    Member {
        id: member.id,
        name: member.name,
        peer_ur_ls: member.peer_urls,
        client_ur_ls: member.client_urls,
        is_learner: member.learner,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_a_scheme_a_host_and_a_port() {
        let given = |texts: &[&str]| urls(texts.iter().map(ToString::to_string).collect());
        assert_eq!(
            given(&["http://b:1/", "https://a:2"]).unwrap(),
            ["http://b:1", "https://a:2"]
        );
        for wrong in [
            &[][..],
            &["a:1"],
            &["http://a"],
            &["http://a:b"],
            &["http://a:1", "http://a:1/x"],
            &["http://:1"],
            &["http://fd00::1"],
            &["http://fd00::1:2380"],
        ] {
            let status = given(wrong).unwrap_err();
            assert_eq!(
                status.message(),
                "etcdserver: given member URLs are invalid",
                "{wrong:?}"
            );
        }
    }
}
