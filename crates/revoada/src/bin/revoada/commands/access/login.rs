//! `login`: verifies a cluster, finds the credential that it accepts, and saves both as a context.
//!
//! The first connection trusts nobody and carries no credential: it only fetches the node's certificates and the digest of
//! its cluster. Every later one is verified by the CA that the flags or the user have accepted.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use revoada::client::login::{ClusterLogin, NodeGreeting, pem};
use revoada::client::{Client, ClientError, Endpoint};
use revoada_core::error::ErrorKind;
use revoada_core::{Digest, limits};
use revoada_net::tls::{self, ServerTrust};
use revoada_store::access::login::LoginInfo;
use serde_json::json;
use tokio::time::Instant;

use super::context::{describe, warn_if_hidden};
use crate::confirm::confirm;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::logins::{
    ContextFolder, EngineSetUp, SavedContext, SavedCredential, SshKeySource, forget_engine_logins, is_name_character,
    set_up_engines,
};
use crate::node_client::options;
use crate::output::note;

/// The most characters of a user's or a cluster's name in the name of a context.
const NAME_PART_MAX: usize = 48;

/// Logs in to a cluster and to its registry
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada login https://10.0.0.1:7200        shows the cluster's CA, and asks
  revoada login https://db-1 --key work_key --name prod
  revoada login https://db-1 --token ci.token --ca ca.crt
  revoada login https://db-1 --cert ada.crt --cert-key ada.key
  revoada login                              only podman and docker

`revoada user add` prints this command with --cluster and --ca-sha256. Without
--key, --token and --cert, it tries the keys of the ssh-agent, then ~/.ssh/id_*.
The context stores all endpoints, the CA and the location of the credential, and
becomes the current one.

On a machine with a trusted node of the cluster, it also logs podman and docker
in for `podman push localhost:5555/NAME`, for 90 days (one day with a client
certificate). Without a URL it does only that, for the cluster that other
commands use: as root on a node, or after `revoada up`. On other machines, push
with `revoada image push NAME`.")]
pub struct LoginArguments {
    /// Any node of the cluster: https://HOST[:PORT], by default at port 7200
    pub url: Option<String>,
    /// Digest of the cluster file; any other cluster is refused
    #[arg(long, value_name = "DIGEST", requires = "url")]
    pub cluster: Option<Digest>,
    /// SHA-256 of the cluster's CA, instead of --ca or the confirmation prompt
    #[arg(long, value_name = "HEX", value_parser = sha256, requires = "url")]
    pub ca_sha256: Option<String>,
    /// Private SSH key, or the .pub file of a key in the ssh-agent
    #[arg(long, value_name = "FILE", conflicts_with = "cert", requires = "url")]
    pub key: Option<PathBuf>,
    /// Client certificate, whose common name is the user
    #[arg(long, value_name = "FILE", requires = "cert_key", requires = "url")]
    pub cert: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub cert_key: Option<PathBuf>,
    /// Name of the context [default: the cluster's name]
    #[arg(long, value_name = "CONTEXT", requires = "url")]
    pub name: Option<String>,
    /// Trusts the CA that the node presents, without asking
    #[arg(long)]
    pub yes: bool,
    /// Does not configure podman and docker
    #[arg(long, requires = "url")]
    pub no_registry: bool,
    /// Logs podman and docker out of every registry that this command has set up
    #[arg(long, conflicts_with = "url")]
    pub remove: bool,
}

/// Reads a SHA-256, also as OpenSSL prints it.
fn sha256(text: &str) -> Result<String, &'static str> {
    let digits = text.replace(':', "").to_ascii_lowercase();
    let is_valid = digits.len() == 64 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_valid.then_some(digits).ok_or("must be 64 hexadecimal digits")
}

