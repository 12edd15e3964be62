//! Recognizes a file that is written for `docker stack deploy`, whose services restart by default.

use super::fields::{ComposeField, ComposeSection};

/// The keys of `deploy` that Docker Compose ignores. It honours `replicas`, `resources` and `restart_policy`.
const SWARM_KEYS: [&str; 6] = [
    "mode",
    "placement",
    "update_config",
    "rollback_config",
    "endpoint_mode",
    "labels",
];

/// Those of them that revoada's manual recommends for any file.
const ADVISED_KEYS: [&str; 3] = ["placement", "update_config", "rollback_config"];

/// Returns true if a file has a key that only Swarm knows. It warns of what follows from that.
pub fn is_stack(file: &ComposeField<'_>, services: &[(&str, ComposeSection<'_>)], has_ingress: bool) -> bool {
    let networks = file.child("networks").entries().into_iter();
    let drivers = networks.map(|(_, network)| network.child("driver"));
    let deploys = services.iter().map(|(_, service)| service.field.child("deploy"));
    // Swarm ignores `restart`. Whoever writes that has added a constraint to a file for Compose, whose one-off services must
    // not begin to loop.
    let restarts = |(_, service): &(_, ComposeSection<'_>)| {
        service.field.value["restart"]
            .as_str()
            .is_some_and(|policy| policy != "no")
    };
    let is_for_compose = services.iter().any(restarts);
    let signs = SWARM_KEYS
        .into_iter()
        .filter(|key| !(is_for_compose && ADVISED_KEYS.contains(key)));
    let signs: Vec<&str> = signs.collect();
    let keys = deploys.flat_map(|deploy| Vec::from_iter(signs.iter().map(|key| deploy.child(key))));
    let overlays = drivers.filter(|driver| driver.value == "overlay");
    let Some(sign) = keys.filter(ComposeField::is_set).chain(overlays).next() else {
        return false;
    };
    let mut lacks_policy = false;
    for (_, ComposeSection { field, .. }) in services {
        lacks_policy |= field.value["restart"].is_null() && field.value["deploy"]["restart_policy"].is_null();
        for port in field.child("ports").items() {
            if port.value["mode"] == "ingress" && !has_ingress {
                (port.child("mode")).warn("the port is published only on the nodes that run the service");
            }
        }
    }
    if lacks_policy {
        sign.warn(
            "this is a key of Swarm, so services without a restart policy restart after every exit, as they do there; \
             `restart: \"no\"` turns that off",
        );
    }
    true
}
