//! Warns if the container runtime lacks a plugin of the Pod network. Its Node is Ready then, and starts no Pod.
//!
//! Only the runtime knows in which folders it looks. containerd reports them; with another runtime nothing is checked.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use revoada_system::search_path::is_program;
use revoada_system::task;
use serde_json::Value;
use tokio::time::sleep;

use super::cri::RuntimeClient;
use super::{KubernetesHost, machine};

/// Name of the warning.
const CNI_PLUGINS: &str = "cni-plugins";
const POLL: Duration = Duration::from_secs(5);

/// Checks the plugins for as long as the node runs.
pub(super) async fn keep(host: Arc<KubernetesHost>) {
    loop {
        match check(&host).await {
            Some(problem) => host.conditions.warn(CNI_PLUGINS, &problem),
            None => host.conditions.works(CNI_PLUGINS),
        }
        sleep(POLL).await;
    }
}

/// The kubelet's row in `status` reports a runtime that does not answer.
async fn check(host: &KubernetesHost) -> Option<String> {
    let socket = machine::runtime(&host.place).filter(|_| host.has_ready_kubelet())?;
    let info = RuntimeClient::connect(&socket).await.ok()?.info().await.ok()?;
    let loaded = serde_json::from_str(info.get("cniconfig")?).ok()?;
    task::blocking(move || problem(&loaded, is_program)).await
}

/// Compares the networks that containerd has loaded with the programs in its folders.
fn problem(loaded: &Value, exists: impl Fn(&Path) -> bool) -> Option<String> {
    let folders: Vec<&str> = loaded["PluginDirs"]
        .as_array()?
        .iter()
        .filter_map(Value::as_str)
        .collect();
    let networks = loaded["Networks"].as_array()?.iter();
    let plugins = networks.filter_map(|network| network["Config"]["Plugins"].as_array());
    let names = plugins
        .flatten()
        .flat_map(|plugin| [&plugin["Network"]["type"], &plugin["Network"]["ipam"]["type"]]);
    let is_missing = |name: &&str| !name.is_empty() && !folders.iter().any(|at| exists(&Path::new(at).join(name)));
    let missing: BTreeSet<&str> = names.filter_map(Value::as_str).filter(is_missing).collect();
    (!missing.is_empty()).then(|| {
        format!(
            "Pods cannot start, because containerd finds no CNI plugin {} in {}: install the plugins there, or name \
             their folder in containerd's configuration (Debian's is /usr/lib/cni)",
            Vec::from_iter(missing).join(", "),
            folders.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_plugin_is_missing_if_no_folder_of_the_runtime_has_it() {
        let plugins = json!([
            {"Network": {"type": "ptp", "ipam": {"type": "host-local"}}},
            {"Network": {"type": "portmap", "ipam": {}}},
        ]);
        let loaded = json!({"PluginDirs": ["/a", "/b"], "Networks": [{"Config": {"Plugins": plugins}}]});
        assert_eq!(problem(&loaded, |path| path.starts_with("/b")), None);
        let found = problem(&loaded, |path| path == Path::new("/a/portmap")).unwrap();
        assert!(found.contains("plugin host-local, ptp in /a, /b:"), "{found}");
        assert_eq!(problem(&json!({}), |_| false), None);
    }
}