pub async fn run(context: &CommandContext, arguments: LoginArguments) -> CommandOutcome {
    let Some(url) = &arguments.url else {
        return match arguments.remove {
            true => log_engines_out(context),
            false => log_engines_in(context).await,
        };
    };
    if context.is_named_by_flag() {
        return Err(CliError::invalid("`login` accepts neither --endpoint nor --context")
            .hint("pass the URL as its argument, and name the context with --name"));
    }
    let url = match Endpoint::is_url(url) {
        true => Endpoint::login_url(url),
        false => Endpoint::login_url(&format!("https://{url}")),
    };
    let url = url.map_err(ClientError::Endpoint)?;
    let folder = ContextFolder::of_user()?;
    if let Some(name) = &arguments.name {
        folder.file(name)?;
    }
    let given = given_credential(context, &arguments)?;
    let greeting = greeting_of(&url, arguments.ca_sha256.as_deref()).await?;
    let digest = digest_of(&url, &greeting, arguments.cluster)?;
    let known = folder.readable();
    let ca = trusted_ca(context, &arguments, &url, &greeting, &known).await?;
    let mut attempt = LoginAttempt {
        url,
        digest,
        ca,
        is_cluster_ca: true,
    };
    let (credential, (client, info)) = match given {
        Some(credential) => attempt.with(&credential).await.map(|accepted| (credential, accepted))?,
        None => attempt.with_any_key().await?,
    };
    if info.cluster != digest {
        return Err(other_cluster(&attempt.url, info.cluster, digest));
    }
    let mut saved = SavedContext {
        cluster: info.name.clone(),
        digest,
        user: info.user.clone(),
        url: attempt.url,
        endpoints: Vec::new(),
        ca: attempt.ca,
        is_cluster_ca: false,
        credential,
    };
    saved.update(&info);
    if !saved.is_cluster_ca {
        note("the cluster has no CA yet, so the context has one endpoint; `revoada upgrade status` shows why");
    }
    let name = arguments.name.unwrap_or_else(|| default_name(&saved, &known));
    folder.save(&name, &saved)?;
    folder.select(Some(&name))?;
    let mut described = describe(&name, &saved, true);
    let engines = match arguments.no_registry {
        true => None,
        false => Some(set_up_engines(&client, digest).await),
    };
    if let Some(Ok(EngineSetUp::Done(login))) = &engines {
        described["registry"] = login.registry().into();
    }
    context.out.value(&described, || {
        let SavedContext { cluster, user, .. } = &saved;
        format!("logged in to {cluster:?} as {user:?}; the current context is {name}\n")
    })?;
    match engines {
        Some(Ok(EngineSetUp::Done(login))) => note(login.describe().trim_end()),
        // The context works without them.
        Some(Err(error)) => note(error.text(false).replacen("error", "warning", 1).trim_end()),
        Some(Ok(EngineSetUp::NoRegistry(_))) if !context.out.is_json() => {
            note("to push images from this machine, use `revoada image push NAME` or `revoada deploy`");
        }
        Some(Ok(EngineSetUp::NoRegistry(_))) | None => {}
    }
    warn_if_hidden(context, &name);
    Ok(CommandExit::Done)
}

/// Runs `login` without a URL.
async fn log_engines_in(context: &CommandContext) -> CommandOutcome {
    let found = context.find().await;
    let found = found.map_err(|error| match error.kind() {
        ErrorKind::Denied => error.hint("log in as a user: `revoada login https://NODE:7200`"),
        _ => error,
    })?;
    let cluster = found.client.login_info().await?.cluster;
    let login = match set_up_engines(&found.client, cluster).await? {
        EngineSetUp::Done(login) => login,
        EngineSetUp::NoRegistry(why) => return Err(why),
    };
    let value = json!({"registry": login.registry(), "user": login.user, "expires_ms": login.expires_ms});
    context.out.value(&value, || login.describe())?;
    Ok(CommandExit::Done)
}

fn log_engines_out(context: &CommandContext) -> CommandOutcome {
    let removed = forget_engine_logins(&|_| true)?;
    context
        .out
        .value(&json!({"removed": removed}), || match removed.is_empty() {
            true => "podman and docker have no revoada login\n".to_owned(),
            false => format!("podman and docker are logged out of {}\n", removed.join(", ")),
        })?;
    Ok(CommandExit::Done)
}

/// Fetches the certificates of a node. In a new cluster it shows only its own until it has received the first CA.
async fn greeting_of(url: &str, expected_ca: Option<&str>) -> Result<NodeGreeting, CliError> {
    let deadline = Instant::now() + limits::HTTPS_CA_WAIT_MAX;
    loop {
        let greeting = NodeGreeting::fetch(url, options()).await.map_err(|error| {
            CliError::from(error).hint("the URL is that of a node's HTTPS API: `http.listen` in its node.yaml")
        })?;
        let is_complete = match (&greeting.chain[..], expected_ca) {
            ([own], Some(expected)) => own.sha256.eq_ignore_ascii_case(expected),
            _ => true,
        };
        if is_complete || Instant::now() >= deadline {
            return Ok(greeting);
        }
        tokio::time::sleep(limits::HTTPS_FIRST_CA_POLL).await;
    }
}

