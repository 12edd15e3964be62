//! The calls of the etcd API by which stored keys, leases and users are written and compared.

use std::io;

use bytes::Bytes;
use revoada_etcd_proto::authpb::{Permission, permission::Type};
use revoada_etcd_proto::etcdserverpb::auth_client::AuthClient;
use revoada_etcd_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthenticateRequest, CompactionRequest, LeaseGrantRequest, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, PutRequest, RangeRequest,
};
use serde::{Deserialize, Serialize};
use tonic::Status;

use crate::support::{Channel, EtcdEndpoint, PATIENCE, until};

/// A key with its value and revisions, as the etcd API returns it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredKey {
    pub key: String,
    pub value: String,
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    pub lease: i64,
}

/// A connection to one node.
pub struct EtcdClient {
    channel: Channel,
    endpoint: EtcdEndpoint,
}

impl EtcdClient {
    /// Connects to a node that may be down.
    pub async fn try_connect(endpoint: &EtcdEndpoint) -> io::Result<Self> {
        let channel = endpoint.connect().await?;
        let endpoint = endpoint.clone();
        Ok(Self { channel, endpoint })
    }

    /// Waits until the node accepts a connection and serves a linearizable read.
    pub async fn connect(endpoint: &EtcdEndpoint) -> Self {
        until("the etcd API serves reads", PATIENCE, async || {
            let client = Self::try_connect(endpoint).await.map_err(|error| error.to_string())?;
            client
                .range("ready", "", 0)
                .await
                .map_err(|status| status.to_string())?;
            Ok(client)
        })
        .await
    }

    fn auth(&self) -> AuthClient<Channel> {
        let origin = format!("http://{}", self.endpoint.address).parse().unwrap();
        AuthClient::with_origin(self.channel.clone(), origin)
    }

    async fn range(&self, key: &str, range_end: &str, revision: i64) -> Result<Vec<StoredKey>, Status> {
        let request = RangeRequest {
            key: key.to_owned().into(),
            range_end: range_end.to_owned().into(),
            revision,
            ..RangeRequest::default()
        };
        let text = |bytes: Bytes| String::from_utf8(bytes.into()).unwrap();
        let found = self.channel.kv().range(request).await?.into_inner().kvs;
        let stored = found.into_iter().map(|found| StoredKey {
            key: text(found.key),
            value: text(found.value),
            create_revision: found.create_revision,
            mod_revision: found.mod_revision,
            version: found.version,
            lease: found.lease,
        });
        Ok(stored.collect())
    }

    /// All keys at a revision; at the newest one for 0.
    pub async fn keys(&self, revision: i64) -> Vec<StoredKey> {
        // The range from NUL to NUL is all keys.
        self.range("\0", "\0", revision).await.unwrap()
    }

    /// Puts a value on a lease, or on none for 0, and returns the revision.
    pub async fn put(&self, key: &str, value: &str, lease: i64) -> Result<i64, Status> {
        let request = PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            lease,
            ..PutRequest::default()
        };
        let put = self.channel.kv().put(request).await?.into_inner();
        Ok(put.header.map_or(0, |header| header.revision))
    }

    pub async fn compact(&self, revision: i64) {
        let request = CompactionRequest {
            revision,
            physical: false,
        };
        self.channel.kv().compact(request).await.unwrap();
    }

    /// Grants a lease of this TTL, in seconds.
    pub async fn grant(&self, ttl: i64) -> i64 {
        let request = LeaseGrantRequest { ttl, id: 0 };
        self.channel.lease().lease_grant(request).await.unwrap().into_inner().id
    }

    pub async fn lease(&self, id: i64) -> LeaseTimeToLiveResponse {
        let request = LeaseTimeToLiveRequest { id, keys: true };
        let lease = self.channel.lease().lease_time_to_live(request).await;
        lease.unwrap().into_inner()
    }

    /// Adds a user with a password and one role.
    pub async fn add_user(&self, name: &str, password: &str, role: &str) {
        let user = AuthUserAddRequest {
            name: name.to_owned(),
            password: password.to_owned(),
            ..AuthUserAddRequest::default()
        };
        self.auth().user_add(user).await.unwrap();
        let grant = AuthUserGrantRoleRequest {
            user: name.to_owned(),
            role: role.to_owned(),
        };
        self.auth().user_grant_role(grant).await.unwrap();
    }

    /// Adds a role that may read one key.
    pub async fn add_reader(&self, role: &str, key: &str) {
        let name = role.to_owned();
        self.auth().role_add(AuthRoleAddRequest { name }).await.unwrap();
        let grant = AuthRoleGrantPermissionRequest {
            name: role.to_owned(),
            perm: Some(Permission {
                perm_type: Type::Read.into(),
                key: key.to_owned().into(),
                ..Permission::default()
            }),
        };
        self.auth().role_grant_permission(grant).await.unwrap();
    }

    pub async fn roles_of(&self, user: &str) -> Vec<String> {
        let name = user.to_owned();
        let found = self.auth().user_get(AuthUserGetRequest { name }).await;
        found.unwrap().into_inner().roles
    }

    pub async fn enable_authentication(&self) {
        self.auth().auth_enable(AuthEnableRequest {}).await.unwrap();
    }

    /// Logs a user in.
    pub async fn authenticate(&self, name: &str, password: &str) -> Result<(), Status> {
        let request = AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
        };
        self.auth().authenticate(request).await.map(|_| ())
    }
}
