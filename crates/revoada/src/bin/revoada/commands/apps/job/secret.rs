//! `secret`: the values that Compose files name as external secrets.
//!
//! Each is one of Nomad's variables, so it has their permissions, their lines in the audit log and their place in snapshots.
//! No value is ever an argument, or part of any output.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IsTerminal as _, Read, Write as _};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use revoada::client::nomad::NomadRequest;
use revoada::client::nomad_answers::Variable;
use revoada_core::error::ErrorKind;
use revoada_core::timestamp::Timestamp;
use revoada_jobspec::compose::secrets::{EXTERNAL_ITEM_PREFIX, SECRET_NAME_RULE, is_secret_name};
use revoada_scheduler::DEFAULT_NAMESPACE;
use revoada_scheduler::limits::VARIABLE_BYTES_MAX;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::api::{self, NamedJob, if_found};
use super::input::PreparedJob;
use super::submit::variable_segments;
use crate::commands::access::permissions;
use crate::commands::interruption::Interruption;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{OutputFormat, TextTable, note, printable};
use crate::terminal::TerminalMode;

/// The beginning of the paths of their variables.
const PATH_PREFIX: &str = "revoada/secrets/";
/// The only item of such a variable.
const VALUE_ITEM: &str = "value";
/// The longest value. The rest of a variable is for the name of its item.
const VALUE_BYTES_MAX: usize = VARIABLE_BYTES_MAX - (1 << 10);
/// The longest line that Linux's terminals pass on, with its line break. They cut longer ones.
const TYPED_BYTES_MAX: usize = 4_096;

/// Stores, lists and deletes secrets for Compose files
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada secret set db_password              asks for the value
  revoada secret set db_password < password.txt
  revoada secret set tls_key --file key.pem -n prod
  revoada secret list
  revoada secret delete db_password

A Compose file uses one with `secrets: {db_password: {external: true}}`. A new
value reaches its services when you next deploy or apply that file. No command
prints a value.")]
pub struct SecretArguments {
    #[command(subcommand)]
    what: SecretSubcommand,
}