/// Returns the credential that the flags or the environment name.
fn given_credential(context: &CommandContext, arguments: &LoginArguments) -> Result<Option<SavedCredential>, CliError> {
    if context.token.is_some() && (arguments.key.is_some() || arguments.cert.is_some()) {
        return Err(CliError::invalid("pass only one of --key, --token and --cert"));
    }
    let lasting = |path: &Path| {
        let unreadable = |error| CliError::unreadable(path, &error);
        if !path.metadata().map_err(unreadable)?.is_file() {
            return Err(CliError::invalid(format!("{} is not a regular file", path.display()))
                .hint("a context saves the path, and every command reads the file again"));
        }
        std::path::absolute(path).map_err(unreadable)
    };
    Ok(
        match (
            &arguments.key,
            &arguments.cert,
            &arguments.cert_key,
            context.token_file(),
        ) {
            (Some(key), ..) => Some(SavedCredential::SshKey { file: lasting(key)? }),
            (_, Some(cert), Some(key), _) => Some(SavedCredential::Certificate {
                file: lasting(cert)?,
                key_file: lasting(key)?,
            }),
            (.., Some(token)) => Some(SavedCredential::Token { file: lasting(token)? }),
            _ => None,
        },
    )
}

/// Returns the digest of the node's cluster, unless another one is expected.
fn digest_of(url: &str, greeting: &NodeGreeting, expected: Option<Digest>) -> Result<Digest, CliError> {
    match (greeting.cluster, expected) {
        (None, _) => Err(CliError::new(ErrorKind::Unsupported, format!("{url} offers no login"))
            .hint("it is not the HTTPS API of a node: use --endpoint, --token and --ca")),
        (Some(found), Some(expected)) if found != expected => Err(other_cluster(url, found, expected)),
        (Some(found), _) => Ok(found),
    }
}

fn other_cluster(url: &str, found: Digest, expected: Digest) -> CliError {
    let mut error = CliError::new(ErrorKind::Unauthenticated, format!("{url} belongs to another cluster"));
    error.failure.causes = vec![format!("expected {expected}"), format!("found    {found}")];
    error.hint("check the URL; `revoada user add` prints the whole command")
}

/// Returns the certificates to trust, in PEM: by the flags, by an earlier login, or by the user's answer.
async fn trusted_ca(
    context: &CommandContext,
    arguments: &LoginArguments,
    url: &str,
    greeting: &NodeGreeting,
    known: &BTreeMap<String, SavedContext>,
) -> Result<String, CliError> {
    let Some(top) = greeting.chain.last() else {
        return Err(CliError::new(
            ErrorKind::Unavailable,
            format!("{url} presents no certificate"),
        ));
    };
    if let Some(expected) = &arguments.ca_sha256 {
        if context.ca.is_some() {
            return Err(CliError::invalid("pass only one of --ca and --ca-sha256"));
        }
        let pinned = greeting.chain.iter().find(|shown| shown.sha256 == *expected);
        return pinned.map(|shown| shown.pem.clone()).ok_or_else(|| {
            let mut error = CliError::new(ErrorKind::Unauthenticated, format!("{url} presents a different CA"));
            error.failure.causes = vec![format!("expected {expected}"), format!("found    {}", top.sha256)];
            error.hint("the CA was rotated, or someone is intercepting the connection: ask for the current digest")
        });
    }
    if let Some(file) = context.ca_file() {
        let text = std::fs::read_to_string(file).map_err(|error| CliError::unreadable(file, &error))?;
        return certificates_only(&text).map_err(|error| {
            CliError::because(
                ErrorKind::Invalid,
                format!("{} is not a CA file", file.display()),
                &error,
            )
        });
    }
    let mut earlier = None;
    for (name, saved) in known {
        let is_same = Some(saved.digest) == greeting.cluster;
        if is_same && let Some(shown) = greeting.chain.iter().rfind(|shown| saved.trusts(&shown.sha256)) {
            return Ok(shown.pem.clone());
        }
        if is_same || saved.urls().iter().any(|known| known == url) {
            earlier = Some(name);
        }
    }
    let digest = greeting.cluster.unwrap_or_default();
    note(format!(
        "{url} is not verified. It shows:\n  cluster    {digest}\n  ca-sha256  {}",
        top.sha256
    ));
    if let Some(name) = earlier {
        note(format!(
            "warning: the context {name} has another CA for it: someone may be intercepting the connection"
        ));
    }
    let asked = confirm("this CA will be trusted for the cluster", arguments.yes).await;
    asked.map_err(|error| {
        error.hint("pass the --ca-sha256 that `revoada user add` prints, or --yes to trust this one")
    })?;
    Ok(top.pem.clone())
}

/// Returns the certificates of a PEM text, without a private key that it may contain too.
fn certificates_only(text: &str) -> Result<String, tls::TlsError> {
    let certificates = tls::certificates_in(text)?;
    Ok(certificates.iter().map(|der| pem(der)).collect())
}

