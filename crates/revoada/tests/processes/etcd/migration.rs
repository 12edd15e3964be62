//! Migrations from a running etcd: with a connection lost at a chosen step, from an old version, and over existing keys.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::process::Command;

use super::backup::{Ctl, RealEtcd, json_of, ran, revoada};
use crate::support::{PATIENCE, TestCluster, not_run, program};

const RECORD_PREFIX: &str = "revoada.migrate/";

/// A proxy that drops one response with its connection.
#[derive(Clone)]
struct CuttingProxy {
    source: Ctl,
    destination: Ctl,
    /// Chooses the moment by the keys in the destination.
    is_due: fn(&[&str]) -> bool,
    /// Runs at that moment; by default, it changes `key` in the source.
    meanwhile: fn(&Self),
    has_cut: Arc<AtomicBool>,
}

impl CuttingProxy {
    async fn prepare(etcd: &RealEtcd, cluster: &TestCluster, is_due: fn(&[&str]) -> bool) -> Self {
        let source = etcd.ctl().await.unwrap();
        source.run(&["put", "key", "before"]);
        Self {
            source,
            destination: Ctl::of(cluster.etcd_endpoint_list()).unwrap(),
            is_due,
            meanwhile: |proxy| drop(proxy.source.run(&["put", "key", "after"])),
            has_cut: Arc::default(),
        }
    }

    /// Forwards to `first` until the cut, and then to `later`. Returns the proxy's address.
    async fn serve_source(self, first: &RealEtcd, later: &RealEtcd) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (first, later) = (first.address(), later.address());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let has_cut = self.has_cut.load(Ordering::Relaxed);
                let server = TcpStream::connect(if has_cut { &later } else { &first }).await.unwrap();
                tokio::spawn(self.clone().forward(client, server));
            }
        });
        address
    }

    /// Forwards to the cluster's control socket. Returns the proxy's socket.
    fn serve_destination(self, cluster: &TestCluster) -> PathBuf {
        let socket = cluster.path().join("proxy.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let upstream = cluster.nodes[0].config.control_socket();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let server = UnixStream::connect(&upstream).await.unwrap();
                tokio::spawn(self.clone().forward(client, server));
            }
        });
        socket
    }

    fn cuts_now(&self) -> bool {
        let listed = self.destination.run(&["get", "", "--prefix", "--keys-only"]);
        let keys: Vec<_> = listed.split_whitespace().collect();
        let cuts = (self.is_due)(&keys) && !self.has_cut.swap(true, Ordering::Relaxed);
        if cuts {
            (self.meanwhile)(self);
        }
        cuts
    }

    async fn forward<S: AsyncRead + AsyncWrite + Unpin>(self, mut client: S, mut server: S) -> io::Result<()> {
        let (mut request, mut response) = ([0_u8; 4096], [0_u8; 4096]);
        loop {
            tokio::select! {
                read = client.read(&mut request) => match read? {
                    0 => return Ok(()),
                    bytes => server.write_all(&request[..bytes]).await?,
                },
                read = server.read(&mut response) => {
                    let bytes = read?;
                    if bytes == 0 || tokio::task::block_in_place(|| self.cuts_now()) {
                        return Ok(());
                    }
                    client.write_all(&response[..bytes]).await?;
                }
            }
        }
    }
}

