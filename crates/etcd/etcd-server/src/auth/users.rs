//! Users and roles: their changes, and permission checks (etcd: `server/auth/store.go`).
//!
//! This module does no I/O: the record is read from one key of the keyspace, changed, and written back if it has not
//! changed meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use revoada_store::LoginSecret;
use serde::{Deserialize, Serialize};

use crate::refusal::{self, EtcdApiError};

/// The name of the user and of the role that may do everything.
pub const ROOT: &str = "root";

/// The operations that a permission allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PermissionKind {
    Read,
    Write,
    ReadWrite,
}

/// A granted permission: a range of keys, as in the protocol, and the allowed operations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permission {
    pub kind: PermissionKind,
    pub key: Bytes,
    pub end: Bytes,
}

/// A permission that a request needs: to read or write a range of keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NeededPermission {
    pub writes: bool,
    pub key: Bytes,
    pub end: Bytes,
}

/// A user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The bcrypt hash of the password. Empty if no password is accepted until a new one is set; none for a user that
    /// was created without a password.
    pub hash: Option<String>,
    pub roles: BTreeSet<String>,
    /// The revision of this record that set the password. Older tokens are invalid.
    pub since: u64,
}

/// The record of all users and roles.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthStore {
    pub enabled: bool,
    /// Grows with every change of this record.
    pub revision: u64,
    pub users: BTreeMap<String, User>,
    pub roles: BTreeMap<String, Vec<Permission>>,
    /// Signs login tokens. Snapshots omit it; without it nobody can log in, and no token is accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<LoginSecret>,
    /// The last removal of a node before the secret was created; see [`revoada_store::renew_login_secret`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub removal: u64,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(removal: &u64) -> bool {
    *removal == 0
}

impl Permission {
    /// Returns the first key behind the range; none if it has no end.
    fn end(&self) -> Option<Bytes> {
        end_of(&self.key, &self.end)
    }
}

/// Returns the first key behind a range of the protocol; none if it has no end.
fn end_of(key: &[u8], end: &[u8]) -> Option<Bytes> {
    match end {
        [] => {
            let mut next = key.to_vec();
            next.push(0);
            Some(next.into())
        }
        [0] => None,
        end => Some(Bytes::copy_from_slice(end)),
    }
}

impl AuthStore {
    /// Makes a record without users, with authentication disabled.
    pub fn nobody(secret: Option<LoginSecret>) -> Self {
        Self {
            enabled: false,
            revision: 1,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            secret,
            removal: 0,
        }
    }

    fn user(&mut self, name: &str) -> Result<&mut User, EtcdApiError> {
        self.users.get_mut(name).ok_or(refusal::USER_NOT_FOUND)
    }

    fn role(&mut self, name: &str) -> Result<&mut Vec<Permission>, EtcdApiError> {
        self.roles.get_mut(name).ok_or(refusal::ROLE_NOT_FOUND)
    }

    /// Enables authentication, if there is a root user who could disable it again. Earlier tokens become invalid,
    /// because `secret` signs new ones.
    pub fn enable(&mut self, secret: LoginSecret) -> Result<(), EtcdApiError> {
        let root = self.users.get(ROOT).ok_or(refusal::ROOT_USER_MISSING)?;
        if !root.roles.contains(ROOT) {
            return Err(refusal::ROOT_ROLE_MISSING);
        }
        self.enabled = true;
        self.secret = Some(secret);
        Ok(())
    }

    /// Disables authentication.
    pub fn disable(&mut self) -> Result<(), EtcdApiError> {
        self.enabled = false;
        Ok(())
    }

    /// Adds a user.
    pub fn add_user(&mut self, name: &str, hash: Option<String>) -> Result<(), EtcdApiError> {
        if name.is_empty() {
            return Err(refusal::USER_EMPTY);
        }
        if self.users.contains_key(name) {
            return Err(refusal::USER_EXISTS);
        }
        let user = User {
            hash,
            roles: BTreeSet::new(),
            since: self.revision + 1,
        };
        self.users.insert(name.to_owned(), user);
        Ok(())
    }

    /// Deletes a user.
    pub fn delete_user(&mut self, name: &str) -> Result<(), EtcdApiError> {
        if self.enabled && name == ROOT {
            return Err(refusal::INVALID_AUTH_MANAGEMENT);
        }
        self.user(name)?;
        self.users.remove(name);
        Ok(())
    }

    /// Changes a password. As in etcd, a user that was created without a password stays without one, and can only log
    /// in by certificate.
    pub fn change_password(&mut self, name: &str, hash: String) -> Result<(), EtcdApiError> {
        let since = self.revision + 1;
        let user = self.user(name)?;
        user.hash = user.hash.take().map(|_| hash);
        user.since = since;
        Ok(())
    }

