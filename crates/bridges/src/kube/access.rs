//! Address and credentials of an API server, from files that may change at any time.
//!
//! A token file is checked before each call, and read again if it has changed. All other credentials (a kubeconfig, the
//! output of its plugin, a certificate that expires) are read again when the server refuses the old ones. Rejected:
//! reading files once a minute, as the library does; for up to a minute after each change the node would use old
//! credentials. Error texts never include the contents of a file.

use std::env;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use kube::client::{AuthError, Body, Client, ConfigExt as _};
use kube::config::{AuthInfo, Config, Kubeconfig, KubeconfigError};
use parking_lot::Mutex;
use revoada_core::error::ErrorChain;
use revoada_net::tls::{
    TlsError, certificates, client_certificate, server_verifier, server_verifier_of, server_verifier_of_system,
};
use revoada_system::file_stamp::FileStamp;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use secrecy::ExposeSecret;
use tower::util::MapRequestLayer;
use tower::{BoxError, ServiceBuilder};

use super::backend::{KubeConfig, OpenKubeError};
use crate::limits::{
    HTTP_CONNECTIONS_MAX, KUBE_CONNECT_MAX, KUBE_KEEPALIVE_AFTER, KUBE_KEEPALIVE_EVERY, KUBE_KEEPALIVES_MAX,
};

/// Address and credentials, as the files have them.
#[derive(Clone)]
pub(super) struct KubeAccess {
    made: Config,
    token: Option<Arc<TokenFile>>,
    /// URL of the server.
    pub(super) url: String,
    /// Namespace of resources that name none.
    pub(super) namespace: String,
}

/// Reads the files. Blocks on the disk.
pub(super) fn access(config: &KubeConfig) -> Result<KubeAccess, OpenKubeError> {
    // A program that links this library may have installed a provider already, which is as good.
    drop(revoada_net::tls::provider().install_default());
    let mut made = located(config)?;
    if let Some(ca) = &config.ca {
        // The library reads the file again; without this setting it would require the machine's CAs as well.
        made.root_cert = Some(certificates(ca)?.iter().map(|one| one.to_vec()).collect());
        made.root_cert_file = Some(ca.clone());
    }
    let token = match &config.bearer_token_file {
        Some(file) => {
            made.auth_info = AuthInfo::default();
            Some(Arc::new(TokenFile::read(file)?))
        }
        // The library would send the line break at the end of the file.
        None if made.auth_info.token.is_none() => {
            let file = made.auth_info.token_file.take();
            file.map(|file| TokenFile::read(file.as_ref()).map(Arc::new))
                .transpose()?
        }
        None => None,
    };
    Ok(KubeAccess {
        url: made.cluster_url.to_string().trim_end_matches('/').to_owned(),
        namespace: config
            .namespace
            .clone()
            .unwrap_or_else(|| made.default_namespace.clone()),
        made,
        token,
    })
}

impl KubeAccess {
    /// Creates a client. Blocks: it runs the plugin that a kubeconfig names, which may take long.
    pub(super) fn client(&self) -> Result<Client, kube::Error> {
        client(&self.made, self.token.clone())
    }
}

/// Returns the error for a backend that cannot create a client.
pub(super) fn refused(error: &kube::Error) -> OpenKubeError {
    OpenKubeError::Credentials(unspoken(error))
}

/// Returns true if the plugin has failed, which may succeed a moment later.
pub(super) fn is_plugins(error: &kube::Error) -> bool {
    matches!(
        error,
        kube::Error::Auth(AuthError::AuthExecRun { .. } | AuthError::AuthExecStart(_))
    )
}

/// Creates a client without two features of the library's own: repeated writes, and an error in the log for each call
/// that cannot connect.
fn client(made: &Config, token: Option<Arc<TokenFile>>) -> Result<Client, kube::Error> {
    let mut connector = HttpConnector::new();
    connector.enforce_http(false);
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(KUBE_CONNECT_MAX));
    // A watch is silent for long; TCP keepalives detect that the other end is gone.
    connector.set_keepalive(Some(KUBE_KEEPALIVE_AFTER));
    connector.set_keepalive_interval(Some(KUBE_KEEPALIVE_EVERY));
    connector.set_keepalive_retries(Some(KUBE_KEEPALIVES_MAX));
    let connector = secured(made, connector)?;
    let connections: legacy::Client<_, Body> = legacy::Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_max_idle_per_host(HTTP_CONNECTIONS_MAX)
        .build(connector);
    let shown = token.map(|token| {
        MapRequestLayer::new(move |mut request: hyper::Request<Body>| {
            request.headers_mut().insert(AUTHORIZATION, token.header());
            request
        })
    });
    let service = ServiceBuilder::new()
        .layer(made.base_uri_layer())
        .option_layer(made.auth_layer()?)
        .layer(made.extra_headers_layer()?)
        .option_layer(shown)
        .map_err(BoxError::from)
        .service(connections);
    Ok(Client::new(service, made.default_namespace.clone()))
}

