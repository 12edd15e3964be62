//! `user`: adds, lists and removes users.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use revoada_core::access::OPERATOR;
use revoada_core::error::ErrorKind;
use revoada_core::text::{counted, shell_word};
use revoada_store::ApplyAction;
use revoada_store::access::login::LoginInfo;
use revoada_store::access::users::{
    AddedUser, AuthorizedKey, BoundRole, ListedToken, ListedUsers, UserAddition, UserPartsRemoval,
};
use revoada_store::admin::joining::JoinPermitState;
use revoada_store::limits::SSH_KEY_FILE_BYTES_MAX;
use serde_json::json;

use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{OutputDevice, TextTable, note, printable};

/// Adds, lists and removes users
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada user add alice --key alice.pub --role view
  revoada user list
  revoada user remove alice

Root on a node's machine is always an administrator, and needs no user.")]
pub struct UserArguments {
    #[command(subcommand)]
    pub what: UserCommand,
}

/// The subcommands of `user`.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Creates a user, or adds keys and roles to an existing user
    #[command(after_help = "\
Examples:
  revoada user add alice --key alice.pub --role view
  revoada user add alice --role edit -n prod      one more role
  revoada user add bob --key - --role admin < bob.pub

The command prints the `revoada login` command to send to the user.

Built-in roles:
  view     reads everything but Secrets, users, roles, bindings and tokens
  edit     reads and changes every resource but those last four
  admin    does everything
  metrics  reads /metrics")]
    Add {
        /// Name of the user
        name: String,
        /// File with public SSH keys, or - for stdin; repeatable
        #[arg(long = "key", value_name = "FILE.pub")]
        keys: Vec<PathBuf>,
        #[command(flatten)]
        roles: GrantedRoleArguments,
    },
    /// Lists the users with their roles, keys and tokens
    #[command(after_help = "\
Example:
  revoada user list -o json")]
    List,
    /// Removes a user, or only some of the user's keys and roles
    #[command(after_help = "\
Examples:
  revoada user remove alice                       with all tokens and roles
  revoada user remove alice --key old.pub
  revoada user remove alice --role edit -n prod

Every node that reaches a majority refuses the user within a second.")]
    Remove {
        /// Name of the user
        name: String,
        /// Removes only this key: its file, or its SHA256:… fingerprint; repeatable
        #[arg(long = "key", value_name = "KEY")]
        keys: Vec<PathBuf>,
        #[command(flatten)]
        roles: GrantedRoleArguments,
        /// Skips the confirmation prompt, which appears when only the current context selects the cluster
        #[arg(long)]
        yes: bool,
    },
}

/// Roles of a user, and where they apply.
#[derive(Debug, Args)]
pub struct GrantedRoleArguments {
    /// A built-in role, a ClusterRole, or with -n a Role; repeatable
    #[arg(long = "role", value_name = "ROLE")]
    pub roles: Vec<String>,
    /// Namespace in which the roles apply [default: the whole cluster]
    #[arg(short = 'n', long, value_name = "NS", requires = "roles")]
    pub namespace: Option<String>,
}

pub async fn run(context: &CommandContext, arguments: UserArguments) -> CommandOutcome {
    match arguments.what {
        UserCommand::Add { name, keys, roles } => add(context, name, &keys, roles).await?,
        UserCommand::List => {
            let users = context.call(async |client| client.users().await).await?;
            context.out.value(&users, || table(&users, context.out.device()))?;
        }
        UserCommand::Remove { name, keys, roles, yes } => remove(context, &name, &keys, roles, yes).await?,
    }
    Ok(CommandExit::Done)
}

async fn add(
    context: &CommandContext,
    name: String,
    files: &[PathBuf],
    GrantedRoleArguments { roles, namespace }: GrantedRoleArguments,
) -> Result<(), CliError> {
    let mut keys = Vec::new();
    for file in files {
        let read = read_keys(file)?;
        if read.iter().any(AuthorizedKey::has_options) {
            note(format!(
                "warning: the options in {}, such as from= and command=, do not restrict this user",
                name_of(file)
            ));
        }
        keys.extend(read.iter().map(AuthorizedKey::line));
    }
    let addition = UserAddition {
        name,
        keys,
        roles,
        namespace,
    };
    let AddedUser { action, user } = context.call(async |client| client.add_user(&addition).await).await?;
    let done = match action {
        ApplyAction::Created => "is added",
        ApplyAction::Updated => "is updated",
        ApplyAction::Unchanged => "is unchanged",
    };
    note(format!(
        "{} {done}: {}; {}",
        printable(&user.name),
        counted(user.keys.len() as u64, "key", "keys"),
        describe_roles(&user.roles)
    ));
    // The user exists, so a missing command is no failure.
    let login = match context.call(async |client| client.login_info().await).await {
        Ok(info) => login_command(&info),
        Err(_) => Err("the node did not report its addresses; run this command again"),
    };
    match &login {
        Ok(_) if user.keys.is_empty() => note("without a key, the user needs a token or a client certificate for:"),
        Ok(_) => note("send this command to the user:"),
        Err(why) => note(format!("warning: there is no login command yet, because {why}")),
    }
    let login = login.ok();
    let shown = json!({"action": action, "user": user, "login": login});
    context
        .out
        .value(&shown, || login.map(|command| command + "\n").unwrap_or_default())
}

