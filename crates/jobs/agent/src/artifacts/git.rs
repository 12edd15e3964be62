//! Repositories, by the `git` command.
//!
//! Git works in a folder that no task reaches, without the machine's configuration, hooks or credentials. It speaks only HTTP
//! and HTTPS, to addresses that the node has checked or through its proxy, and so follows no redirects.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use revoada_net::web_client::{WebClient, WebRoute};
use revoada_scheduler::StringMap;

use super::ArtifactError;
use super::limits::{DOWNLOAD_BYTES_MAX, ENTRIES_MAX, MEASURE_EVERY, SILENCE_MAX};
use super::source::ArtifactSource;
use crate::driver::CommandLine;
use crate::subprocess::{self, ProgramExit};

/// Checks out a repository in `folder`, which is empty.
pub(super) async fn check_out(
    client: &WebClient,
    source: &ArtifactSource,
    headers: &StringMap,
    allows_loopback: bool,
    folder: &Path,
) -> Result<(), ArtifactError> {
    if source.option("sshkey").is_some() {
        return Err(ArtifactError::refused(
            "git over SSH is not supported; use https with a token",
        ));
    }
    if source.option("checksum").is_some() {
        return Err(ArtifactError::refused(
            "a repository has no checksum; set the option ref to a commit",
        ));
    }
    let reference = source.option("ref");
    if let Some(name) = reference.filter(|name| name.starts_with('-')) {
        return Err(ArtifactError::refused(format!("invalid ref {name:?}")));
    }
    let url = &source.address.url;
    let env = environment(source, headers, client.route(url, allows_loopback).await?)?;
    let git = |arguments: &[&str]| CommandLine {
        program: "git".into(),
        arguments: arguments.iter().map(|word| (*word).to_owned()).collect(),
        env: env.clone(),
        folder: Some(folder.to_owned()),
    };
    let mut clone = git(&["clone", "--quiet", "--template=", "--no-recurse-submodules"]);
    let depth = source.option("depth").filter(|depth| *depth != "0");
    if let Some(depth) = depth {
        clone.arguments.push(format!("--depth={depth}"));
        clone.arguments.extend(reference.map(|name| format!("--branch={name}")));
    }
    clone
        .arguments
        .extend(["--".into(), url.origin() + &url.target, ".".into()]);
    run(&clone, folder).await?;
    match reference.filter(|_| depth.is_none()) {
        Some(name) => run(&git(&["checkout", "--quiet", name, "--"]), folder).await,
        None => Ok(()),
    }
}

/// Returns git's whole environment. Its settings are there, since every user of the machine can read its arguments.
fn environment(source: &ArtifactSource, headers: &StringMap, route: WebRoute) -> Result<StringMap, ArtifactError> {
    let address = &source.address;
    let mut settings = vec![
        ("core.hooksPath", "/dev/null".to_owned()),
        ("http.followRedirects", "false".to_owned()),
        ("http.lowSpeedLimit", "1".to_owned()),
        ("http.lowSpeedTime", SILENCE_MAX.as_secs().to_string()),
    ];
    match (route, address.url.host_and_port()) {
        (WebRoute::Proxy(proxy), _) => settings.push(("http.proxy", proxy.url_with_login)),
        // An IPv6 address needs no lookup.
        (WebRoute::Direct(_), (host, _)) if host.contains(':') => {}
        (WebRoute::Direct(checked), (host, port)) => {
            let written = |found: &SocketAddr| match found.ip() {
                IpAddr::V4(ip) => ip.to_string(),
                IpAddr::V6(ip) => format!("[{ip}]"),
            };
            let checked = checked.iter().map(written).collect::<Vec<_>>().join(",");
            settings.push(("http.curloptResolve", format!("{host}:{port}:{checked}")));
        }
    }
    let login = address
        .authorization
        .iter()
        .map(|value| format!("Authorization: {value}"));
    for header in login.chain(headers.iter().map(|(name, value)| format!("{name}: {value}"))) {
        if header.contains(char::is_control) {
            return Err(ArtifactError::refused("a header has a control character"));
        }
        settings.push(("http.extraHeader", header));
    }
    let fixed = [
        ("GIT_ALLOW_PROTOCOL", "http:https"),
        ("GIT_CONFIG_GLOBAL", "/dev/null"),
        ("GIT_CONFIG_NOSYSTEM", "1"),
        ("GIT_ATTR_NOSYSTEM", "1"),
        ("GIT_TERMINAL_PROMPT", "0"),
        // Without it, curl finds the `.netrc` of the node's user.
        ("HOME", "/dev/null"),
    ];
    let mut env: StringMap = fixed
        .iter()
        .map(|(name, value)| ((*name).into(), (*value).into()))
        .collect();
    env.extend(std::env::var("PATH").map(|path| ("PATH".into(), path)));
    env.insert("GIT_CONFIG_COUNT".into(), settings.len().to_string());
    for (position, (key, value)) in settings.into_iter().enumerate() {
        env.insert(format!("GIT_CONFIG_KEY_{position}"), key.into());
        env.insert(format!("GIT_CONFIG_VALUE_{position}"), value);
    }
    Ok(env)
}