/// Adds TLS to a connector, as the library does, but with the certificates that all other connections accept.
fn secured(made: &Config, connector: HttpConnector) -> Result<HttpsConnector<HttpConnector>, kube::Error> {
    let failed = |error: TlsError| kube::Error::Service(error.into());
    let mut others = made.clone();
    let shown = identity(&mut others.auth_info).map_err(failed)?;
    let mut tls = others.rustls_client_config()?;
    if let Some(shown) = shown {
        tls.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(shown));
    }
    if !made.accept_invalid_certs {
        let verifier = match (&made.root_cert_file, &made.root_cert) {
            (Some(file), _) => server_verifier_of(file.clone()),
            (None, Some(roots)) => server_verifier(roots.iter().cloned().map(CertificateDer::from).collect()),
            (None, None) => server_verifier_of_system(),
        };
        tls.dangerous().set_certificate_verifier(verifier.map_err(failed)?);
    }
    let mut builder = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http();
    if let Some(name) = &made.tls_server_name {
        let name = ServerName::try_from(name.clone()).map_err(|error| kube::Error::Service(error.into()))?;
        builder = builder.with_server_name_resolver(FixedServerNameResolver::new(name));
    }
    Ok(builder.enable_http1().wrap_connector(connector))
}

/// Takes the client certificate and its key out of a user's credentials. That of a plugin stays there.
fn identity(user: &mut AuthInfo) -> Result<Option<CertifiedKey>, TlsError> {
    if user.exec.is_some() {
        return Ok(None);
    }
    let key = user.client_key_data.as_ref().map(ExposeSecret::expose_secret);
    let cert = pem(
        user.client_certificate_data.as_deref(),
        user.client_certificate.as_deref(),
    );
    let key = pem(key, user.client_key.as_deref());
    let (Some(cert), Some(key)) = (cert, key) else {
        return Ok(None);
    };
    let shown = client_certificate(&cert, &key)?;
    (user.client_certificate_data, user.client_certificate) = (None, None);
    (user.client_key_data, user.client_key) = (None, None);
    Ok(Some(shown))
}

/// Returns the PEM text that a kubeconfig has in base64 or names a file for; none if it cannot be read, which the library
/// reports.
fn pem(data: Option<&str>, file: Option<&str>) -> Option<String> {
    let Some(data) = data else {
        return fs::read_to_string(file?).ok();
    };
    String::from_utf8(BASE64_STANDARD.decode(data).ok()?).ok()
}

/// Returns the server's address, from the endpoint, the kubeconfig, or the defaults of this machine. An endpoint
/// replaces only the server of the kubeconfig, like `kubectl --server`.
fn located(config: &KubeConfig) -> Result<Config, OpenKubeError> {
    let endpoint = config.endpoint.as_deref().map(address).transpose()?;
    let kubeconfig = match &config.kubeconfig {
        Some(file) => Some(Kubeconfig::read_from(file).map_err(|error| OpenKubeError::Kubeconfig(unread(&error)))?),
        // A token identifies the caller, so no kubeconfig is needed.
        None if endpoint.is_some() && config.context.is_none() && config.bearer_token_file.is_some() => None,
        None => usual()?.filter(|usual| endpoint.is_none() || config.context.is_some() || has_context(usual)),
    };
    let Some(mut kubeconfig) = kubeconfig else {
        return match endpoint {
            _ if config.context.is_some() => Err(OpenKubeError::Kubeconfig(
                "a context is set, but there is no kubeconfig".to_owned(),
            )),
            Some(endpoint) => Ok(Config::new(endpoint)),
            // A process in a pod has the files of its service account instead.
            None => Config::incluster().map_err(|_| OpenKubeError::Nowhere),
        };
    };
    if config.context.is_some() {
        kubeconfig.current_context.clone_from(&config.context);
    }
    let proxy = named_proxy(&kubeconfig);
    let mut made = Config::try_from(kubeconfig).map_err(|error| OpenKubeError::Kubeconfig(unread(&error)))?;
    if let Some(proxy) = proxy {
        return Err(OpenKubeError::Kubeconfig(format!(
            "it uses the proxy {}, and proxies are not supported",
            without_credentials(&proxy)
        )));
    }
    address(&made.cluster_url.to_string())?;
    // A proxy from the environment is for external addresses, and API servers are internal.
    made.proxy_url = None;
    if let Some(endpoint) = endpoint {
        made.cluster_url = endpoint;
    }
    Ok(made)
}