    /// Grants a role to a user.
    pub fn grant_role(&mut self, name: &str, role: &str) -> Result<(), EtcdApiError> {
        self.user(name)?;
        if role != ROOT {
            self.role(role)?;
        }
        self.user(name)?.roles.insert(role.to_owned());
        Ok(())
    }

    /// Revokes a role from a user.
    pub fn revoke_role(&mut self, name: &str, role: &str) -> Result<(), EtcdApiError> {
        if self.enabled && name == ROOT && role == ROOT {
            return Err(refusal::INVALID_AUTH_MANAGEMENT);
        }
        if self.user(name)?.roles.remove(role) {
            Ok(())
        } else {
            Err(refusal::ROLE_NOT_GRANTED)
        }
    }

    /// Adds a role without permissions.
    pub fn add_role(&mut self, name: &str) -> Result<(), EtcdApiError> {
        if name.is_empty() {
            return Err(refusal::ROLE_EMPTY);
        }
        if self.roles.contains_key(name) {
            return Err(refusal::ROLE_EXISTS);
        }
        self.roles.insert(name.to_owned(), Vec::new());
        Ok(())
    }

    /// Deletes a role, and revokes it from all users.
    pub fn delete_role(&mut self, name: &str) -> Result<(), EtcdApiError> {
        if self.enabled && name == ROOT {
            return Err(refusal::INVALID_AUTH_MANAGEMENT);
        }
        self.role(name)?;
        self.roles.remove(name);
        for user in self.users.values_mut() {
            user.roles.remove(name);
        }
        Ok(())
    }

    /// Grants a permission to a role, replacing an earlier one for the same range.
    pub fn grant_permission(&mut self, role: &str, permission: Permission) -> Result<(), EtcdApiError> {
        // An empty key is invalid: "all keys" begins at the smallest key, one zero byte (etcd:
        // `isValidPermissionRange`).
        let is_empty = permission.end().is_some_and(|end| end <= permission.key);
        if permission.key.is_empty() || is_empty {
            return Err(refusal::INVALID_AUTH_MANAGEMENT);
        }
        let permissions = self.role(role)?;
        permissions.retain(|there| (&there.key, &there.end) != (&permission.key, &permission.end));
        permissions.push(permission);
        permissions.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(())
    }

    /// Revokes the permission of a role for exactly this range.
    pub fn revoke_permission(&mut self, role: &str, key: &[u8], end: &[u8]) -> Result<(), EtcdApiError> {
        let permissions = self.role(role)?;
        let before = permissions.len();
        permissions.retain(|there| !(there.key == key && there.end == end));
        if permissions.len() == before {
            return Err(refusal::PERMISSION_NOT_GRANTED);
        }
        Ok(())
    }

    /// Returns the permissions of a role.
    pub fn permissions(&self, role: &str) -> Result<Vec<Permission>, EtcdApiError> {
        let permissions = self.roles.get(role).ok_or(refusal::ROLE_NOT_FOUND)?;
        if role == ROOT {
            return Ok(vec![Permission {
                kind: PermissionKind::ReadWrite,
                key: Bytes::new(),
                end: Bytes::from_static(&[0]),
            }]);
        }
        Ok(permissions.clone())
    }

    /// True if a user has the role root, which allows everything.
    pub fn is_root(&self, name: &str) -> bool {
        self.users.get(name).is_some_and(|user| user.roles.contains(ROOT))
    }

    /// Checks that a user has all of these permissions. The user's roles together must cover each range.
    pub fn allows(&self, name: &str, needs: &[NeededPermission]) -> Result<(), EtcdApiError> {
        if name.is_empty() {
            return Err(refusal::USER_EMPTY);
        }
        let user = self.users.get(name).ok_or(refusal::PERMISSION_DENIED)?;
        if user.roles.contains(ROOT) {
            return Ok(());
        }
        for need in needs {
            let mut granted: Vec<_> = user
                .roles
                .iter()
                .filter_map(|role| self.roles.get(role))
                .flatten()
                .filter(|permission| match permission.kind {
                    PermissionKind::ReadWrite => true,
                    PermissionKind::Read => !need.writes,
                    PermissionKind::Write => need.writes,
                })
                .collect();
            granted.sort_by(|a, b| a.key.cmp(&b.key));
            if !covers(&granted, &need.key, end_of(&need.key, &need.end)) {
                return Err(refusal::PERMISSION_DENIED);
            }
        }
        Ok(())
    }
}

