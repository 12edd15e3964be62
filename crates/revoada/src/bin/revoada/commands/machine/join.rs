//! `join`: adds this machine to a running cluster.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};

use clap::Args;
use revoada::node::JOINED_AT;
use revoada::node::config::{NodeConfig, SeedNodes};
use revoada::node::joining::{
    JoinClusterError, JoinProgress, JoinToken, JoinedNode, JoiningMachine, UntrustedMembership, join_cluster_as,
};
use revoada_attest::NodeKey;
use revoada_core::NodeId;
use revoada_core::cluster_file::ClusterFile;
use revoada_core::error::ErrorKind;
use revoada_core::host_port::without_brackets;
use revoada_mesh::identity::{self, load_or_create};
use revoada_net::random::random_bytes;
use revoada_system::durable_file::FileReaders;
use serde_json::json;

use super::doctor::own_machine::warn_of_failures;
use super::init::{MachineArguments, NODE_PORT, move_listener, note_reboots};
use crate::commands::cluster::kubernetes::setup;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::local::machine::removed::RemovedNodeConfig;
use crate::local::machine::start::{NodeSighting, SLOW_WAIT, USUAL_WAIT};
use crate::local::machine::token_input::{OpenedTokenInput, TokenInput};
use crate::local::machine::{MachineFolders, NodeRemains, remove};
use crate::local::ports;
use crate::output::note;

/// Adds this machine to a running cluster
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada join                          asks for the token
  revoada join < token                  reads it from a file
  revoada join --node-name attic        instead of the next free node-N
  revoada join --to 10.0.0.1            without a token

`revoada join-token create`, on a node of the cluster, prints a token. Without
one, the command prints the key of this machine and waits until an operator
runs `revoada admit KEY` on a node.

If the command is interrupted, run it again: the machine joins only once. A
machine whose data is lost joins again in the same way: as the same node if it
still has its node.key, otherwise with a `join-token create --replace NAME`
token.

If all nodes get new addresses while they are off, run this on one of them, with
the new addresses of all the others:
  revoada join --to 10.1.0.2 --to 10.1.0.3")]
pub struct JoinArguments {
    /// Address of a node, to join without a token; repeatable
    #[arg(long, value_name = "ADDRESS")]
    pub to: Vec<String>,
    #[command(flatten)]
    pub machine: MachineArguments,
}