/// Reads the kubeconfig that `kubectl` would use, from `KUBECONFIG` or `~/.kube/config`; none if there is no such file.
fn usual() -> Result<Option<Kubeconfig>, OpenKubeError> {
    let read = match env::var_os("KUBECONFIG").filter(|files| !files.is_empty()) {
        Some(files) => merge(env::split_paths(&files)),
        None => unless_missing(Kubeconfig::read()),
    };
    read.map_err(|error| OpenKubeError::Kubeconfig(unread(&error)))
}

/// Merges files as `kubectl` does, which skips missing ones and an empty `current-context`. The library does neither.
fn merge(files: impl IntoIterator<Item = PathBuf>) -> Result<Option<Kubeconfig>, KubeconfigError> {
    let mut merged: Option<Kubeconfig> = None;
    for file in files {
        if let Some(mut next) = unless_missing(Kubeconfig::read_from(file))? {
            next.current_context.take_if(|context| context.is_empty());
            merged = Some(merged.unwrap_or_default().merge(next)?);
        }
    }
    Ok(merged)
}

fn unless_missing(read: Result<Kubeconfig, KubeconfigError>) -> Result<Option<Kubeconfig>, KubeconfigError> {
    match read {
        Err(KubeconfigError::FindPath) => Ok(None),
        Err(KubeconfigError::ReadConfig(error, _)) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

/// Returns true if the kubeconfig has a current context.
fn has_context(kubeconfig: &Kubeconfig) -> bool {
    kubeconfig
        .current_context
        .as_ref()
        .is_some_and(|context| !context.is_empty())
}

/// Returns a URL without its credentials, for messages.
fn without_credentials(url: &str) -> &str {
    url.rsplit('@').next().unwrap_or_default()
}

fn address(endpoint: &str) -> Result<hyper::Uri, OpenKubeError> {
    let unusable = |why| OpenKubeError::Endpoint {
        endpoint: without_credentials(endpoint).to_owned(),
        why,
    };
    let uri: hyper::Uri = endpoint.parse().map_err(|_| unusable("it is not a URL"))?;
    match (uri.scheme_str(), uri.authority()) {
        (_, Some(authority)) if authority.as_str().contains('@') => {
            Err(unusable("it contains credentials: put them in a file"))
        }
        (Some("https" | "http"), Some(_)) => Ok(uri),
        _ => Err(unusable("it must begin with https:// and a host")),
    }
}

/// Returns the proxy of the current context's cluster.
fn named_proxy(kubeconfig: &Kubeconfig) -> Option<String> {
    let context = kubeconfig.current_context.as_ref()?;
    let context = kubeconfig.contexts.iter().find(|named| named.name == *context)?;
    let cluster = &context.context.as_ref()?.cluster;
    let cluster = kubeconfig.clusters.iter().find(|named| named.name == *cluster)?;
    cluster
        .cluster
        .as_ref()?
        .proxy_url
        .clone()
        .filter(|proxy| !proxy.is_empty())
}

/// Describes an error in a kubeconfig without its contents: the library's own message quotes the lines around it.
fn unread(error: &KubeconfigError) -> String {
    match error {
        KubeconfigError::Parse(_) => "it is not a valid kubeconfig".to_owned(),
        KubeconfigError::ParseCertificates(_) => "its CA is not a valid certificate".to_owned(),
        error => ErrorChain(error).to_string(),
    }
}

/// Describes the failure to create a client or to get a response, without output of a plugin and contents of files.
pub(super) fn unspoken(error: &kube::Error) -> String {
    match error {
        kube::Error::Auth(error) => unspoken_credentials(error),
        kube::Error::InferKubeconfig(error) => unread(error),
        error => ErrorChain(error).to_string(),
    }
}

/// Describes a failure to get credentials, without output of a plugin and contents of files.
pub(super) fn unspoken_credentials(error: &AuthError) -> String {
    match error {
        AuthError::AuthExecRun { cmd, out } => format!("the plugin {cmd} failed with {}", out.status),
        AuthError::AuthExecStart(error) => format!("the plugin cannot be started: {error}"),
        AuthError::ReadTokenFile(error, path) => format!("{} cannot be read: {error}", path.display()),
        AuthError::MissingCommand => "the kubeconfig specifies no command for its plugin".to_owned(),
        AuthError::ExecPluginFailed => "the plugin returned no status".to_owned(),
        _ => "the credentials of the kubeconfig or its plugin are not valid".to_owned(),
    }
}

/// A bearer token in a file of its own.
struct TokenFile {
    path: PathBuf,
    read: Mutex<(FileStamp, HeaderValue)>,
}

impl TokenFile {
    fn read(path: &Path) -> Result<Self, OpenKubeError> {
        let read = Self::open(path).map_err(|source| OpenKubeError::File {
            path: path.to_owned(),
            source,
        })?;
        Ok(Self {
            path: path.to_owned(),
            read: Mutex::new(read),
        })
    }

    fn open(path: &Path) -> io::Result<(FileStamp, HeaderValue)> {
        let stamp = FileStamp::of(path)?;
        let token = fs::read_to_string(path)?;
        let invalid = |why| io::Error::new(io::ErrorKind::InvalidData, why);
        let token = token.trim();
        if token.is_empty() {
            return Err(invalid("it contains no token"));
        }
        let header = HeaderValue::try_from(format!("Bearer {token}"));
        let mut header = header.map_err(|_| invalid("it is not a valid token"))?;
        header.set_sensitive(true);
        Ok((stamp, header))
    }

    /// Returns the header with the present token. If the file is not readable, the last token is used again.
    fn header(&self) -> HeaderValue {
        let mut read = self.read.lock();
        if FileStamp::of(&self.path).is_ok_and(|stamp| stamp != read.0)
            && let Ok(new) = Self::open(&self.path)
        {
            *read = new;
        }
        read.1.clone()
    }
}

#[cfg(test)]
mod tests {
    use revoada_net::tls::{CertificateFiles, ServerTls, TlsRules};

    use super::*;

    #[test]
    fn a_token_is_read_again_when_its_file_is_another_one() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("token");
        assert!(TokenFile::read(&path).is_err());
        fs::write(&path, " \n").unwrap();
        assert!(TokenFile::read(&path).is_err());
        fs::write(&path, "first\n").unwrap();
        let token = TokenFile::read(&path).unwrap();
        assert_eq!(token.header(), "Bearer first");
        assert!(token.header().is_sensitive());
        // The kubelet renews tokens in this way: a new file is renamed over the old one.
        let next = folder.path().join("next");
        fs::write(&next, "other").unwrap();
        fs::rename(&next, &path).unwrap();
        assert_eq!(token.header(), "Bearer other");
        fs::remove_file(&path).unwrap();
        assert_eq!(token.header(), "Bearer other");
    }

    #[test]
    fn kubeconfigs_are_read_as_kubectl_reads_them() {
        let folder = tempfile::tempdir().unwrap();
        let [missing, first, second, token] =
            ["missing", "first", "second", "token"].map(|name| folder.path().join(name));
        fs::write(&token, "secret\n").unwrap();
        fs::write(&first, "current-context: ''\n").unwrap();
        let text = "current-context: a\nclusters: [{name: a, cluster: {server: 'https://127.0.0.1:1'}}]\n\
                    contexts: [{name: a, context: {cluster: a, user: a}}]\nusers: [{name: a, user: {tokenFile: token}}]\n";
        fs::write(&second, text).unwrap();
        assert!(merge([missing.clone()]).unwrap().is_none());
        let merged = merge([missing, PathBuf::new(), first, second.clone()])
            .unwrap()
            .unwrap();
        assert_eq!(merged.current_context.as_deref(), Some("a"));
        let config = KubeConfig {
            kubeconfig: Some(second),
            ..KubeConfig::default()
        };
        assert_eq!(access(&config).unwrap().token.unwrap().header(), "Bearer secret");
    }

    #[tokio::test]
    async fn a_server_and_a_user_may_show_a_ca_that_is_trusted() {
        let folder = tempfile::tempdir().unwrap();
        let [cert, key, kubeconfig] = ["cert", "key", "kubeconfig"].map(|name| folder.path().join(name));
        let mut parameters = rcgen::CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let pair = rcgen::KeyPair::generate().unwrap();
        fs::write(&cert, parameters.self_signed(&pair).unwrap().pem()).unwrap();
        fs::write(&key, pair.serialize_pem()).unwrap();
        let shown = CertificateFiles { cert, key };
        let server = ServerTls {
            client_ca: Some(shown.cert.clone()),
            shown: shown.clone(),
            revoked: None,
            rules: TlsRules::default(),
        };
        let server = server.config(&[]).unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let shaken = tokio::task::spawn_blocking(move || {
            let (mut stream, _) = listener.accept()?;
            let mut connection = rustls::ServerConnection::new(server).unwrap();
            while connection.is_handshaking() {
                connection.complete_io(&mut stream)?;
            }
            io::Result::Ok(connection.peer_certificates().is_some())
        });
        let text = format!(
            "current-context: a\n\
             clusters: [{{name: a, cluster: {{server: 'https://127.0.0.1:{port}', certificate-authority: {cert}}}}}]\n\
             users: [{{name: a, user: {{client-certificate: {cert}, client-key: {key}}}}}]\n\
             contexts: [{{name: a, context: {{cluster: a, user: a}}}}]\n",
            cert = shown.cert.display(),
            key = shown.key.display(),
        );
        fs::write(&kubeconfig, text).unwrap();
        let config = KubeConfig {
            kubeconfig: Some(kubeconfig),
            ..KubeConfig::default()
        };
        let client = access(&config).unwrap().client().unwrap();
        // The server hangs up after the handshake.
        client.apiserver_version().await.unwrap_err();
        assert!(shaken.await.unwrap().unwrap());
    }

    #[tokio::test]
    async fn what_can_never_work_is_refused_without_repeating_a_secret() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = folder.path().join(name);
            fs::write(&path, text).unwrap();
            Some(path)
        };
        let at = |endpoint: &str| KubeConfig {
            endpoint: Some(endpoint.to_owned()),
            ..KubeConfig::default()
        };
        let of = |kubeconfig: Option<PathBuf>| KubeConfig {
            kubeconfig,
            ..KubeConfig::default()
        };
        let plugin = "apiVersion: v1\nkind: Config\ncurrent-context: a\n\
            clusters: [{name: a, cluster: {server: 'https://127.0.0.1:1'}}]\n\
            users: [{name: a, user: {exec: {apiVersion: client.authentication.k8s.io/v1, command: sh, args: [-c, 'echo hunter2; exit 3'], interactiveMode: Never}}}]\n\
            contexts: [{name: a, context: {cluster: a, user: a}}]\n";
        let proxy = "current-context: a\nclusters: [{name: a, cluster: {server: 'https://127.0.0.1:1', proxy-url: 'http://me:hunter2@proxy:3128'}}]\n\
            contexts: [{name: a, context: {cluster: a, user: a}}]\n";
        let credentials = proxy
            .replace("proxy-url", "x")
            .replace("https://127.0.0.1:1", "https://me:hunter2@127.0.0.1:1");
        for (config, refusal) in [
            (at("127.0.0.1:6443"), "begin with https://"),
            (at("https://admin:hunter2@a:1"), "it contains credentials"),
            (
                KubeConfig {
                    ca: file("ca", "hunter2"),
                    ..at("https://a:1")
                },
                "it contains no certificate",
            ),
            (
                KubeConfig {
                    bearer_token_file: file("token", "hunter2\nb"),
                    ..at("https://a:1")
                },
                "not a valid token",
            ),
            (of(Some(folder.path().join("missing"))), "missing"),
            (
                of(file("bad", "users: [{name: a, user: {token: hunter2}}\n")),
                "not a valid kubeconfig",
            ),
            (
                KubeConfig {
                    context: Some("b".to_owned()),
                    ..of(file("other", proxy))
                },
                "context: b",
            ),
            (
                of(file("proxy", proxy)),
                "the proxy proxy:3128, and proxies are not supported",
            ),
            (of(file("credentials", &credentials)), "it contains credentials"),
            (of(file("plugin", plugin)), "the plugin sh failed with exit status: 3"),
        ] {
            let client = access(&config).and_then(|access| access.client().map_err(|error| refused(&error)));
            let error = client.map(drop).unwrap_err();
            let text = format!("{} {error:?}", ErrorChain(&error));
            assert!(text.contains(refusal), "{text}");
            assert!(!text.contains("hunter2"), "{text}");
        }
    }
}
