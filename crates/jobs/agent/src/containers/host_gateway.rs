//! The address behind the word `host-gateway` in `extra_hosts`: the machine, as a container reaches it.
//!
//! On a bridge that is the default gateway. Rootless podman with pasta copies the machine's routes, so there the default
//! gateway is the LAN's router. podman writes the right address into each hosts file, as `host.containers.internal`.

use std::sync::Arc;

use super::arguments::{EngineFlags, HOST_GATEWAY};
use super::engine::{CHANGE_TIME, EngineClient};
use super::{blocking, identity, invalid, own_program};
use crate::driver::TaskSetupError;
use crate::task::TaskContext;

/// podman's name for the machine.
const MACHINE_NAME: &str = "host.containers.internal";

/// Returns the machine's address from the description of a network: its default gateway, a space, and its hosts file.
pub(crate) fn address_in<'a>(engine: &EngineClient, description: &'a str) -> Result<&'a str, TaskSetupError> {
    let (gateway, hosts) = description.split_once(' ').unwrap_or((description, ""));
    let named = hosts.lines().find_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        words.next().filter(|_| words.any(|name| name == MACHINE_NAME))
    });
    match named {
        Some(address) => Ok(address),
        None if engine.is_podman && engine.is_rootless => Err(invalid(format!(
            "extra_hosts has {HOST_GATEWAY}, but podman knows no address at which containers reach this machine; update \
             podman to 5.3 or later, or set host_containers_internal_ip in its containers.conf"
        ))),
        None => Ok(gateway),
    }
}

/// Replaces the word in the flags of a task with a network of its own, because older versions of podman do not know it. The
/// address comes from a container that only prints the description of its network.
pub(super) async fn resolve(
    engine: &Arc<EngineClient>,
    task: &TaskContext,
    flags: &mut EngineFlags,
) -> Result<(), TaskSetupError> {
    let has_word = |flag: &String| flag.starts_with("--add-host=") && flag.ends_with(HOST_GATEWAY);
    if !flags.0.iter().any(has_word) {
        return Ok(());
    }
    let name = format!("hosts.{}", identity::container_name(&task.of, &task.spec.name));
    let mut own = identity::common_flags(&task.of, engine, &name);
    own.0.extend(["--replace", "--cap-drop=ALL"].map(str::to_owned));
    flags.values("network").for_each(|network| own.set("network", network));
    let (own_engine, of) = (Arc::clone(engine), Arc::clone(&task.of));
    let command = blocking(move || own_program::command(&own_engine, &of, &name, own, &["hosts"])).await?;
    let description = engine.call(&command, CHANGE_TIME).await;
    let description = description.map_err(|error| error.during("find the address of host-gateway"))?;
    let address = address_in(engine, &description)?;
    for flag in flags.0.iter_mut().filter(|flag| has_word(flag)) {
        flag.replace_range(flag.len() - HOST_GATEWAY.len().., address);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_gateway_counts_only_on_a_bridge_whose_engine_names_no_address() {
        let engine = |is_rootless| EngineClient {
            is_podman: true,
            is_rootless,
            ..EngineClient::default()
        };
        let unnamed = "192.168.1.1 127.0.0.1\tlocalhost\n# 192.0.2.1 host.containers.internal\n";
        let named = format!("{unnamed}169.254.1.2\thost.docker.internal host.containers.internal\n");
        assert_eq!(address_in(&engine(true), &named).unwrap(), "169.254.1.2");
        assert_eq!(address_in(&engine(false), unnamed).unwrap(), "192.168.1.1");
        assert!(address_in(&engine(true), unnamed).is_err());
    }
}
