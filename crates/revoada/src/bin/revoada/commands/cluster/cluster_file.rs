//! `cluster-file`: creates and shows cluster files, for clusters on your own servers. `up` creates the same file.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::{Args, Subcommand};
use revoada_core::access::token_digest;
use revoada_core::cluster_file::{self, InitialMember};
use revoada_core::error::ErrorKind;
use revoada_core::{Digest, FeatureLevel, NodeId};
use revoada_system::durable_file::{self, FileReaders};
use serde_json::json;

use super::{check, declaration_file};
use crate::commands::resources::files;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::local::trial::make::random_hex;
use crate::output::{OutputDevice, TextTable, note};

/// Creates or shows a cluster file, for your own servers
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  revoada cluster-file show lab.json

`revoada cluster-file create --help` explains how a cluster is created on your
own servers.")]
pub struct ClusterFileArguments {
    #[command(subcommand)]
    pub what: ClusterFileCommand,
}

/// The subcommands of `cluster-file`.
#[derive(Debug, Subcommand)]
pub enum ClusterFileCommand {
    /// Creates a cluster file from a declaration and the initial members' keys
    #[command(override_usage = "revoada cluster-file create [OPTIONS] --declaration <FILE>
           --member <NAME=ID[,zone=Z]> --out <FILE>")]
    #[command(after_help = "\
Example:
  revoada init lab --print > cluster.yaml
  revoada cluster-file create --declaration cluster.yaml \\
    --member node-1=$(ssh one revoada key /var/lib/revoada/node.key),zone=a \\
    --member node-2=$(ssh two revoada key /var/lib/revoada/node.key),zone=b \\
    --member node-3=$(ssh three revoada key /var/lib/revoada/node.key),zone=c \\
    --member node-4=$(ssh four revoada key /var/lib/revoada/node.key),zone=a \\
    --out lab.json --token token

The default topology needs four members; quorum-3m needs three. Copy the file to
every initial member; its digest is the cluster's identity.")]
    Create(ClusterFileCreateArguments),
    /// Shows the contents of a cluster file
    Show {
        /// Cluster file
        file: PathBuf,
    },
}

/// Creates a cluster file from a declaration and the initial members' keys
#[derive(Debug, Args)]
pub struct ClusterFileCreateArguments {
    /// Declaration in YAML, JSON or HCL
    #[arg(long, value_name = "FILE")]
    pub declaration: PathBuf,
    /// Initial member: NAME=ID[,zone=ZONE][,rack=RACK]; repeatable
    #[arg(long = "member", value_name = "NAME=ID[,zone=Z]", required = true)]
    pub members: Vec<InitialMemberText>,
    /// File to write
    #[arg(long, value_name = "FILE", value_parser = crate::commands::resources::files::replaced_file())]
    pub out: PathBuf,
    /// File with the token for the native API over TLS; created with a new token if it does not exist (mode 0600)
    // It replaces the global flag, which names the token of an existing cluster.
    #[arg(long, value_name = "FILE")]
    pub token: Option<PathBuf>,
}

/// An initial member, as the command line names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitialMemberText(NodeId, InitialMember);

impl FromStr for InitialMemberText {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut parts = text.split(',');
        let (name, id) = parts
            .next()
            .and_then(|first| first.split_once('='))
            .ok_or("must be NAME=ID[,zone=ZONE][,rack=RACK]")?;
        let id: NodeId = id.parse().map_err(|error| format!("{error}"))?;
        let mut member = InitialMember::named(name);
        for part in parts {
            member = match part.split_once('=') {
                Some(("zone", zone)) => member.in_zone(zone),
                Some(("rack", rack)) => member.in_rack(rack),
                _ => return Err(format!("{part:?} is neither zone=ZONE nor rack=RACK")),
            };
        }
        Ok(Self(id, member))
    }
}

pub fn run(context: &CommandContext, arguments: &ClusterFileArguments) -> CommandOutcome {
    match &arguments.what {
        ClusterFileCommand::Create(create_this) => create(context, create_this),
        ClusterFileCommand::Show { file } => {
            let bytes = files::read(file)?;
            let cluster_file = cluster_file::ClusterFile::parse(&bytes).map_err(|error| {
                CliError::because(
                    error.kind(),
                    format!("{} is not a cluster file", files::name(file)),
                    &error,
                )
            })?;
            show(context, &cluster_file)
        }
    }
}

fn create(context: &CommandContext, arguments: &ClusterFileCreateArguments) -> CommandOutcome {
    let declaration = declaration_file::accept(check::read(&arguments.declaration)?)?;
    check::must_be_supported(&declaration, arguments.members.len())?;
    let token = arguments.token.as_deref().map(digest_of_token_file).transpose()?;
    let members = arguments
        .members
        .iter()
        .map(|InitialMemberText(id, member)| (*id, member.clone()));
    let cluster_file = cluster_file::ClusterFile::validate(declaration, members, token)
        .map_err(|error| CliError::because(error.kind(), "these initial members do not fit the declaration", &error))?
        .at_level(FeatureLevel::NEWEST);
    check_replaced(&arguments.out, &cluster_file)?;
    durable_file::write(&arguments.out, cluster_file.render().as_bytes(), FileReaders::Owner)
        .map_err(|error| CliError::file(format!("cannot write {}", arguments.out.display()), &error))?;
    show(context, &cluster_file)
}