async fn run(command: &CommandLine, folder: &Path) -> Result<(), ArtifactError> {
    let oversized = async {
        loop {
            tokio::time::sleep(MEASURE_EVERY).await;
            let folder = folder.to_owned();
            if tokio::task::spawn_blocking(|| is_oversized(folder))
                .await
                .unwrap_or(false)
            {
                let gib = DOWNLOAD_BYTES_MAX >> 30;
                return ArtifactError::refused(format!("it has more than {gib} GiB or {ENTRIES_MAX} files"));
            }
        }
    };
    let ended = tokio::select! {
        ended = subprocess::output(command) => ended,
        error = oversized => return Err(error),
    };
    match ended.map_err(|error| ArtifactError::failed(format!("git must be installed on the node: {error}")))? {
        ProgramExit { code: 0, .. } => Ok(()),
        ProgramExit { code, output } if output.trim().is_empty() => {
            Err(ArtifactError::failed(format!("git exited with {code}")))
        }
        ProgramExit { code, output } => Err(ArtifactError::failed(format!(
            "git exited with {code}: {}",
            output.trim()
        ))),
    }
}

fn is_oversized(folder: PathBuf) -> bool {
    let (mut folders, mut bytes, mut entries) = (vec![folder], 0, 0);
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            (bytes, entries) = (bytes + metadata.len(), entries + 1);
            if bytes > DOWNLOAD_BYTES_MAX || entries > ENTRIES_MAX {
                return true;
            }
            folders.extend(metadata.is_dir().then(|| entry.path()));
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use revoada_net::proxy_settings::ProxySettings;
    use revoada_net::tls::ServerTrust;

    use super::*;

    #[tokio::test]
    async fn git_gets_the_proxy_or_the_checked_address() {
        let proxy = "http://u:p@127.0.0.1:3128";
        let proxies = ProxySettings::from_variables(|name| (name == "HTTPS_PROXY").then(|| proxy.to_owned()));
        let client = WebClient::new(proxies, ServerTrust::System);
        // Nothing is looked up or connected to.
        for (host, expected) in [
            ("192.0.2.1", ["http.proxy", proxy]),
            ("127.0.0.1", ["http.curloptResolve", "127.0.0.1:443:127.0.0.1"]),
        ] {
            let source = ArtifactSource::parse(&format!("git::https://{host}/a"), &StringMap::new()).unwrap();
            let route = client.route(&source.address.url, true).await.unwrap();
            let env = environment(&source, &StringMap::new(), route).unwrap();
            let last = ["KEY", "VALUE"].map(|part| env[&format!("GIT_CONFIG_{part}_4")].as_str());
            assert_eq!((last, env["GIT_CONFIG_COUNT"].as_str()), (expected, "5"));
        }
    }
}