/// Returns the command with which a user logs in, or the reason why there is none.
fn login_command(info: &LoginInfo) -> Result<String, &'static str> {
    let is_loopback = |url: &&String| {
        let starts = ["https://127.", "https://[::1]", "https://localhost:"];
        starts.iter().any(|start| url.starts_with(start))
    };
    let url = info.endpoints.iter().min_by_key(is_loopback).ok_or(
        "no node serves HTTPS: set `http: { listen: IP:7200 }` in a node's configuration, restart it, and run this \
         command again",
    )?;
    if info.ca_sha256.is_empty() {
        return Err("the cluster has no CA for HTTPS yet: see `revoada certs`, and run this command again");
    }
    Ok(format!(
        "revoada login {} --cluster {} --ca-sha256 {}",
        shell_word(&printable(url)),
        info.cluster,
        shell_word(&printable(&info.ca_sha256))
    ))
}

async fn remove(
    context: &CommandContext,
    name: &str,
    keys: &[PathBuf],
    GrantedRoleArguments { roles, namespace }: GrantedRoleArguments,
    yes: bool,
) -> Result<(), CliError> {
    if name.is_empty() {
        return Err(CliError::invalid("the name of the user is empty"));
    }
    let mut removal = UserPartsRemoval {
        keys: Vec::new(),
        roles,
        namespace,
    };
    for key in keys {
        match key.to_str().filter(|key| key.starts_with("SHA256:")) {
            Some(fingerprint) => removal.keys.push(fingerprint.to_owned()),
            None => removal
                .keys
                .extend(read_keys(key)?.iter().map(AuthorizedKey::fingerprint)),
        }
    }
    let scope = removal.namespace.as_ref().map(|namespace| format!(" in {namespace}"));
    let scope = scope.unwrap_or_default();
    let parts = removal.keys.iter().map(|key| format!("the key {key}"));
    let parts = parts.chain(removal.roles.iter().map(|role| format!("the role {role}{scope}")));
    let parts: Vec<String> = parts.collect();
    let what = printable(&match parts.is_empty() {
        true => format!("the user {name} is removed, with its tokens and roles"),
        false => format!("the user {name} loses {}", parts.join(", ")),
    });
    context.confirm_target(&what, yes).await?;
    let removed = context.call(async |client| match parts.is_empty() {
        true => client.remove_user(name).await,
        false => client.remove_from_user(name, &removal).await,
    });
    removed.await.map_err(|error| with_list_hint(error, "user"))?;
    if parts.is_empty() || removal.roles.iter().any(|role| role == "admin") {
        warn_of_join_tokens(context).await;
    }
    let shown = json!({
        "action": if parts.is_empty() { "deleted" } else { "updated" },
        "name": name,
        "keys": removal.keys,
        "roles": removal.roles,
        "namespace": removal.namespace,
    });
    context.out.value(&shown, || what + "\n")
}

/// Warns of open join tokens without an author: no removal ends them, and root on a machine that joins is an administrator.
/// The removal has succeeded even if this user may not list them.
async fn warn_of_join_tokens(context: &CommandContext) {
    let listed = context.call(async |client| client.join_permits().await).await;
    let permits = listed.map(|listed| listed.items).unwrap_or_default();
    let open = permits
        .iter()
        .filter(|permit| permit.state == JoinPermitState::Open && permit.created_by.is_none());
    let ids: Vec<&str> = open.map(|permit| permit.id.as_str()).collect();
    if !ids.is_empty() {
        context.out.warn(&format!(
            "these join tokens stay valid, because they have no recorded author: {}; revoke one with `revoada join-token revoke ID`",
            ids.join(", ")
        ));
    }
}

/// Adds the command that lists users or tokens to the error for an unknown one.
pub(crate) fn with_list_hint(error: CliError, command: &str) -> CliError {
    match error.kind() {
        ErrorKind::NotFound => error.hint(format!("`revoada {command} list` shows the {command}s")),
        _ => error,
    }
}