pub async fn run(context: &CommandContext, arguments: &JoinArguments) -> CommandOutcome {
    let folders = context.machine()?;
    if context.token.is_some() {
        context
            .out
            .warn("--token has no effect: `revoada join < FILE` reads a join token");
    }
    let contacts = contacts(&arguments.to).await?;
    if folders.finish_deletion()?.is_some() {
        // The key makes this attempt keep a removed node's addresses.
        machine_key(&folders)?;
    }
    folders.must_be_unused()?;
    let mut former = folders.node()?;
    former.iter().try_for_each(|config| folders.must_hold_data(config))?;
    let OpenedTokenInput { mut input, mut token } = TokenInput::open().await?;
    let remains = former.as_ref().map(|config| folders.remains(config)).transpose()?;
    let mut was_removed = false;
    if let Some(config) = &former
        && remains == Some(NodeRemains::All)
    {
        if !folders.was_removed() {
            if token.is_none() {
                token = input.soon().await?;
            }
            must_be_of(token.as_ref(), &folders, config)?;
            discard_damaged_members(&folders)?;
            warn_of_other_name(context, &arguments.machine, &config.name);
            let config = adjust(&folders, &arguments.machine, config).await?;
            if let Some(outcome) = resume(context, &folders, &config, &contacts).await? {
                return Ok(outcome);
            }
        }
        was_removed = true;
    }
    let is_new = was_removed || former.is_none();
    // The node of `init` has no seeds.
    let needs_token = is_new
        || former
            .as_ref()
            .is_some_and(|config| config.seeds == SeedNodes::default());
    if token.is_none() && contacts.is_empty() && (needs_token || !folders.key().exists()) {
        let question = match is_new || folders.key().exists() {
            true => "paste the join token (`revoada join-token create` prints one on a node of the cluster):",
            false if needs_token => "paste the token from `revoada join-token create --replace`:",
            false => "paste the token from `revoada join-token create --replace`, or press Enter to join without one:",
        };
        token = input.wait(question).await?;
        if needs_token && token.is_none() {
            return Err(CliError::invalid("there is no join token on stdin").hint(
                "run `revoada join-token create` on a node of the cluster, or join without a token: --to ADDRESS",
            ));
        }
    }
    if let Some(config) = &former {
        folders.stop().await?;
        if was_removed {
            let next = arguments.machine.or_those_of(config).config(&folders, "");
            note(format!(
                "this machine was removed from its previous cluster: it gets a new key, and listens on {}",
                next.listen
            ));
            keep_settings(&folders, config)?;
            crate::local::machine::pods::clean_up(&folders).await?;
            // After a recovery it may have writes that the cluster lost.
            if let Some(path) = folders.delete_except_log()? {
                note(format!(
                    "its log, with the cluster's secrets, is kept in {}: delete that unless you need it",
                    path.display()
                ));
            }
            // The key tells a later attempt to keep the addresses.
            machine_key(&folders)?;
            former = Some(next);
        } else if remains == Some(NodeRemains::NoData) {
            note(format!("the data of {} is lost: this machine joins again", config.name));
        } else {
            note(format!("{} has lost its list of members, and asks for it", config.name));
        }
    }
    let retried = || RemovedNodeConfig::of_unfinished_join(&folders).map(|kept| arguments.machine.or_those_of(&kept));
    let mut config = former.unwrap_or_else(|| retried().as_ref().unwrap_or(&arguments.machine).config(&folders, ""));
    arguments.machine.adjust(&mut config);
    ports::check_machine(&config)?;
    let has_token = token.is_some();
    let name = arguments.machine.node_name.as_deref();
    let joined = tokio::select! {
        joined = ask(&folders, &config, name, token, contacts.clone()) => Ok(joined?),
        late = input.late(), if !has_token => Err(late?),
    };
    let (joined, member) = match joined {
        Ok(joined) => joined,
        Err(late) => ask(&folders, &config, name, Some(late), contacts).await?,
    };
    if remains == Some(NodeRemains::NoData)
        && !was_removed
        && let Some(former) = folders.put_aside()?
    {
        note(format!("the rest of the old data is in {}", former.display()));
    }
    warn_of_other_name(context, &arguments.machine, &joined.name);
    warn_of_other_site(context, &arguments.machine, &joined);
    let removed = RemovedNodeConfig::of(&folders, &cluster_of(joined.genesis.as_bytes())?);
    if let Some(kept) = removed.load()? {
        config = continued(kept, config, &arguments.machine);
    }
    for name in &arguments.to {
        // A name may lead to the cluster after all addresses have changed. `contacts` has accepted each.
        drop(config.seeds.add(&with_port(name)));
    }
    let cluster = store(&folders, config, &joined, member)?;
    removed.delete()?;
    let boots = folders.start().await?;
    note_reboots(&folders, boots);
    must_be_seen(&folders, &joined.name).await?;
    if cluster_of(joined.genesis.as_bytes())?
        .declaration()
        .face()
        .spec
        .has_managed_programs()
        && joined.untrusted.is_none()
    {
        setup::receive(context, &folders, &joined.name).await;
    }
    let api = cluster_of(joined.genesis.as_bytes())?.declaration().face().kind();
    warn_of_failures(context, &folders, &joined.name, api).await;
    print_result(context, &folders, &cluster, &joined.name)
}

/// Waits until the cluster sees a node that has just joined.
async fn must_be_seen(folders: &MachineFolders, name: &str) -> Result<(), CliError> {
    match folders.wait_until_seen(name, SLOW_WAIT).await? {
        NodeSighting::Seen => Ok(()),
        _ if folders.was_removed() => Err(folders.silence(&[])),
        NodeSighting::Silent => Err(folders.too_slow()),
        NodeSighting::Alone => {
            let limit = humantime::format_duration(SLOW_WAIT);
            let message =
                format!("{name} has joined and runs, but is not in contact with the other nodes after {limit}");
            Err(CliError::new(ErrorKind::Unavailable, message).hint(
                "`revoada status` shows when it is. Check the load and the firewalls of the machines. Where they are in \
                 several networks, `revoada join --advertise IP:PORT` sets the address at which the others reach this one",
            ))
        }
    }
}