/// A node whose CA is accepted.
struct LoginAttempt {
    url: String,
    digest: Digest,
    ca: String,
    is_cluster_ca: bool,
}

impl LoginAttempt {
    async fn with(&mut self, credential: &SavedCredential) -> Result<(Client, LoginInfo), CliError> {
        let credential = credential.load(self.digest)?;
        loop {
            let login = ClusterLogin {
                trust: ServerTrust::Pem(self.ca.clone()),
                is_cluster_ca: self.is_cluster_ca,
                credential: credential.clone(),
            };
            let endpoint = Endpoint::with_login(&self.url, Arc::new(login)).map_err(ClientError::Endpoint)?;
            let client = Client::new(endpoint, options())?;
            match client.login_info().await {
                // The CA file may be for the node's own certificate, which it shows for its host name.
                Err(ClientError::Connect { .. }) if self.is_cluster_ca => self.is_cluster_ca = false,
                answer => return Ok((client, answer?)),
            }
        }
    }

    /// Tries the user's SSH keys until one is accepted.
    async fn with_any_key(&mut self) -> Result<(SavedCredential, (Client, LoginInfo)), CliError> {
        let mut refusals = Vec::new();
        for source in SshKeySource::all() {
            let credential = source.saved();
            match self.with(&credential).await {
                Ok(accepted) => return Ok((credential, accepted)),
                Err(error) if error.kind() == ErrorKind::Unauthenticated => {
                    let place = source.file.as_ref().map(|file| file.display().to_string());
                    let place = place.unwrap_or_else(|| format!("{} in the agent", source.key.fingerprint()));
                    refusals.push(format!("{place}: {}", error.failure.message));
                }
                Err(error) => return Err(error),
            }
        }
        let mut error = match refusals.is_empty() {
            true => CliError::new(
                ErrorKind::Unauthenticated,
                "there is no SSH key in an ssh-agent or in ~/.ssh/id_*",
            )
            .hint("pass --key FILE or --token FILE; `ssh-keygen -t ed25519` creates a key"),
            false => CliError::new(
                ErrorKind::Unauthenticated,
                "none of your SSH keys is accepted by this cluster",
            )
            .hint("pass --key FILE for another key; `ssh-add FILE` unlocks one with a passphrase"),
        };
        error.failure.causes = refusals;
        Err(error)
    }
}

/// Returns a name for the context that replaces no login of another user, or to another cluster.
fn default_name(saved: &SavedContext, known: &BTreeMap<String, SavedContext>) -> String {
    let plain = |text: &str, otherwise: &str| {
        let kept = text.chars().filter(|c| is_name_character(*c));
        let kept: String = kept
            .skip_while(|c| !c.is_ascii_alphanumeric())
            .take(NAME_PART_MAX)
            .collect();
        if kept.is_empty() { otherwise.to_owned() } else { kept }
    };
    let (cluster, user) = (plain(&saved.cluster, "cluster"), plain(&saved.user, "user"));
    let is_free = |name: &String| {
        let taken = known.get(name);
        taken.is_none_or(|other| other.digest == saved.digest && other.user == saved.user)
    };
    let long = format!("{user}@{cluster}");
    let numbered = (2..known.len() + 3).map(|number| format!("{long}-{number}"));
    let free = [cluster, long.clone()].into_iter().chain(numbered).find(is_free);
    free.unwrap_or(long)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saved(cluster: &str, digest: u8, user: &str) -> SavedContext {
        SavedContext {
            cluster: cluster.to_owned(),
            digest: Digest::from_bytes([digest; 32]),
            user: user.to_owned(),
            url: String::new(),
            endpoints: Vec::new(),
            ca: String::new(),
            is_cluster_ca: true,
            credential: SavedCredential::Token { file: "/token".into() },
        }
    }

    #[test]
    fn the_default_name_is_plain_and_replaces_only_the_same_login() {
        let known = BTreeMap::from(["lab", "ada@lab"].map(|name| (name.to_owned(), saved("lab", 1, "ada"))));
        assert_eq!(default_name(&saved("lab", 1, "ada"), &known), "lab");
        assert_eq!(default_name(&saved("lab", 1, "../b\u{1b}\nob"), &known), "bob@lab");
        assert_eq!(default_name(&saved("lab", 2, "ada"), &known), "ada@lab-2");
        assert_eq!(default_name(&saved("../", 2, "ada"), &known), "cluster");
    }

    #[test]
    fn a_sha256_may_be_written_as_openssl_prints_it() {
        assert_eq!(sha256(&["AB"; 32].join(":")), Ok("ab".repeat(32)));
        assert!(sha256("abcd").is_err() && sha256(&"g".repeat(64)).is_err());
    }
}
