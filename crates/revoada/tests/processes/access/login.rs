//! Logins by SSH keys, tokens and client certificates, and the commands of a saved context.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use revoada::client::{Client, ClientOptions, Endpoint};
use revoada_net::ssh::{self, SshAgent, SshError, SshKeyFile, SshPublicKey};
use serde_json::{Value, json};

use crate::support::{PATIENCE, TestCluster, not_run, program, steady, until};

/// A process that ends with the test.
struct HelperProcess(Child);

impl Drop for HelperProcess {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// The home folder of a user, with an ssh-agent of its own.
struct Workstation {
    _agent: HelperProcess,
    home: tempfile::TempDir,
}

impl Workstation {
    /// Returns none, and reports the test as not run, if OpenSSH is missing.
    async fn start(test: &str) -> Option<Self> {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir(home.path().join(".ssh")).unwrap();
        let socket = home.path().join("agent");
        let mut agent = Command::new("ssh-agent");
        let Ok(agent) = agent.args(["-D", "-a"]).arg(&socket).stdout(Stdio::null()).spawn() else {
            not_run(test, "it needs ssh-agent and ssh-keygen");
            return None;
        };
        let (_agent, client) = (HelperProcess(agent), SshAgent::new(socket));
        until("the agent answers", PATIENCE, async || {
            client.keys().map_err(|error| error.to_string())
        })
        .await;
        Some(Self { _agent, home })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// Prepares a line for the shell, in which `revoada` is the program under test.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("sh");
        let script = format!("revoada() {{ \"$PROGRAM\" \"$@\"; }}; {line}");
        command.args(["-c", &script]).current_dir(self.home.path()).env_clear();
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("PROGRAM", std::path::absolute(program()).unwrap());
        command
            .env("HOME", self.home.path())
            .env("SSH_AUTH_SOCK", self.path("agent"));
        command.stdin(Stdio::null());
        command
    }

    /// Runs a line that has to exit with `code`, and returns its stdout, or its stderr if that is not 0.
    #[track_caller]
    fn run(&self, code: i32, line: &str) -> String {
        let output = self.command(line).output().unwrap();
        let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        assert_eq!(output.status.code(), Some(code), "{line}\n{stdout}\n{stderr}");
        if code == 0 { stdout } else { stderr }
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(0, &format!("{line} -o json"))).unwrap()
    }

    #[track_caller]
    fn fails(&self, code: i32, line: &str, containing: &str) {
        let stderr = self.run(code, line);
        assert!(stderr.contains(containing), "{line}\n{stderr}");
    }
}

#[tokio::test]
async fn openssh_and_revoada_verify_each_others_signatures() {
    let Some(user) = Workstation::start("openssh_and_revoada_verify_each_others_signatures").await else {
        return;
    };
    let agent = SshAgent::new(user.path("agent"));
    fs::write(user.path("message"), "hello").unwrap();
    for kind in ["ed25519", "ecdsa -b 256", "ecdsa -b 384", "rsa -b 2048"] {
        user.run(
            0,
            &format!("rm -f key key.pub; ssh-keygen -q -N '' -f key -t {kind} && ssh-add -q key"),
        );
        let key = SshPublicKey::parse(&user.read("key.pub")).unwrap();
        assert!(user.run(0, "ssh-keygen -l -f key.pub").contains(&key.fingerprint()));
        assert!(agent.keys().unwrap().contains(&key), "{kind}");

        let theirs = user.run(0, "ssh-keygen -q -Y sign -n test -f key <message");
        let theirs: String = theirs.lines().filter(|line| !line.starts_with('-')).collect();
        assert_eq!(ssh::verify(&theirs, "test", b"hello").unwrap(), key, "{kind}");
        assert!(ssh::verify(&theirs, "test", b"hullo").is_err(), "{kind}");

        user.run(0, "ssh-keygen -q -p -a 1 -P '' -N 'open sesame' -f key");
        let file = SshKeyFile::parse(&user.read("key")).unwrap();
        assert!(matches!(file.unlock("wrong"), Err(SshError::Passphrase)), "{kind}");
        fs::write(user.path("signers"), format!("ada {key}\n")).unwrap();
        for signer in [file.unlock("open sesame").unwrap(), agent.signer(key)] {
            let ours = signer.sign("test", b"hello").unwrap();
            let mut armored = fs::File::create(user.path("ours")).unwrap();
            writeln!(
                armored,
                "-----BEGIN SSH SIGNATURE-----\n{ours}\n-----END SSH SIGNATURE-----"
            )
            .unwrap();
            user.run(0, "ssh-keygen -Y verify -n test -f signers -I ada -s ours <message");
        }
    }
}