/// Copies the configuration of a removed node before its files are deleted.
fn keep_settings(folders: &MachineFolders, config: &NodeConfig) -> Result<(), CliError> {
    // Without the cluster file, it is unknown which cluster the settings belong to.
    let Ok(cluster) = read_cluster(config) else {
        return Ok(());
    };
    let copy = RemovedNodeConfig::of(folders, &cluster);
    copy.save(folders)?;
    note(format!(
        "its settings are in {}, and apply again in the same cluster",
        copy.0.display()
    ));
    Ok(())
}

/// Returns the configuration of a removed node, with the addresses by which its machine has joined again.
fn continued(mut kept: NodeConfig, joined: NodeConfig, machine: &MachineArguments) -> NodeConfig {
    move_listener(&mut kept, joined.listen);
    machine.adjust(&mut kept);
    kept.advertise = joined.advertise;
    // Only the host names stay: the cluster has just reported its addresses.
    kept.seeds.clear();
    kept
}

/// Warns if the node has another name than the flag asks for.
fn warn_of_other_name(context: &CommandContext, machine: &MachineArguments, name: &str) {
    if machine.node_name.as_ref().is_some_and(|asked| asked != name) {
        context.out.warn(&format!(
            "--node-name has no effect: the join token or an earlier join names this machine {name:?}"
        ));
    }
}

/// Warns if the cluster has given the node another zone or rack than the flags do.
fn warn_of_other_site(context: &CommandContext, machine: &MachineArguments, joined: &JoinedNode) {
    for (flag, given, decided) in [
        ("zone", &machine.zone, &joined.zone),
        ("rack", &machine.rack, &joined.rack),
    ] {
        if let (Some(given), Some(decided)) = (given, decided)
            && given != decided
        {
            context.out.warn(&format!(
                "--{flag} has no effect: the join token or the replaced node sets the {flag} to {decided:?}"
            ));
        }
    }
}

/// Reads the key of this machine, or creates it.
fn machine_key(folders: &MachineFolders) -> Result<NodeKey, CliError> {
    folders.create()?;
    load_or_create(&folders.key(), random_bytes)
        .map_err(|error| CliError::because(ErrorKind::Invalid, "the key of this machine cannot be used", &error))
}

/// Asks the cluster to let this machine in. Returns the address of the member that answered, too.
async fn ask(
    folders: &MachineFolders,
    config: &NodeConfig,
    name: Option<&str>,
    token: Option<JoinToken>,
    mut contacts: Vec<SocketAddr>,
) -> Result<(JoinedNode, Option<SocketAddr>), CliError> {
    // A machine whose data is lost knows its cluster.
    contacts.extend(config.seeds.iter());
    for host in config.seeds.names() {
        // A name that is gone is no reason not to try the others.
        contacts.extend(self::contacts(&[host.to_string()]).await.unwrap_or_default());
    }
    let key = machine_key(folders)?;
    let id = key.id();
    let machine = JoiningMachine {
        key,
        listen: config.listen,
        advertise: config.advertise,
        zone: config.zone.clone(),
        rack: config.rack.clone(),
        clock_ms: revoada::system::clock(),
        token,
        contacts,
    };
    let mut reached = None;
    let mut reported = None;
    let progress = |event: JoinProgress| {
        if reported.as_ref() == Some(&event) {
            return;
        }
        match &event {
            JoinProgress::Waiting { why } => note(format!("waiting: {why}")),
            JoinProgress::NotAdmitted => print_key(&id),
            JoinProgress::Joined { member } => reached = Some(*member),
        }
        reported = Some(event);
    };
    let joined = join_cluster_as(&machine, name, progress)
        .await
        .map_err(|error| refused(&error))?;
    if let Some(member) = reached {
        let cluster = cluster_of(joined.genesis.as_bytes())?;
        note(format!(
            "{}: connected to {}, which reaches this machine at {}",
            cluster.declaration().name(),
            member.ip(),
            joined.address
        ));
    }
    Ok((joined, reached))
}

fn cluster_of(cluster_file: &[u8]) -> Result<ClusterFile, CliError> {
    ClusterFile::parse(cluster_file)
        .map_err(|error| CliError::because(error.kind(), "the cluster file is not valid", &error))
}

fn read_cluster(config: &NodeConfig) -> Result<ClusterFile, CliError> {
    let bytes = std::fs::read(&config.genesis).map_err(|error| CliError::unreadable(&config.genesis, &error));
    let remedy = format!("copy {} from another node of the cluster", config.genesis.display());
    bytes
        .and_then(|bytes| cluster_of(&bytes))
        .map_err(|error| error.hint(remedy))
}