/// Runs a migration that must reconnect and exit with `code`. Returns its standard error.
async fn migrate(from: &str, socket: &Path, code: i32) -> String {
    let mut command = Command::new(program());
    command.arg("--endpoint").arg(socket);
    command.args(["migrate", "--yes", "--from", &format!("etcd://{from}")]);
    let running = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(PATIENCE, running).await.unwrap().unwrap();
    let warnings = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(code) && warnings.contains("reconnecting"),
        "{output:?}"
    );
    warnings.into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_reconnects_between_passes_and_copies_the_newest_revision() {
    let etcd = match RealEtcd::start() {
        Ok(etcd) => etcd,
        Err(missing) => return not_run("a migration that reconnects between passes", &missing),
    };
    let cluster = TestCluster::start_with_etcd("solo", 1).await;
    // The first pass ends with writing the only key: the next call to the source asks for its newest revision.
    let proxy = CuttingProxy::prepare(&etcd, &cluster, |keys| keys.contains(&"key")).await;
    let here = proxy.destination.clone();
    let from = proxy.serve_source(&etcd, &etcd).await;

    migrate(&from, &cluster.nodes[0].config.control_socket(), 0).await;
    assert_eq!(here.run(&["get", "", "--prefix"]), "key\nafter\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_succeeds_if_the_response_to_deleting_its_record_is_lost() {
    let etcd = match RealEtcd::start() {
        Ok(etcd) => etcd,
        Err(missing) => return not_run("a migration that reconnects at its end", &missing),
    };
    let cluster = TestCluster::start_with_etcd("solo", 1).await;
    // The record is written before the key, so the key is alone only after the record is deleted.
    let proxy = CuttingProxy::prepare(&etcd, &cluster, |keys| matches!(keys, ["key"])).await;
    let here = proxy.destination.clone();
    let socket = proxy.serve_destination(&cluster);

    // Another pass, without the record, would report the changed key as a conflict.
    migrate(&etcd.address(), &socket, 0).await;
    assert_eq!(here.run(&["get", "", "--prefix"]), "key\nbefore\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_succeeds_if_the_response_to_creating_its_record_is_lost() {
    let etcd = match RealEtcd::start() {
        Ok(etcd) => etcd,
        Err(missing) => return not_run("a migration that reconnects at its start", &missing),
    };
    let cluster = TestCluster::start_with_etcd("solo", 1).await;
    let proxy = CuttingProxy::prepare(&etcd, &cluster, |keys| !keys.is_empty()).await;
    let here = proxy.destination.clone();
    let socket = proxy.serve_destination(&cluster);

    migrate(&etcd.address(), &socket, 0).await;
    assert_eq!(here.run(&["get", "", "--prefix"]), "key\nafter\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_exits_if_a_later_one_started_while_it_was_disconnected() {
    const LATER_RECORD: &str = "1 7 1 2";
    let etcd = match RealEtcd::start() {
        Ok(etcd) => etcd,
        Err(missing) => return not_run("a migration that is taken over while it reconnects", &missing),
    };
    let cluster = TestCluster::start_with_etcd("solo", 1).await;
    let mut proxy = CuttingProxy::prepare(&etcd, &cluster, |keys| keys.contains(&"key")).await;
    proxy.meanwhile = |proxy| {
        let key = proxy
            .destination
            .run(&["get", RECORD_PREFIX, "--prefix", "--keys-only"]);
        proxy.destination.run(&["put", key.trim(), LATER_RECORD]);
    };
    let here = proxy.destination.clone();
    let from = proxy.serve_source(&etcd, &etcd).await;

    let error = migrate(&from, &cluster.nodes[0].config.control_socket(), 6).await;
    assert!(error.contains("has taken over"), "{error}");
    assert!(error.contains("let that migration finish"), "{error}");
    let record = here.run(&["get", RECORD_PREFIX, "--prefix", "--print-value-only"]);
    assert_eq!(record.trim(), LATER_RECORD);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_exits_if_it_reconnects_to_another_etcd_cluster() {
    let etcd = match RealEtcd::start() {
        Ok(etcd) => etcd,
        Err(missing) => return not_run("a migration that reconnects to another cluster", &missing),
    };
    let other = RealEtcd::start().unwrap();
    other.ctl().await.unwrap().run(&["put", "foreign", "value"]);
    let cluster = TestCluster::start_with_etcd("solo", 1).await;
    let proxy = CuttingProxy::prepare(&etcd, &cluster, |keys| keys.contains(&"key")).await;
    let here = proxy.destination.clone();
    let from = proxy.serve_source(&etcd, &other).await;

    let error = migrate(&from, &cluster.nodes[0].config.control_socket(), 6).await;
    assert!(error.contains("another etcd cluster"), "{error}");
    assert!(error.contains("an address of the original cluster"), "{error}");
    assert_eq!(here.run(&["get", "foreign"]), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_copies_the_keys_of_etcd_3_4_and_reports_its_users() {
    let etcd = match RealEtcd::start_old() {
        Ok(etcd) => etcd,
        Err(missing) => return not_run("a migration from etcd 3.4", &missing),
    };
    let source = etcd.ctl().await.unwrap();
    source.run(&["put", "key", "value"]);
    source.run(&["user", "add", "ada:secret"]);
    let cluster = TestCluster::start_with_etcd("solo", 1).await;
    let from = format!("etcd://{}", etcd.address());
    let migrate = ["migrate", "--yes", "--from", &from];

    let refused = ran(revoada(&cluster, &migrate)).await;
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("users ada"),
        "{refused:?}"
    );
    json_of(&cluster, &[&migrate[..], &["--without-users"]].concat()).await;
    let here = Ctl::of(cluster.etcd_endpoint_list()).unwrap();
    assert_eq!(here.run(&["get", "", "--prefix"]), "key\nvalue\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_with_overwrite_names_the_keys_that_it_replaces() {
    let etcd = match RealEtcd::start() {
        Ok(etcd) => etcd,
        Err(missing) => return not_run("a migration that overwrites", &missing),
    };
    etcd.ctl().await.unwrap().run(&["put", "key", "theirs"]);
    let cluster = TestCluster::start_with_etcd("solo", 1).await;
    let here = Ctl::of(cluster.etcd_endpoint_list()).unwrap();
    here.run(&["put", "key", "ours"]);
    let from = format!("etcd://{}", etcd.address());

    let plan = json_of(&cluster, &["migrate", "--from", &from, "--overwrite", "--plan"]).await;
    assert!(plan["conflicts"] == 1 && plan["conflicting"][0] == "key", "{plan}");
    assert_eq!(here.run(&["get", "key"]), "key\nours\n");
    json_of(&cluster, &["migrate", "--from", &from, "--overwrite", "--yes"]).await;
    assert_eq!(here.run(&["get", "key"]), "key\ntheirs\n");
}