/// True if ranges, sorted by their first keys, cover `from..to` without a gap; without `to` they must have no end.
fn covers(granted: &[&Permission], from: &Bytes, to: Option<Bytes>) -> bool {
    let mut reached = from.clone();
    for permission in granted {
        if to.as_ref().is_some_and(|to| reached >= *to) {
            return true;
        }
        if permission.key > reached {
            return false;
        }
        match permission.end() {
            None => return true,
            Some(end) if end > reached => reached = end,
            Some(_) => {}
        }
    }
    to.is_some_and(|to| reached >= to)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn permission(kind: PermissionKind, key: &'static str, end: &'static str) -> Permission {
        Permission {
            kind,
            key: Bytes::from_static(key.as_bytes()),
            end: Bytes::from_static(end.as_bytes()),
        }
    }

    fn need(writes: bool, key: &'static str, end: &'static str) -> [NeededPermission; 1] {
        [NeededPermission {
            writes,
            key: Bytes::from_static(key.as_bytes()),
            end: Bytes::from_static(end.as_bytes()),
        }]
    }

    fn users() -> AuthStore {
        let mut users = AuthStore::nobody(None);
        for (user, role) in [(ROOT, ROOT), ("eve", "reader")] {
            users.add_user(user, None).unwrap();
            users.add_role(role).unwrap();
            users.grant_role(user, role).unwrap();
        }
        users
    }

    #[test]
    fn authentication_requires_a_root_user_with_the_root_role() {
        let mut users = AuthStore::nobody(None);
        assert_eq!(users.enable([1; 32]), Err(refusal::ROOT_USER_MISSING));
        users.add_user(ROOT, None).unwrap();
        assert_eq!(users.enable([1; 32]), Err(refusal::ROOT_ROLE_MISSING));
        users.grant_role(ROOT, ROOT).unwrap();
        users.enable([1; 32]).unwrap();
        assert_eq!(users.delete_user(ROOT), Err(refusal::INVALID_AUTH_MANAGEMENT));
        assert_eq!(users.revoke_role(ROOT, ROOT), Err(refusal::INVALID_AUTH_MANAGEMENT));
    }

    #[test]
    fn a_range_is_allowed_where_permissions_cover_it_together() {
        let mut users = users();
        for (kind, key, end) in [
            (PermissionKind::Read, "a", "c"),
            (PermissionKind::ReadWrite, "c", "e"),
            (PermissionKind::Write, "x", ""),
            (PermissionKind::Read, "y", "\0"),
        ] {
            users.grant_permission("reader", permission(kind, key, end)).unwrap();
        }
        for (writes, key, end) in [
            (false, "a", "e"),
            (false, "b", "d"),
            (true, "c", "d"),
            (true, "x", ""),
            (false, "z", "\0"),
        ] {
            assert_eq!(
                users.allows("eve", &need(writes, key, end)),
                Ok(()),
                "{writes} {key} {end:?}"
            );
        }
        for (writes, key, end) in [
            (true, "a", "e"),
            (false, "a", "f"),
            (false, "x", ""),
            (true, "x", "y"),
            (false, "a", "\0"),
        ] {
            let refused = users.allows("eve", &need(writes, key, end));
            assert_eq!(refused, Err(refusal::PERMISSION_DENIED), "{writes} {key} {end:?}");
        }
        assert_eq!(users.allows(ROOT, &need(true, "\0", "\0")), Ok(()));
        assert_eq!(users.allows("", &[]), Err(refusal::USER_EMPTY));
        assert_eq!(users.allows("mallory", &[]), Err(refusal::PERMISSION_DENIED));
    }

    #[test]
    fn invalid_changes_of_users_and_roles_return_their_specific_errors() {
        let mut users = users();
        assert_eq!(users.add_user("eve", None), Err(refusal::USER_EXISTS));
        assert_eq!(users.add_user("", None), Err(refusal::USER_EMPTY));
        assert_eq!(users.grant_role("eve", "none"), Err(refusal::ROLE_NOT_FOUND));
        assert_eq!(users.revoke_role("eve", "none"), Err(refusal::ROLE_NOT_GRANTED));
        assert_eq!(users.add_role("reader"), Err(refusal::ROLE_EXISTS));
        assert_eq!(
            users.revoke_permission("reader", b"a", b""),
            Err(refusal::PERMISSION_NOT_GRANTED)
        );
        let nothing = permission(PermissionKind::Read, "b", "a");
        assert_eq!(
            users.grant_permission("reader", nothing),
            Err(refusal::INVALID_AUTH_MANAGEMENT)
        );
        users.delete_role("reader").unwrap();
        assert!(users.users["eve"].roles.is_empty());
    }
}