/// Deletes the damaged list of members of an initial member, whose log has them too. A node with seeds asks for the list
/// instead: it may have joined with an empty log, and without the list it could bootstrap a second cluster.
fn discard_damaged_members(folders: &MachineFolders) -> Result<(), CliError> {
    if !folders.has_damaged_directory() || !folders.data().join("log").exists() {
        return Ok(());
    }
    let path = folders.directory();
    note(format!("{} is damaged: the node starts without it", path.display()));
    remove(&path, std::fs::remove_file(&path))
}

/// Refuses a token of another cluster than this machine's.
fn must_be_of(token: Option<&JoinToken>, folders: &MachineFolders, config: &NodeConfig) -> Result<(), CliError> {
    let cluster = read_cluster(config)?;
    if token.is_none_or(|token| token.cluster == cluster.digest()) {
        return Ok(());
    }
    let message = format!(
        "this machine is {} of the cluster {}, and the token belongs to another cluster",
        config.name,
        cluster.declaration().name()
    );
    let hint = format!("`{}` removes the machine from its cluster", folders.command("leave"));
    Err(CliError::new(ErrorKind::Conflict, message).hint(hint))
}

/// Changes the configuration of a machine that has joined, if the command names other addresses, and stops its node so
/// that it starts with them.
async fn adjust(
    folders: &MachineFolders,
    machine: &MachineArguments,
    config: &NodeConfig,
) -> Result<NodeConfig, CliError> {
    let mut adjusted = config.clone();
    machine.adjust(&mut adjusted);
    if adjusted != *config {
        folders.stop().await?;
        folders.write_config(&adjusted)?;
    }
    Ok(adjusted)
}

fn print_result(context: &CommandContext, folders: &MachineFolders, cluster: &str, name: &str) -> CommandOutcome {
    let is_trusted = !folders.untrusted().exists();
    let value = json!({"cluster": cluster, "node": name, "trusted": is_trusted});
    context.out.value(&value, || format!("joined as {name}\n"))?;
    if !is_trusted && !context.out.is_json() {
        note(format!(
            "{name} is untrusted: it runs workloads, and holds no cluster data until `revoada trust {name}`"
        ));
    }
    Ok(CommandExit::Done)
}

/// Starts the node of a machine that is a member, for instance because its join was interrupted. With `contacts`, the node
/// calls them: it finds its cluster again after all addresses have changed. Returns nothing if the cluster has removed it.
async fn resume(
    context: &CommandContext,
    folders: &MachineFolders,
    config: &NodeConfig,
    contacts: &[SocketAddr],
) -> Result<Option<CommandExit>, CliError> {
    let started = folders.start().await;
    if folders.was_removed() {
        return Ok(None);
    }
    started?;
    // A host name may have an address that no route leads to, beside one that is right.
    let (mut has_reached, mut failed) = (false, None);
    for address in contacts {
        match folders.client()?.contact(*address).await {
            Ok(found) => {
                note(format!("{} reached {} at {address}", config.name, found.name));
                has_reached = true;
            }
            Err(error) => failed = Some(error),
        }
    }
    if let Some(error) = failed.filter(|_| !has_reached) {
        return Err(error.into());
    }
    if contacts.is_empty() {
        note(format!(
            "{} is already a member; its node now runs with {}",
            config.name,
            folders.config().display()
        ));
    }
    // The other machines may be off, so this wait is short.
    if folders.wait_until_seen(&config.name, USUAL_WAIT).await? != NodeSighting::Seen {
        if folders.was_removed() {
            return Ok(None);
        }
        note(format!(
            "{} is not in contact with the other nodes yet: `revoada status` shows when it is",
            config.name
        ));
    }
    let cluster = read_cluster(config)?;
    warn_of_failures(context, folders, &config.name, cluster.declaration().face().kind()).await;
    print_result(context, folders, cluster.declaration().name(), &config.name).map(Some)
}