/// Writes `NAME.crt` and `NAME.key` with the common name ada, and the CA that signs them to `NAME.ca`.
fn client_certificate(folder: &Path, name: &str) {
    let parameters = |common_name: &str| {
        let mut parameters = rcgen::CertificateParams::default();
        parameters
            .distinguished_name
            .push(rcgen::DnType::CommonName, common_name);
        parameters
    };
    let mut authority = parameters(name);
    authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let authority = rcgen::CertifiedIssuer::self_signed(authority, rcgen::KeyPair::generate().unwrap()).unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = parameters("ada").signed_by(&key, &authority).unwrap();
    for (extension, pem) in [
        ("ca", authority.pem()),
        ("crt", certificate.pem()),
        ("key", key.serialize_pem()),
    ] {
        fs::write(folder.join(format!("{name}.{extension}")), pem).unwrap();
    }
}

#[tokio::test]
async fn a_user_logs_in_once_and_works_until_the_user_is_removed() {
    let Some(ada) = Workstation::start("a_user_logs_in_once_and_works_until_the_user_is_removed").await else {
        return;
    };
    for name in ["people", "strangers"] {
        client_certificate(ada.home.path(), name);
    }
    let mut cluster = TestCluster::prepare_as("quorum-3m", 3, steady);
    let mut urls = Vec::new();
    for node in &mut cluster.nodes {
        let listen = node.config.http.as_ref().unwrap().listen;
        let http = json!({"listen": listen, "client_ca": ada.path("people.ca")});
        node.config.http = Some(serde_json::from_value(http).unwrap());
        urls.push(format!("https://{listen}"));
    }
    cluster.start_all();
    cluster.settled().await;
    let info = until(
        "every node shows the cluster's CA, and knows all endpoints",
        PATIENCE,
        async || {
            let mut infos = Vec::new();
            for (node, url) in cluster.nodes.iter().zip(&urls) {
                let info = node.client().login_info().await.map_err(|error| error.to_string())?;
                fs::write(ada.path("ca.crt"), &info.ca).unwrap();
                let endpoint = Endpoint::https(url, &cluster.token, ada.path("ca.crt")).unwrap();
                let client = Client::new(endpoint, ClientOptions::default()).map_err(|error| error.to_string())?;
                client.status().await.map_err(|error| error.to_string())?;
                infos.extend((info.endpoints.len() == 3).then_some(info));
            }
            infos
                .into_iter()
                .nth(2)
                .ok_or_else(|| "endpoints are missing".to_owned())
        },
    )
    .await;
    let (url, digest, sha256, other) = (&urls[0], info.cluster, &info.ca_sha256, "0".repeat(64));
    let login = format!("revoada login {url} --cluster {digest} --ca-sha256 {sha256}");

    // A cluster that is not the expected one, or not confirmed, and a key that no user has.
    ada.run(
        0,
        "for key in a b; do ssh-keygen -q -t ed25519 -N '' -f .ssh/id_$key; done",
    );
    ada.fails(5, &login.replace(&digest.to_string(), &other), "another cluster");
    ada.fails(5, &login.replace(sha256, &other), "a different CA");
    ada.fails(2, &format!("revoada login {url}"), sha256);
    ada.fails(5, &login, "no user has this SSH key");
    assert!(!ada.path(".config").exists());

    let document = |kind: &str| json!({"apiVersion": "revoada.dev/v1", "kind": kind, "metadata": {"name": "ada"}});
    let (mut user, mut binding) = (document("User"), document("ClusterRoleBinding"));
    user["spec"] = json!({"sshKeys": [ada.read(".ssh/id_b.pub").trim()]});
    binding["subjects"] = json!([{"kind": "User", "name": "ada"}]);
    binding["roleRef"] = json!({"kind": "ClusterRole", "name": "edit"});
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "web"}});
    for (name, content) in [("user", user), ("binding", binding), ("web", map)] {
        fs::write(ada.path(&format!("{name}.json")), content.to_string()).unwrap();
    }
    let root = format!("revoada --endpoint {}", cluster.nodes[2].config.folder.display());
    ada.run(0, &format!("{root} apply -f user.json && {root} apply -f binding.json"));

    // The other credentials, each with another way to trust the cluster.
    fs::write(ada.path("token"), &cluster.token).unwrap();
    let by_token = ada.json(&format!("revoada login {url} --token token --yes --name operator"));
    assert_eq!(by_token["user"], "operator");
    let by_certificate =
        |name: &str| format!("revoada login {url} --ca ca.crt --cert {name}.crt --cert-key {name}.key");
    assert_eq!(ada.json(&(by_certificate("people") + " --name card"))["user"], "ada");
    ada.fails(5, &by_certificate("strangers"), "client certificate");

    let saved = ada.json(&format!("{login} --name work"));
    assert_eq!(
        saved["credential"],
        json!({"type": "ssh-key", "file": ada.path(".ssh/id_b")})
    );
    assert_eq!(saved["endpoints"].as_array().unwrap().len(), 3);
    let file = ada.path(".config/revoada/contexts/work.json");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(ada.json("revoada context list")["current"], "work");

    // Only a cluster that nothing but the current context names is asked for.
    ada.run(0, "revoada apply -f web.json");
    ada.fails(
        2,
        "revoada delete ConfigMap web",
        &format!("{:?} (context work)", info.name),
    );
    for delete in [
        "revoada delete -f web.json --yes",
        "revoada delete -f web.json --context card",
        "export REVOADA_CONTEXT=operator; revoada delete -f web.json",
        &format!("revoada delete -f web.json --endpoint {}", urls[1]),
        &format!(
            "export REVOADA_ENDPOINT={url} REVOADA_TOKEN_FILE=token REVOADA_CA_FILE=ca.crt; revoada delete -f web.json"
        ),
    ] {
        ada.run(0, &format!("{delete} && revoada apply -f web.json"));
    }
    ada.fails(2, "revoada status --context lost", "no context lost");
    ada.fails(2, "revoada kill node-1 --context work", "acts on this machine");
    ada.fails(3, "revoada status --dir nowhere", "nowhere");
    ada.run(0, "revoada bench put --total 3 --yes");

    // A key with a passphrase works through the agent.
    ada.run(
        0,
        "ssh-add -q .ssh/id_b && ssh-keygen -q -p -a 1 -P '' -N 'open sesame' -f .ssh/id_b",
    );
    ada.fails(5, "unset SSH_AUTH_SOCK; revoada status", "ssh-add");

    // The context has lost its other endpoints, and learns them again. Then its first node dies.
    let mut stale: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    stale["endpoints"] = json!([]);
    fs::write(&file, stale.to_string()).unwrap();
    let mut watch = ada.command("exec \"$PROGRAM\" watch ConfigMap -o json >watched 2>&1");
    let _watch = HelperProcess(watch.spawn().unwrap());
    let watched = async |text: &str| {
        until(text, PATIENCE, async || {
            let seen = fs::read_to_string(ada.path("watched")).unwrap_or_default();
            if seen.contains(text) { Ok(()) } else { Err(seen) }
        })
        .await;
    };
    watched("bookmark").await;
    cluster.nodes[0].kill();
    cluster.apply_patiently(2, "later", "x").await;
    ada.run(0, "revoada get ConfigMap web && revoada delete ConfigMap web --yes");
    watched("\"deleted\"").await;

    ada.run(
        0,
        &format!("{root} delete -f binding.json && {root} delete -f user.json"),
    );
    until("the removed user is refused", PATIENCE, async || {
        let output = ada.command("revoada status").output().unwrap();
        (output.status.code() == Some(5))
            .then_some(())
            .ok_or_else(|| format!("{output:?}"))
    })
    .await;
    ada.run(
        0,
        "revoada context delete work && revoada context use operator && revoada status",
    );
}

#[tokio::test]
async fn a_context_follows_the_rotations_that_it_requests() {
    let Some(ada) = Workstation::start("a_context_follows_the_rotations_that_it_requests").await else {
        return;
    };
    let cluster = TestCluster::start("solo", 1).await;
    let client = cluster.nodes[0].client();
    until("the cluster has a CA", PATIENCE, async || {
        let info = client.login_info().await.map_err(|error| error.to_string())?;
        (!info.ca.is_empty() && !info.endpoints.is_empty())
            .then_some(())
            .ok_or(format!("{info:?}"))
    })
    .await;
    ada.run(0, "ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519");
    let folder = cluster.nodes[0].config.folder.display();
    let login = ada.run(
        0,
        &format!("revoada user add ada --key .ssh/id_ed25519.pub --role admin --endpoint {folder}"),
    );
    ada.run(0, &format!("{} --no-registry", login.trim_end()));
    for _ in 0..revoada::core::limits::HTTPS_FORMER_CAS_MAX + 2 {
        ada.run(0, "revoada certs rotate --https --yes");
    }
    ada.run(0, "revoada status");
}
