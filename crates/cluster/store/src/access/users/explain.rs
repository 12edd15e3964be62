//! Answers `revoada can`: the decision of the policy, with the rule behind it.

use revoada_core::access::{
    AccessDecision, AccessGrant, AccessObject, AccessRequest, AccessSubject, AccessVerb, GROUP, OPERATOR,
    cluster_resource,
};

use super::{BoundRole, PermissionAnswer, PermissionQuestion, absent, may_list, on_all, reference_of_user, spec_of};
use crate::access::{AccessControl, AuthenticatedCaller};
use crate::error::StoreError;

impl PermissionQuestion {
    /// Returns it as a request for a decision.
    pub fn as_request(&self) -> AccessRequest<'_> {
        AccessRequest {
            verb: self.verb,
            group: &self.group,
            resource: &self.resource,
            namespace: &self.namespace,
            name: &self.name,
        }
    }

    /// Drops the parts that the API never passes to a decision, so that a rule for them does not count here either.
    fn normalize(&mut self) {
        let resource = self.resource.as_str();
        let is_part_of_cluster = self.group == GROUP && cluster_resource::ALL.contains(&resource);
        let is_global =
            self.group == GROUP && ["users", "tokens", "clusterroles", "clusterrolebindings"].contains(&resource);
        if is_part_of_cluster || is_global {
            self.namespace.clear();
        }
        // A request that creates a subresource, such as `pods/exec`, names its parent.
        if is_part_of_cluster || self.verb == AccessVerb::Create && !resource.contains('/') {
            self.name.clear();
        }
    }
}

impl AccessControl {
    /// Decides a request of a user, and explains the decision. Everybody may ask about themselves; a question about
    /// another user needs `list` on the bindings that could decide it.
    ///
    /// # Errors
    /// `NotFound` for an unknown user; `Denied`, `Invalid`, `Unavailable`.
    pub async fn explain(
        &self,
        caller: &AuthenticatedCaller,
        mut question: PermissionQuestion,
    ) -> Result<PermissionAnswer, StoreError> {
        question.normalize();
        if question.user.is_empty() {
            question.user = caller.user().to_string();
        }
        let state = self.newest().await?;
        let standing = caller.standing_in(&state)?;
        let is_own = question.user == **caller.user();
        if !is_own {
            standing.require(&on_all(AccessVerb::List, "clusterrolebindings", ""))?;
            if !question.namespace.is_empty() {
                standing.require(&on_all(AccessVerb::List, "rolebindings", &question.namespace))?;
            }
        }
        let subject = match question.user.as_str() {
            _ if is_own => caller.subject(),
            "root" => AccessSubject::Root,
            OPERATOR => AccessSubject::Operator,
            name => {
                let user = reference_of_user(name)?;
                spec_of(&state, &user).ok_or_else(|| absent(&user))?;
                AccessSubject::User(name)
            }
        };
        let policy = state.policy();
        let grants = policy.grants_of(&question.user);
        let visible = grants
            .iter()
            .filter(|grant| is_own || may_list(&standing, &grant.binding));
        let mut answer = PermissionAnswer {
            allowed: false,
            request: question.clone(),
            reason: "no role of the user has a rule that allows it".to_owned(),
            role: None,
            rule_index: None,
            rule: None,
            roles: visible
                .map(|grant| BoundRole::of(&grant.binding, &grant.role))
                .collect(),
        };
        if subject == AccessSubject::Operator
            && (!is_own || **caller.user() == *OPERATOR)
            && let Err(why) = self.operator_token(&state)
        {
            answer.reason = why;
        } else if let AccessDecision::Allowed(grant) = policy.authorize(subject, &question.as_request()) {
            (answer.allowed, answer.reason) = (true, grant.to_string());
            if let AccessGrant::Ready(held, _) | AccessGrant::Rule(held, _) = grant {
                answer.role = Some(BoundRole::of(&held.binding, &held.role));
            }
            if let AccessGrant::Rule(held, index) = grant {
                answer.rule_index = Some(index);
                if let Some(AccessObject::Role(rules)) = policy.documents().get(&held.role) {
                    // A rule may name resources that the caller knows nothing about.
                    answer.rule = rules
                        .get(index)
                        .filter(|_| is_own || may_list(&standing, &held.role))
                        .cloned();
                }
            }
        }
        Ok(answer)
    }
}