#[derive(Debug, Subcommand)]
enum SecretSubcommand {
    /// Creates or changes a secret, with the value from stdin or a file
    #[command(alias = "create")]
    Set {
        #[command(flatten)]
        secret: NamedSecret,
        /// File with the value, or - for stdin [default: stdin]
        #[arg(short = 'f', long, alias = "from-file", value_name = "FILE")]
        file: Option<PathBuf>,
        /// The file, as `docker secret create` takes it. It may be a value by mistake, so no message repeats it.
        #[arg(hide = true, conflicts_with = "file")]
        source: Option<PathBuf>,
    },
    /// Lists the secrets, without their values
    #[command(alias = "ls")]
    List {
        /// Namespace of the secrets
        #[arg(short = 'n', long, value_name = "NS", default_value = DEFAULT_NAMESPACE, conflicts_with = "all_namespaces")]
        namespace: String,
        /// All namespaces
        #[arg(short = 'A', long)]
        all_namespaces: bool,
    },
    /// Deletes a secret; services that have it keep their copy
    #[command(alias = "rm")]
    Delete {
        #[command(flatten)]
        secret: NamedSecret,
        /// Skips the confirmation prompt, which appears when only the current context selects the cluster
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
struct NamedSecret {
    /// Name of the secret
    name: String,
    /// Namespace of the secret, and of the jobs that use it
    #[arg(short = 'n', long, value_name = "NS", default_value = DEFAULT_NAMESPACE)]
    namespace: String,
}

impl NamedSecret {
    fn validate(&self) -> Result<(), CliError> {
        match is_secret_name(&self.name) {
            true => Ok(()),
            false => Err(CliError::invalid(SECRET_NAME_RULE).hint("pass the value on stdin, or with --file FILE")),
        }
    }

    /// Returns the path of its variable. Such a path has no dots, and a name has no tildes.
    fn path(&self) -> String {
        format!("{PATH_PREFIX}{}", self.name.replace('.', "~"))
    }

    async fn call<T: serde::de::DeserializeOwned + Default>(
        &self,
        context: &CommandContext,
        request: NomadRequest,
    ) -> Result<T, CliError> {
        Ok(api::call(context, &request.with("namespace", &self.namespace))
            .await?
            .body)
    }

    fn print_result(&self, context: &CommandContext, action: &str, sentence: &str) -> CommandOutcome {
        let result = json!({"name": self.name, "namespace": self.namespace, "action": action});
        context.out.value(&result, || format!("{}: {sentence}\n", self.name))?;
        Ok(CommandExit::Done)
    }
}

/// An item of `GET /v1/vars`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct VariableStub {
    namespace: String,
    path: String,
    create_time: u64,
    modify_time: u64,
    modify_index: u64,
}

/// A secret, as `list` prints it.
#[derive(Serialize)]
struct ListedSecret {
    name: String,
    namespace: String,
    created: String,
    updated: String,
    revision: u64,
}

pub async fn run(context: &CommandContext, arguments: SecretArguments) -> CommandOutcome {
    match arguments.what {
        SecretSubcommand::Set { secret, file, source } => set(context, &secret, file, source).await,
        SecretSubcommand::List {
            namespace,
            all_namespaces,
        } => list(context, if all_namespaces { "*" } else { &namespace }).await,
        SecretSubcommand::Delete { secret, yes } => delete(context, &secret, yes).await,
    }
}

async fn set(
    context: &CommandContext,
    secret: &NamedSecret,
    file: Option<PathBuf>,
    source: Option<PathBuf>,
) -> CommandOutcome {
    context.out.must_fit_value()?;
    secret.validate()?;
    api::require(context).await?;
    context.name_target()?;
    let bytes = match file
        .as_deref()
        .or(source.as_deref())
        .filter(|path| *path != Path::new("-"))
    {
        Some(path) => File::open(path).and_then(read_limited).map_err(|error| match source {
            None => CliError::unreadable(path, &error),
            Some(_) => CliError::because(ErrorKind::Invalid, "cannot read the file after the name", &error)
                .hint("a value is never an argument: pass it on stdin, or with --file FILE"),
        })?,
        None if io::stdin().is_terminal() => ask(&secret.name).await?,
        None => read_limited(io::stdin()).map_err(|error| CliError::unreadable(Path::new("stdin"), &error))?,
    };
    let (path, value) = (secret.path(), checked_value(bytes)?);
    let body = json!({"Namespace": secret.namespace, "Path": path, "Items": {VALUE_ITEM: value}});
    let request = NomadRequest::put(&variable_segments(&path), &body).repeatable();
    let mut stored = secret.call::<IgnoredAny>(context, request.clone()).await;
    // A secret comes before the first job of its namespace.
    if stored
        .as_ref()
        .is_err_and(|error| error.failure.message.starts_with("nonexistent namespace"))
    {
        let creation = NomadRequest::put(&["namespace"], &json!({"Name": secret.namespace}));
        api::call::<IgnoredAny>(context, &creation).await?;
        stored = secret.call(context, request).await;
    }
    stored.map_err(|error| match error.kind() {
        // Nomad's answer to a conflict is the variable, with its value.
        ErrorKind::Conflict => CliError::new(ErrorKind::Conflict, "somebody else has just changed the secret"),
        _ => error,
    })?;
    secret.print_result(
        context,
        "stored",
        "stored; services get it when their file is next deployed",
    )
}

/// Reads at most one byte more than a value may have.
fn read_limited(reader: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    reader.take(VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads one line from the terminal, without showing it.
async fn ask(name: &str) -> Result<Vec<u8>, CliError> {
    let mut interruption = Interruption::listen()?;
    let _hidden = TerminalMode::without_echo()?;
    // A closed stderr is not an error.
    drop(write!(io::stderr(), "Value of {name} (hidden): "));
    let (sender, typed) = tokio::sync::oneshot::channel();
    // The thread does not keep the process from exiting.
    std::thread::spawn(move || {
        let mut line = String::new();
        drop(sender.send(io::stdin().read_line(&mut line).map(|_| line)));
    });
    let line = tokio::select! {
        Ok(line) = typed => line.map_err(|error| CliError::unreadable(Path::new("stdin"), &error))?,
        () = interruption.received() => return Err(CliError::invalid("interrupted: nothing was stored").exit(130)),
    };
    if line.len() >= TYPED_BYTES_MAX || rustix::io::ioctl_fionread(io::stdin()).is_ok_and(|unread| unread > 0) {
        let message = "a typed value is one line of less than 4 KiB: nothing was stored";
        return Err(CliError::invalid(message).hint("pass a longer value with --file FILE"));
    }
    Ok(line.trim_end_matches(['\r', '\n']).into())
}

fn checked_value(bytes: Vec<u8>) -> Result<String, CliError> {
    if bytes.is_empty() {
        return Err(CliError::invalid("the value is empty").hint("pass it on stdin, or with --file FILE"));
    }
    if bytes.len() > VALUE_BYTES_MAX {
        return Err(CliError::invalid(format!(
            "a secret may have at most {} KiB",
            VALUE_BYTES_MAX >> 10
        )));
    }
    let not_text = |_| CliError::invalid("a secret must be UTF-8 text").hint("encode the value with `base64` first");
    String::from_utf8(bytes).map_err(not_text)
}

async fn stubs(context: &CommandContext, namespace: &str, prefix: &str) -> Result<Vec<VariableStub>, CliError> {
    let request = NomadRequest::get(&["vars"])
        .with("namespace", namespace)
        .with("prefix", prefix);
    Ok(api::call(context, &request).await?.body)
}

async fn list(context: &CommandContext, namespace: &str) -> CommandOutcome {
    api::require(context).await?;
    let time = |ns| Timestamp::from_ns(ns).rfc3339_seconds();
    let listed = |stub: VariableStub| ListedSecret {
        name: stub
            .path
            .strip_prefix(PATH_PREFIX)
            .unwrap_or_default()
            .replace('~', "."),
        created: time(stub.create_time),
        updated: time(stub.modify_time),
        revision: stub.modify_index,
        namespace: stub.namespace,
    };
    let items: Vec<ListedSecret> = stubs(context, namespace, PATH_PREFIX)
        .await?
        .into_iter()
        .map(listed)
        .collect();
    match context.out.format(OutputFormat::Table) {
        OutputFormat::Name => items
            .iter()
            .try_for_each(|one| context.out.line(&printable(&one.name)))?,
        OutputFormat::Table if items.is_empty() => note("no secret found (-n NS searches a namespace, -A all of them)"),
        _ => context.out.value(&json!({"items": items}), || {
            let mut table = TextTable::new(&["NAMESPACE", "NAME", "CREATED", "UPDATED"]);
            for one in &items {
                table.row([&one.namespace, &one.name, &one.created, &one.updated].map(|text| text.as_str().into()));
            }
            table.render(context.out.device())
        })?,
    }
    Ok(CommandExit::Done)
}

async fn delete(context: &CommandContext, secret: &NamedSecret, yes: bool) -> CommandOutcome {
    context.out.must_fit_value()?;
    secret.validate()?;
    api::require(context).await?;
    let (NamedSecret { name, namespace }, path) = (secret, secret.path());
    // A deletion does not need the permission to list.
    if permissions::may_read_secrets(context, namespace, "").await {
        let found = stubs(context, namespace, &path).await?;
        if !found.iter().any(|stub| stub.path == path) {
            let message = format!("there is no secret {name:?} in the namespace {namespace:?}");
            return Err(CliError::new(ErrorKind::NotFound, message).hint("`revoada secret list -A` shows all secrets"));
        }
    }
    context
        .confirm_target(&format!("the secret {name:?} will be deleted"), yes)
        .await?;
    let request = NomadRequest::delete(&variable_segments(&path)).repeatable();
    secret.call::<IgnoredAny>(context, request).await?;
    secret.print_result(context, "deleted", "deleted")
}

/// Copies the values of a Compose file's external secrets into the variables of its services.
pub async fn fill_external(context: &CommandContext, prepared: &mut PreparedJob) -> Result<(), CliError> {
    let mut values: BTreeMap<String, Option<String>> = BTreeMap::new();
    for (item, value) in prepared.secrets.values_mut().flatten() {
        let Some(name) = item.strip_prefix(EXTERNAL_ITEM_PREFIX) else {
            continue;
        };
        if !values.contains_key(name) {
            let secret = NamedSecret {
                name: name.to_owned(),
                namespace: prepared.named.namespace.clone(),
            };
            let request = NomadRequest::get(&variable_segments(&secret.path()));
            let stored = if_found(secret.call::<Variable>(context, request).await)?;
            values.insert(
                secret.name,
                stored.and_then(|mut variable| variable.items.remove(VALUE_ITEM)),
            );
        }
        *value = values[name].clone().unwrap_or_default();
    }
    let missing = values.iter().filter(|(_, value)| value.is_none());
    let missing: Vec<&str> = missing.map(|(name, _)| name.as_str()).collect();
    let namespace = &prepared.named.namespace;
    if let Some(first) = missing.first() {
        let message = format!(
            "the Compose file needs external secrets that the namespace {namespace:?} does not have: {}",
            missing.join(", ")
        );
        let arguments = NamedJob::new(first, Some(namespace)).as_arguments();
        return Err(CliError::invalid(message).hint(format!("`revoada secret set {arguments}` stores one")));
    }
    for (path, items) in &prepared.secrets {
        if items
            .iter()
            .map(|(item, value)| item.len() + value.len())
            .sum::<usize>()
            > VARIABLE_BYTES_MAX
        {
            let (service, limit_kib) = (path.rsplit('/').next().unwrap_or_default(), VARIABLE_BYTES_MAX >> 10);
            return Err(CliError::invalid(format!(
                "the secrets of the service {service} have more than {limit_kib} KiB in total"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_text_of_a_limited_size_and_keeps_its_line_break() {
        let checked = |bytes: &[u8]| checked_value(read_limited(bytes).unwrap()).map_err(|error| error.failure.message);
        assert_eq!(checked(b"a\n").unwrap(), "a\n");
        assert!(checked(&vec![b'a'; VALUE_BYTES_MAX]).is_ok());
        assert_eq!(
            checked(&vec![b'a'; 1 << 20]).unwrap_err(),
            "a secret may have at most 63 KiB"
        );
        assert_eq!(checked(b"").unwrap_err(), "the value is empty");
        assert_eq!(checked(b"\xff").unwrap_err(), "a secret must be UTF-8 text");
    }
}
