//! The bytes of the record of users and roles, and of tokens, which every member must accept.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use revoada_core::keyspace::{KeyspaceOperation, KeyspaceView, Txn, TxnOp};

use super::users::User;
use super::*;
use crate::pinned_file::compare_pinned;

fn users() -> AuthStore {
    let permission = |kind, key, end| Permission {
        kind,
        key: Bytes::from_static(key),
        end: Bytes::from_static(end),
    };
    let roles = ["root", "reader"].map(str::to_owned);
    let user = |hash: Option<&str>, roles: &[String]| User {
        hash: hash.map(str::to_owned),
        roles: roles.iter().cloned().collect::<BTreeSet<_>>(),
        since: 300,
    };
    AuthStore {
        enabled: true,
        revision: 301,
        users: BTreeMap::from([
            ("ann".to_owned(), user(Some("$2a$10$hash"), &roles)),
            ("bob".to_owned(), user(None, &[])),
        ]),
        roles: BTreeMap::from([(
            "reader".to_owned(),
            vec![
                permission(PermissionKind::Read, b"a", b""),
                permission(PermissionKind::Write, b"b", b"c"),
                permission(PermissionKind::ReadWrite, b"d", b"\0"),
            ],
        )]),
        secret: [0xf1; 32].into(),
        removal: 0,
    }
}

#[test]
fn the_record_of_users_is_pinned() {
    compare_pinned("users.txt", |file| {
        let written = cbor4ii::serde::to_vec(Vec::new(), &users()).unwrap();
        let stored = file.written("users", &written);
        let mut view = KeyspaceView::new();
        let put = TxnOp::put("\0etcd-auth", stored);
        view.apply(KeyspaceOperation::Txn(Txn::always(vec![put]))).unwrap();
        assert_eq!(*record().of(&view).unwrap().unwrap().value, users());

        let issued = token::issue(&users(), "ann", 1_764_000_000_000, Duration::from_secs(300)).unwrap();
        let stored = file.written("token", issued.as_bytes());
        let token = std::str::from_utf8(&stored).unwrap();
        assert_eq!(token::owner(&users(), token, 1_764_000_000_000, None), Some("ann"));
    });
}
