//! Users and roles in the form in which etcd stores them.

use revoada_etcd_proto::authpb;
use revoada_store::StoreError;

use super::users::{AuthStore, User};
use super::{permission, shown};

impl AuthStore {
    /// Returns the users, in the order of their names.
    pub fn etcd_users(&self) -> impl Iterator<Item = authpb::User> {
        self.users.iter().map(|(name, user)| authpb::User {
            name: name.clone().into(),
            password: user.hash.clone().unwrap_or_default().into(),
            roles: user.roles.iter().cloned().collect(),
            options: Some(authpb::UserAddOptions {
                no_password: user.hash.is_none(),
            }),
        })
    }

    /// Returns the roles, in the order of their names.
    pub fn etcd_roles(&self) -> impl Iterator<Item = authpb::Role> {
        self.roles.iter().map(|(name, permissions)| authpb::Role {
            name: name.clone().into(),
            key_permission: permissions.iter().cloned().map(shown).collect(),
        })
    }
}

/// Encodes users and roles of an etcd as the record that a cluster stores; `revision` is that of etcd's users.
///
/// # Errors
/// `Invalid` if a name or a hash is not text.
pub fn users_record(
    users: Vec<authpb::User>,
    roles: Vec<authpb::Role>,
    enabled: bool,
    revision: u64,
) -> Result<Vec<u8>, StoreError> {
    let text = |bytes: bytes::Bytes| {
        String::from_utf8(bytes.into()).map_err(|error| StoreError::invalid_because("a user or role of etcd", error))
    };
    let mut store = AuthStore {
        enabled,
        revision,
        ..AuthStore::nobody(None)
    };
    for user in users {
        let hash = text(user.password)?;
        let has_none = user.options.is_some_and(|options| options.no_password);
        let held = User {
            hash: (!has_none).then_some(hash),
            roles: user.roles.into_iter().collect(),
            since: revision,
        };
        store.users.insert(text(user.name)?, held);
    }
    for role in roles {
        let permissions = role.key_permission.into_iter().map(permission).collect();
        store.roles.insert(text(role.name)?, permissions);
    }
    cbor4ii::serde::to_vec(Vec::new(), &store)
        .map_err(|error| StoreError::invalid_because("the etcd users cannot be stored", error))
}