/// Writes what a member needs. `member` is the address of a node that this machine has reached.
/// Returns the name of the cluster.
fn store(
    folders: &MachineFolders,
    mut config: NodeConfig,
    joined: &JoinedNode,
    member: Option<SocketAddr>,
) -> Result<String, CliError> {
    let cluster = cluster_of(joined.genesis.as_bytes())?;
    folders.write(&config.genesis, &joined.genesis, FileReaders::Everyone)?;
    let is_renamed = folders.has_node() && config.name != joined.name;
    config.name.clone_from(&joined.name);
    let joined_at = format!("{}\n", joined.address);
    folders.write(&folders.data().join(JOINED_AT), &joined_at, FileReaders::Owner)?;
    // The addresses that the members announce may be in another network.
    config.seeds.extend(joined.seeds.iter().chain(&member));
    config.zone = joined.zone.clone().or(config.zone);
    config.rack = joined.rack.clone().or(config.rack);
    // With the member list, the former configuration would pass for a complete node, so a new name goes first.
    if is_renamed {
        folders.write_config(&config)?;
        store_members(folders, joined)?;
    } else {
        store_members(folders, joined)?;
        folders.write_config(&config)?;
    }
    Ok(cluster.declaration().name().to_owned())
}

/// Writes the list of members, into the file of a member or that of an untrusted node.
fn store_members(folders: &MachineFolders, joined: &JoinedNode) -> Result<(), CliError> {
    let (path, text) = match joined.untrusted.clone() {
        None => (folders.directory(), serde_json::to_string(&joined.directory)),
        Some(contacts) => {
            let key = identity::load(&folders.key()).map_err(|error| {
                CliError::because(ErrorKind::Invalid, "the key of this machine cannot be used", &error)
            })?;
            let membership = UntrustedMembership {
                node: key.id(),
                directory: joined.directory.clone(),
                contacts,
            };
            (folders.untrusted(), serde_json::to_string(&membership))
        }
    };
    let text =
        text.map_err(|error| CliError::because(ErrorKind::Invalid, "the list of members cannot be written", &error))?;
    folders.write(&path, &text, FileReaders::Owner)?;
    match joined.untrusted {
        Some(_) => Ok(()),
        // An interrupted join may have left it, and the node was trusted since.
        None => remove(&folders.untrusted(), std::fs::remove_file(folders.untrusted())),
    }
}

/// Adds the default port to an address or a host name that has none.
fn with_port(address: &str) -> String {
    match without_brackets(address).parse::<std::net::IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, NODE_PORT).to_string(),
        Err(_) if address.contains(':') => address.to_owned(),
        Err(_) => format!("{address}:{NODE_PORT}"),
    }
}

/// Resolves the addresses of nodes; without a port they have the default one.
pub async fn contacts(given: &[String]) -> Result<Vec<SocketAddr>, CliError> {
    let mut contacts = Vec::new();
    for address in given {
        let with_port = with_port(address);
        let resolved =
            tokio::task::spawn_blocking(move || with_port.to_socket_addrs().map(Iterator::collect::<Vec<_>>));
        let failed = |error: &io::Error| {
            CliError::because(
                ErrorKind::Invalid,
                format!("--to {address:?} is not the address of a node"),
                error,
            )
        };
        let resolved = resolved.await.unwrap_or_else(|error| Err(io::Error::other(error)));
        contacts.extend(resolved.map_err(|error| failed(&error))?);
    }
    Ok(contacts)
}

fn print_key(id: &NodeId) {
    note(format!(
        "the key of this machine is {id}\nto admit it, run on a node of the cluster: revoada admit {id}"
    ));
}

fn refused(error: &JoinClusterError) -> CliError {
    match error {
        JoinClusterError::Listen(_) => CliError::because(ErrorKind::Unavailable, "this machine cannot join", error)
            .hint("--listen IP:PORT selects another address or port"),
        JoinClusterError::Silence { tried } => {
            let message = "this machine cannot reach any node of the cluster";
            let mut error = CliError::new(ErrorKind::Unavailable, message);
            error.failure.causes = tried.iter().map(|(at, why)| format!("{at}: {why}")).collect();
            error.hint(
                "check that the nodes are running, and that their firewalls let this machine reach these ports (TCP)",
            )
        }
        JoinClusterError::Refused { why } => {
            let mut error = CliError::new(ErrorKind::Denied, "this machine cannot join");
            error.failure.causes.push(why.clone());
            error
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_without_a_port_gets_the_default_one() {
        let given = ["fd00::1", "[fd00::1]", "[fd00::1]:7100"];
        assert_eq!(given.map(with_port), ["[fd00::1]:7100"; 3]);
        assert_eq!(["a", "a:7100"].map(with_port), ["a:7100"; 2]);
    }
}
