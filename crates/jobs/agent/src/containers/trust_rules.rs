//! The rules that a machine has given podman about the images of a registry.
//!
//! podman chooses its rules by the name that it pulls, and the cluster's mirror has another name for each image. So a node
//! pulls directly whatever has a rule. Rejected: applying the rules here, which would mean verifying signatures.

use std::io;
use std::path::PathBuf;

use revoada_scheduler::StringMap;
use serde_json::Value;

use super::credentials::home;
use super::engine::EngineClient;
use super::images::ImageName;

/// The signature policies of the machine. One in the user's home comes before them, and the first that exists applies.
const SYSTEM_POLICIES: [&str; 2] = ["/etc/containers/policy.json", "/usr/share/containers/policy.json"];

/// Returns true if the engine has a rule for an image, or if its rules cannot be read.
pub(super) async fn apply_to(engine: &EngineClient, image: &ImageName) -> bool {
    if !engine.is_podman {
        return false;
    }
    let scopes = scopes_of(image);
    for file in policy_files(&engine.env) {
        match tokio::fs::read(file).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Ok(text) if accepts_anything(&serde_json::from_slice(&text).unwrap_or_default(), &scopes) => break,
            _ => return true,
        }
    }
    // podman has merged `registries.conf` with its drop-in files.
    let Ok(info) = engine.ask(&["info", "--format={{json .}}"]).await else {
        return true;
    };
    let info: Value = serde_json::from_str(&info).unwrap_or_default();
    is_blocked_or_moved(&info["registries"], &scopes)
}

fn policy_files(env: &StringMap) -> Vec<PathBuf> {
    let of_user = home(env).map(|home| home.join(".config/containers/policy.json"));
    of_user.into_iter().chain(SYSTEM_POLICIES.map(PathBuf::from)).collect()
}

/// Returns the scopes that cover an image, the most specific first (containers-policy.json(5), "docker:").
fn scopes_of(image: &ImageName) -> Vec<String> {
    let mut scopes = vec![image.complete()];
    let repository = image.path.split([':', '@']).next().unwrap_or_default();
    let repository = format!("{}/{repository}", image.registry);
    let parents = std::iter::successors(Some(&*repository), |scope| Some(scope.rsplit_once('/')?.0));
    scopes.extend(parents.map(str::to_owned));
    let host = image.registry.split(':').next().unwrap_or_default();
    scopes.extend(host.match_indices('.').map(|(at, _)| format!("*{}", &host[at..])));
    scopes
}

fn accepts_anything(policy: &Value, scopes: &[String]) -> bool {
    let rules = &policy["transports"]["docker"];
    let specific = scopes.iter().find_map(|scope| rules.get(scope));
    let requirements = specific.or(rules.get("")).unwrap_or(&policy["default"]).as_array();
    requirements.is_some_and(|all| !all.is_empty() && all.iter().all(|one| one["type"] == "insecureAcceptAnything"))
}

/// Returns true if the most specific entry blocks the image, or takes it from another registry.
fn is_blocked_or_moved(registries: &Value, scopes: &[String]) -> bool {
    // In this file, a host without a port also covers the host with any port.
    let hosts = scopes.iter().filter(|scope| !scope.contains('/'));
    let hosts = hosts.filter_map(|scope| Some(scope.split_once(':')?.0));
    let mut candidates = scopes.iter().map(String::as_str).chain(hosts);
    candidates.find_map(|scope| registries.get(scope)).is_some_and(|entry| {
        let location = entry["Location"].as_str().unwrap_or_default();
        entry["Blocked"] == true || (!location.is_empty() && entry["Prefix"] != location)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn scopes(name: &str) -> Vec<String> {
        scopes_of(&ImageName::parse(name).unwrap())
    }

    #[test]
    fn the_most_specific_scope_of_the_signature_policy_decides() {
        let (any, signed) = (
            json!([{"type": "insecureAcceptAnything"}]),
            json!([{"type": "sigstoreSigned"}]),
        );
        let rules = json!({
            "docker.io/team": signed, "docker.io/team/open": any, "docker.io/library/redis:latest": signed, "*.r.test": signed,
        });
        let mut policy = json!({"default": any, "transports": {"docker": rules}});
        for (name, is_free) in [
            ("team/app:1", false),
            ("team/open:1", true),
            ("teams/app:1", true),
            ("redis", false),
            ("redis:7", true),
            ("a.b.r.test:5000/app", false),
            ("r.test/app", true),
        ] {
            assert_eq!(accepts_anything(&policy, &scopes(name)), is_free, "{name}");
        }
        policy["transports"]["docker"][""] = signed;
        assert!(!accepts_anything(&policy, &scopes("r.test/app")));
        assert!(!accepts_anything(&Value::Null, &scopes("r.test/app")));
    }

    #[test]
    fn a_registry_that_is_blocked_or_moved_has_a_rule() {
        let registries = json!({
            "docker.io": {"Prefix": "docker.io", "Location": "docker.io", "Blocked": true},
            "docker.io/library": {"Prefix": "docker.io/library", "Location": "docker.io/library", "Blocked": false},
            "*.r.test": {"Prefix": "*.r.test", "Location": "", "Blocked": true},
            "old.test": {"Prefix": "old.test", "Location": "new.test", "Blocked": false},
        });
        for (name, has_rule) in [
            ("team/app", true),
            ("nginx", false),
            ("a.r.test/app", true),
            ("old.test/app", true),
            ("other.test/app", false),
        ] {
            assert_eq!(is_blocked_or_moved(&registries, &scopes(name)), has_rule, "{name}");
        }
    }
}
