//! An etcd with authentication: by a user's password, and by certificates.

use std::fs;

use revoada_bridges::etcd::{EtcdBackend, EtcdConfig};
use revoada_core::error::ErrorKind;
use revoada_store::{ReadOptions, StoreBackend};
use test_machines::until;

use crate::certificates::certificates;
use crate::support::{Etcd, PATIENCE, apply, config, peer};

const PASSWORD: &str = "correct horse";

/// Returns all debug output of a backend: its configuration, its health, and an error with its causes.
fn said(what: &[&dyn std::fmt::Debug]) -> String {
    format!("{what:?}")
}

#[tokio::test]
async fn a_user_is_let_in_again_when_its_token_is_forgotten_and_kept_out_of_what_is_not_its_own() {
    let name = "a_user_is_let_in_again_when_its_token_is_forgotten_and_kept_out_of_what_is_not_its_own";
    let Some(program) = peer("etcd", name) else { return };
    let mut etcd = Etcd::start_with(&program, 1, "http", |_| vec!["--bcrypt-cost=4".to_owned()]);
    etcd.healthy(0).await;
    for arguments in [
        &["user", "add", "root:secret"][..],
        &["user", "grant-role", "root", "root"],
        &["user", "add", &format!("node:{PASSWORD}")],
        &["role", "add", "node"],
        &["role", "grant-permission", "--prefix", "node", "readwrite", "/revoada/"],
        &["role", "grant-permission", "--prefix", "node", "read", "/theirs/"],
        &["user", "grant-role", "node", "node"],
        &["auth", "enable"],
    ] {
        etcd.ctl(arguments);
    }
    let password_file = etcd.folder.path().join("password");
    fs::write(&password_file, format!("{PASSWORD}\n")).unwrap();
    let settings = EtcdConfig {
        user: Some("node".to_owned()),
        password_file: Some(password_file.clone()),
        ..etcd.config()
    };
    let backend = EtcdBackend::open(settings.clone()).await.unwrap();
    apply(&backend, config("a", "1")).await.unwrap();

    // A restarted member does not know earlier tokens.
    etcd.kill(0);
    etcd.run(0);
    until("writes are confirmed again", PATIENCE, async || {
        apply(&backend, config("a", "2")).await.ok()
    })
    .await;
    until("it is healthy again", PATIENCE, async || {
        backend.health().await.is_healthy().then_some(())
    })
    .await;

    let theirs = EtcdConfig {
        prefix: "/theirs/".to_owned(),
        ..settings.clone()
    };
    let theirs = EtcdBackend::open(theirs).await.unwrap();
    let denied = apply(&theirs, config("a", "1")).await.unwrap_err();
    assert_eq!(denied.kind(), ErrorKind::Denied, "{denied:?}");

    fs::write(&password_file, "wrong horse").unwrap();
    let hurried = EtcdConfig {
        patience: std::time::Duration::from_secs(2),
        ..settings.clone()
    };
    let refused = EtcdBackend::open(hurried).await.err().unwrap();
    let text = refused.to_string();
    assert!(
        text.contains("cannot log in as node: etcdserver: authentication failed"),
        "{text}"
    );
    let said = said(&[&settings, &denied, &refused, &backend.health().await]);
    assert!(!said.contains("horse"), "{said}");
}

#[tokio::test]
async fn certificates_are_shown_and_asked_for() {
    let Some(program) = peer("etcd", "certificates_are_shown_and_asked_for") else {
        return;
    };
    let etcd = Etcd::start_with(&program, 1, "https", |folder| {
        certificates(folder);
        let file = |name: &str| folder.join(name).display().to_string();
        let flags = [
            ("cert-file", "server.pem"),
            ("key-file", "server.key"),
            ("trusted-ca-file", "ca.pem"),
        ];
        let flags = flags.map(|(flag, name)| format!("--{flag}={}", file(name)));
        [&flags[..], &["--client-cert-auth".to_owned()]].concat()
    });
    let file = |name: &str| Some(etcd.folder.path().join(name));
    let settings = EtcdConfig {
        ca: file("ca.pem"),
        cert: file("client.pem"),
        key: file("client.key"),
        ..etcd.config()
    };
    let backend = EtcdBackend::open(settings.clone()).await.unwrap();
    apply(&backend, config("a", "1")).await.unwrap();
    backend
        .get(&config("a", "").reference, ReadOptions::LINEARIZABLE)
        .await
        .unwrap();

    let hurried = EtcdConfig {
        patience: std::time::Duration::from_secs(1),
        ..settings
    };
    for (what, stranger) in [
        (
            "without a certificate",
            EtcdConfig {
                cert: None,
                key: None,
                ..hurried.clone()
            },
        ),
        ("by the machine's authorities", EtcdConfig { ca: None, ..hurried }),
    ] {
        assert!(EtcdBackend::open(stranger).await.is_err(), "let in {what}");
    }
}