/// Refuses to replace a file that is not a cluster file, and warns if it is that of another cluster.
fn check_replaced(path: &Path, next: &cluster_file::ClusterFile) -> Result<(), CliError> {
    if !std::fs::metadata(path).is_ok_and(|found| found.is_file() && found.len() > 0) {
        return Ok(());
    }
    let Ok(former) = cluster_file::ClusterFile::parse(&files::read(path)?) else {
        let message = format!("{} already exists, and is not a cluster file", path.display());
        return Err(CliError::new(ErrorKind::AlreadyExists, message).hint("pass another --out, or delete that file"));
    };
    if former.digest() != next.digest() {
        note(format!(
            "warning: replacing the file of cluster {}; nodes that have started with it refuse the new one",
            former.digest().short()
        ));
    }
    Ok(())
}

/// Returns the digest of the token in `file`, and creates the file if it does not exist.
pub fn digest_of_token_file(file: &Path) -> Result<Digest, CliError> {
    let text = match std::fs::read_to_string(file) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let failed = |error: &std::io::Error| CliError::file(format!("cannot create {}", file.display()), error);
            let token = random_hex().map_err(|error| failed(&error))?;
            durable_file::write(file, token.as_bytes(), FileReaders::Owner).map_err(|error| failed(&error))?;
            token
        }
        Err(error) => return Err(CliError::unreadable(file, &error)),
    };
    let token = text.trim();
    if token.is_empty() {
        return Err(CliError::new(
            ErrorKind::Invalid,
            format!("{} contains no token", file.display()),
        ));
    }
    Ok(token_digest(token))
}

fn show(context: &CommandContext, cluster_file: &cluster_file::ClusterFile) -> CommandOutcome {
    let first = cluster_file.first_voters();
    let initial_members: Vec<_> = cluster_file
        .initial_members()
        .iter()
        .map(|(id, initial_member)| {
            json!({"name": initial_member.name, "id": id, "zone": initial_member.zone, "rack": initial_member.rack,
                   "first_voter": first.contains(id)})
        })
        .collect();
    let declaration = cluster_file.declaration();
    let value = json!({
        "digest": cluster_file.digest(), "id": declaration.id(), "name": declaration.name(),
        "declaration": declaration.digest(), "token": cluster_file.token_digest().is_some(), "founders": initial_members,
    });
    let device = context.out.device();
    context.out.value(&value, || render(cluster_file, device))?;
    Ok(CommandExit::Done)
}

fn render(cluster_file: &cluster_file::ClusterFile, device: OutputDevice) -> String {
    let first = cluster_file.first_voters();
    let declaration = cluster_file.declaration();
    let mut table = TextTable::new(&["NAME", "VOTER", "ZONE", "RACK", "ID"]);
    for (id, member) in cluster_file.initial_members() {
        table.row([
            member.name.as_str().into(),
            if first.contains(id) { "yes" } else { "no" }.into(),
            member.zone.as_deref().unwrap_or("-").into(),
            member.rack.as_deref().unwrap_or("-").into(),
            id.short().into(),
        ]);
    }
    let head = format!(
        "{} ({})\n  identity {}\n",
        declaration.name(),
        declaration.id(),
        cluster_file.digest()
    );
    head + &table.render(device)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_fits;

    #[test]
    fn a_cluster_file_fits_a_terminal() {
        let text = "apiVersion: revoada.dev/v1\nkind: Cluster\nname: lab\nstrategy: homelab-3node\n\
                    face: {kind: pure-raft}\ntopology: {kind: quorum-3m}\n";
        let declaration = revoada_core::declaration::check(text.as_bytes(), None).unwrap();
        let members = (1..=3).map(|number| {
            let member = InitialMember::named(format!("server-{number}.example.com"));
            let member = member.in_zone("eu-central-1a").in_rack("rack-17");
            (revoada_attest::NodeKey::from_seed([number; 32]).id(), member)
        });
        let cluster_file =
            cluster_file::ClusterFile::validate(declaration.into_result().unwrap(), members, None).unwrap();
        let text = render(&cluster_file, OutputDevice::PLAIN);
        assert!(
            text.contains("\nserver-1.example.com  yes    eu-central-1a  rack-17  "),
            "{text}"
        );
        assert_fits(&text);
    }

    #[test]
    fn an_initial_member_is_a_name_an_id_and_perhaps_a_place() {
        let id = "8a88e3dd7409f195fd52db2d3cba5d72ca6709bf1d94121bf3748801b40f6f5c";
        let InitialMemberText(_, member) = format!("node-1={id},zone=a,rack=r2").parse().unwrap();
        assert_eq!(member, InitialMember::named("node-1").in_zone("a").in_rack("r2"));
        for wrong in [
            "node-1".to_owned(),
            "node-1=12".to_owned(),
            format!("node-1={id},row=3"),
        ] {
            assert!(wrong.parse::<InitialMemberText>().is_err(), "{wrong}");
        }
    }
}
