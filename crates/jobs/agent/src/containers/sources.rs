//! The place from which a node pulls an image: the cluster's registry, its mirror of another one, or that registry itself.
//!
//! The agent names the mirror in its pull, so the engine needs no configuration. Rejected: the engines' own settings for
//! mirrors. They belong to the machine's operator, and podman gives a mirror none of the credentials for its upstream.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, header};
use revoada_core::declaration::UpstreamRegistry;
use revoada_core::host_port::HostAndPort;
use revoada_core::image_name::{USUAL_REGISTRY_PORT, is_loopback_host};
use revoada_system::socket_table::{ListeningSocket, listening_sockets};
use tokio::net::TcpStream;

use super::images::ImageName;
use crate::settings::LoopbackRegistry;

/// The longest wait for the registry to show that it runs.
const PROBE_TIME: Duration = Duration::from_secs(5);
/// The longest answer to that request.
const PROBE_BYTES_MAX: usize = 64 << 10;
/// The part of its challenge that tells it from other servers.
const CHALLENGE_MARK: &str = "service=\"revoada\"";
/// The header in which it names its cluster.
const CLUSTER_HEADER: &str = "x-revoada-cluster";

/// The ways to an image.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct ImageSource {
    /// The name under which the engine keeps it.
    pub name: ImageName,
    /// Its name in the cluster's registry, if that has or mirrors it.
    pub in_cluster: Option<ImageName>,
    /// The registry of `name` is reached with TLS.
    pub has_tls: bool,
}

impl ImageSource {
    /// Finds the ways to the image that a job names. It blocks.
    pub fn of(image: ImageName, registry: Option<&LoopbackRegistry>) -> Self {
        let direct = |name| Self {
            name,
            in_cluster: None,
            has_tls: true,
        };
        let Some(registry) = registry else { return direct(image) };
        let renamed = |registry: String, path: &str| ImageName {
            given: image.given.clone(),
            registry,
            path: path.to_owned(),
        };
        let here = |path: &str| renamed(format!("localhost:{}", registry.port), path);
        let mirrored = |upstream: &UpstreamRegistry, path: &str| Self {
            name: renamed(upstream.name.clone(), path),
            in_cluster: Some(here(&format!("{}/{path}", upstream.prefix()))),
            has_tls: upstream.has_tls,
        };
        let upstreams = (registry.upstreams)();
        if let Some(upstream) = upstreams.iter().find(|upstream| upstream.name == image.registry) {
            return mirrored(upstream, &image.path);
        }
        if !LoopbackRegistry::is_name(&image.registry, Some(registry.port)) {
            return direct(image);
        }
        // The mirror's name for an image is that image, with the same rules.
        let of_mirror = image.path.split_once('/').and_then(|(prefix, path)| {
            let upstream = upstreams.iter().find(|upstream| upstream.prefix() == prefix)?;
            let name = ImageName::parse(&format!("{}/{path}", upstream.name)).ok()?;
            Some(mirrored(upstream, &name.path))
        });
        of_mirror.unwrap_or_else(|| Self {
            name: here(&image.path),
            in_cluster: Some(here(&image.path)),
            has_tls: false,
        })
    }

    /// Returns true for an image that was pushed to the cluster's registry.
    pub fn is_own(&self) -> bool {
        self.in_cluster.as_ref() == Some(&self.name)
    }
}

impl LoopbackRegistry {
    /// Returns true if the registry in an image's name is the cluster's, on a machine that serves it at `own_port`.
    pub fn is_name(registry: &str, own_port: Option<u16>) -> bool {
        HostAndPort::split(registry).is_some_and(|HostAndPort { host, port }| {
            is_loopback_host(host) && (Some(port) == own_port || port == USUAL_REGISTRY_PORT)
        })
    }

    /// Returns true if it answers. An engine would find out only after its own attempts, or never. Another server that has the
    /// port does not count: it would get the credentials for upstream, and choose the image. Any server can name the cluster, so
    /// the kernel has to confirm that its user is the node's own or root, who can read the node's key anyway.
    pub async fn answers(&self) -> bool {
        let asking = async {
            let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).await.ok()?;
            let request = Request::get("/v2/").header(header::HOST, format!("localhost:{}", self.port));
            let request = request.body(Body::empty()).ok()?;
            let answer = revoada_net::http_client::exchange(stream, request, PROBE_BYTES_MAX)
                .await
                .ok()?;
            let challenge = answer.headers().get(header::WWW_AUTHENTICATE)?.to_str().ok()?;
            let cluster = answer.headers().get(CLUSTER_HEADER)?.to_str().ok()?;
            if !challenge.contains(CHALLENGE_MARK) || cluster != self.cluster {
                return None;
            }
            let (port, user) = (self.port, rustix::process::geteuid().as_raw());
            let check = move || is_held_by(&listening_sockets(), port, user);
            tokio::task::spawn_blocking(check).await.ok()
        };
        let is_ours = tokio::time::timeout(PROBE_TIME, Box::pin(asking)).await;
        matches!(is_ours, Ok(Some(true)))
    }
}

/// Returns true if `localhost` has listeners at a port, and all belong to `user` or to root. Engines try `::1` too.
pub(super) fn is_held_by(listeners: &[ListeningSocket], port: u16, user: u32) -> bool {
    let localhost = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
    let is_at_localhost = |socket: &&ListeningSocket| {
        let address = socket.address.ip();
        socket.address.port() == port && (address.is_unspecified() || localhost.contains(&address))
    };
    let mut there = listeners.iter().filter(is_at_localhost).peekable();
    there.peek().is_some() && there.all(|socket| [user, 0].contains(&socket.user))
}