fn name_of(file: &Path) -> String {
    match file == Path::new("-") {
        true => "stdin".to_owned(),
        false => printable(&file.to_string_lossy()),
    }
}

fn read_keys(file: &Path) -> Result<Vec<AuthorizedKey>, CliError> {
    let unreadable = |error| CliError::unreadable(file, &error);
    let source: Box<dyn Read> = match file == Path::new("-") {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(file).map_err(unreadable)?),
    };
    let mut bytes = Vec::new();
    let read = source.take(SSH_KEY_FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
    let message = format!("cannot use {} as a public SSH key", name_of(file));
    if read.map_err(unreadable)? as u64 > SSH_KEY_FILE_BYTES_MAX {
        return Err(CliError::invalid(format!(
            "{message}: it has more than {SSH_KEY_FILE_BYTES_MAX} bytes"
        )));
    }
    AuthorizedKey::parse_file(&bytes).map_err(|error| CliError::because(ErrorKind::Invalid, message, &error))
}

fn describe_role(role: &BoundRole) -> String {
    match role.namespace.as_str() {
        "" => printable(&role.name),
        namespace => printable(&format!("{} in {namespace}", role.name)),
    }
}

/// Describes roles in one line: `roles: view, edit in prod`.
pub(crate) fn describe_roles(roles: &[BoundRole]) -> String {
    match roles {
        [] => "no roles".to_owned(),
        roles => format!("roles: {}", Vec::from_iter(roles.iter().map(describe_role)).join(", ")),
    }
}

/// Renders a user in as many rows as it has roles or credentials.
fn table(users: &ListedUsers, device: OutputDevice) -> String {
    let mut table = TextTable::new(&["NAME", "ROLES", "KEYS AND TOKENS"]);
    let own = format!("token {OPERATOR} ({})", users.operator.name());
    table.row([OPERATOR.into(), "admin".into(), own.into()]);
    let describe_token = |token: &ListedToken| {
        let state = if token.expired { " (expired)" } else { "" };
        format!("token {}{state}", printable(&token.id))
    };
    for user in &users.items {
        let rows = user.roles.len().max(user.keys.len() + user.tokens.len()).max(1);
        let mut name = Some(printable(&user.name));
        let mut roles = user.roles.iter().map(describe_role);
        let keys = user.keys.iter().map(|key| key.fingerprint.clone());
        let mut credentials = keys.chain(user.tokens.iter().map(describe_token));
        for _ in 0..rows {
            table.row([name.take(), roles.next(), credentials.next()].map(|cell| cell.unwrap_or_default().into()));
        }
    }
    table.render(device)
}

#[cfg(test)]
mod tests {
    use revoada_core::Digest;

    use super::*;
    use crate::output::assert_fits;

    #[test]
    fn the_login_command_prefers_an_address_that_others_reach_and_quotes_it() {
        let command = |endpoints: &[&str], ca_sha256: &str| {
            login_command(&LoginInfo {
                name: "c".to_owned(),
                cluster: Digest::default(),
                user: "root".to_owned(),
                ca: String::new(),
                ca_sha256: ca_sha256.to_owned(),
                endpoints: endpoints.iter().map(ToString::to_string).collect(),
            })
        };
        let (both, digest) = (["https://127.0.0.1:7200", "https://[fd00::1]:7200"], Digest::default());
        for (endpoints, url) in [(&both[..1], both[0]), (&both[..], "'https://[fd00::1]:7200'")] {
            let expected = format!("revoada login {url} --cluster {digest} --ca-sha256 ab");
            assert_eq!(command(endpoints, "ab"), Ok(expected));
        }
        assert!(command(&[], "ab").is_err() && command(&both, "").is_err());
    }

    #[test]
    fn the_table_of_users_fits_and_names_stay_text() {
        let role =
            |name, namespace| json!({"name": name, "kind": "ClusterRole", "namespace": namespace, "binding": ""});
        let key =
            json!({"algorithm": "ssh-ed25519", "fingerprint": format!("SHA256:{}", "x".repeat(43)), "comment": ""});
        let users = json!({"operator": "revoked", "items": [
            {"name": "alice", "roles": [role("view", ""), role("edit", "prod")], "keys": [key], "tokens": []},
            {"name": "<b>\u{202e}", "roles": [], "keys": [], "tokens": []},
        ]});
        let text = table(&serde_json::from_value(users).unwrap(), OutputDevice::PLAIN);
        let expected = r"NAME         ROLES         KEYS AND TOKENS
operator     admin         token operator (revoked)
alice        view          SHA256:xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
             edit in prod
<b>\u{202e}
";
        assert_eq!(text, expected);
        assert_fits(&text);
    }
}
