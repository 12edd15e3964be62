//! `token`: creates, lists and revokes bearer tokens, and rotates that of `operator`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use revoada_core::access::OPERATOR;
use revoada_core::error::ErrorKind;
use revoada_core::timestamp::Timestamp;
use revoada_store::access::users::{ListedTokens, TOKEN_PREFIX, TokenCreation, TokenRevocation, token_id};
use revoada_store::limits::{TOKEN_TTL_MS_MAX, TOKEN_TTL_MS_MIN};
use serde_json::json;

use super::api_token;
use super::user::{GrantedRoleArguments, describe_roles, with_list_hint};
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{OutputDevice, printable};
use crate::output::{TextTable, note};

/// Difference between the clocks of the node and this machine from which `token create` warns.
const EXPIRY_SKEW_MS_MAX: u64 = 5 * 60 * 1000;
/// Length of the token of `operator`.
const OPERATOR_TOKEN_CHARS: usize = 64;

/// Creates, lists and revokes tokens for programs
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada token create --as prometheus --role metrics --ttl 90d
  revoada token list
  revoada token revoke 3f9a1c2b7d40
  revoada token rotate operator")]
pub struct TokenArguments {
    #[command(subcommand)]
    pub what: TokenCommand,
}

/// The subcommands of `token`.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Prints a new token, once; the cluster stores only its digest
    #[command(after_help = "\
Examples:
  revoada token create --as prometheus --role metrics --ttl 90d > token
  revoada token create --as ci --role edit -n staging --ttl never

A token has all roles of its user. --role gives a new user its roles; only
`revoada user add` adds to those of an existing one. A program sends the token
in the header `Authorization: Bearer TOKEN`.")]
    Create {
        /// User of the token; created if missing
        #[arg(long = "as", value_name = "USER")]
        user: String,
        #[command(flatten)]
        roles: GrantedRoleArguments,
        /// Time until the token expires, such as 12h, or `never`
        #[arg(long, value_name = "DURATION", default_value = "90d", value_parser = TokenLifetime::parse)]
        ttl: TokenLifetime,
    },
    /// Lists the tokens, without their secrets
    #[command(after_help = "\
Example:
  revoada token list -o json")]
    List,
    /// Revokes tokens, and keeps their users
    #[command(after_help = "\
Examples:
  revoada token revoke 3f9a1c2b7d40
  revoada token revoke operator         the cluster's own token

Every node that reaches a majority refuses the token within a second.")]
    Revoke {
        /// Ids from `revoada token list`, or tokens that begin with rvt_
        #[arg(value_name = "ID", required = true)]
        ids: Vec<String>,
        /// Skips the confirmation prompt, which appears when only the current context selects the cluster
        #[arg(long)]
        yes: bool,
    },
    /// Replaces the operator token; the old one stops working immediately
    #[command(after_help = "\
Examples:
  revoada token rotate operator
  revoada token rotate operator --to operator.token

This also replaces a revoked token. To rotate any other token, create a new one
and revoke the old one.")]
    Rotate {
        /// The built-in user
        #[arg(value_parser = [OPERATOR])]
        user: String,
        /// File for the new token [default: the file of the old token]
        #[arg(long, value_name = "FILE", value_parser = crate::commands::resources::files::replaced_file())]
        to: Option<PathBuf>,
        /// Skips the confirmation prompt, which appears when only the current context selects the cluster
        #[arg(long)]
        yes: bool,
    },
}

/// The lifetime of a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenLifetime {
    /// None if it never expires.
    ttl_ms: Option<u64>,
}

impl TokenLifetime {
    fn parse(text: &str) -> Result<Self, String> {
        if text == "never" {
            return Ok(Self { ttl_ms: None });
        }
        let ttl = humantime::parse_duration(text).map_err(|error| format!("{error}; for example 90d, or never"))?;
        match u64::try_from(ttl.as_millis()) {
            Ok(ttl_ms @ TOKEN_TTL_MS_MIN..=TOKEN_TTL_MS_MAX) => Ok(Self { ttl_ms: Some(ttl_ms) }),
            _ => Err("it must be between one second and ten years, or never".to_owned()),
        }
    }
}

pub async fn run(context: &CommandContext, arguments: TokenArguments) -> CommandOutcome {
    match arguments.what {
        TokenCommand::Create { user, roles, ttl } => {
            let creation = TokenCreation {
                user,
                roles: roles.roles,
                namespace: roles.namespace,
                ttl_ms: ttl.ttl_ms,
            };
            create(context, &creation).await?;
        }
        TokenCommand::List => {
            let tokens = context.call(async |client| client.tokens().await).await?;
            context.out.value(&tokens, || table(&tokens, context.out.device()))?;
        }
        TokenCommand::Revoke { ids, yes } => revoke(context, ids, yes).await?,
        TokenCommand::Rotate { to, yes, .. } => return api_token::rotate(context, to, yes).await,
    }
    Ok(CommandExit::Done)
}

async fn create(context: &CommandContext, creation: &TokenCreation) -> Result<(), CliError> {
    let created = context.call(async |client| client.create_token(creation).await).await;
    let created = created.map_err(|error| match error.kind() {
        ErrorKind::OutcomeUnknown => error.hint("if `revoada token list` shows a new token, revoke it: nobody has it"),
        _ => error,
    })?;
    let listed = &created.listed;
    let printed = context.out.value(&created, || format!("{}\n", created.token));
    printed.map_err(|error| {
        error.hint(format!(
            "nobody has the token: run `revoada token revoke {}`",
            listed.id
        ))
    })?;
    note(format!(
        "token {} of {} ({}) {}; it is shown only this once",
        listed.id,
        printable(&listed.user),
        describe_roles(&created.roles),
        listed
            .expires_ms
            .map_or("never expires".to_owned(), |ms| format!("expires {}", time(ms)))
    ));
    if listed.expires_ms.is_some() && revoada::system::clock()().abs_diff(listed.created_ms) > EXPIRY_SKEW_MS_MAX {
        note(format!(
            "warning: the expiry counts from {} by the node's clock, which differs from this machine's",
            time(listed.created_ms)
        ));
    }
    Ok(())
}

async fn revoke(context: &CommandContext, ids: Vec<String>, yes: bool) -> Result<(), CliError> {
    // A token must reach neither a message nor the audit log. That of operator is hex without a prefix.
    let is_long_hex = |id: &str| id.len() >= OPERATOR_TOKEN_CHARS && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let id_of = |id: String| match id.trim().starts_with(TOKEN_PREFIX) || is_long_hex(id.trim()) {
        true => token_id(id.trim()),
        false => id,
    };
    let revocation = TokenRevocation {
        ids: ids.into_iter().map(id_of).collect(),
    };
    let what = printable(&match revocation.ids.as_slice() {
        [id] => format!("the token {id} is revoked"),
        ids => format!("the tokens {} are revoked", ids.join(", ")),
    });
    context.confirm_target(&what, yes).await?;
    let revoked = context.call(async |client| client.revoke_tokens(&revocation).await);
    revoked.await.map_err(|error| with_list_hint(error, "token"))?;
    context.out.value(&json!({"revoked": revocation.ids}), || what + "\n")
}

/// Renders milliseconds since 1970.
fn time(ms: u64) -> String {
    Timestamp::from_ms(ms).rfc3339_seconds()
}

fn table(tokens: &ListedTokens, device: OutputDevice) -> String {
    let mut table = TextTable::new(&["ID", "USER", "STATE", "CREATED", "EXPIRES"]);
    table.row([OPERATOR, OPERATOR, tokens.operator.name(), "-", "never"].map(Into::into));
    for token in &tokens.items {
        table.row([
            printable(&token.id).into(),
            printable(&token.user).into(),
            if token.expired { "expired" } else { "valid" }.into(),
            time(token.created_ms).split('T').next().unwrap_or_default().into(),
            token.expires_ms.map_or("never".to_owned(), time).into(),
        ]);
    }
    table.render(device)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_fits;

    #[test]
    fn a_lifetime_is_a_sensible_duration_or_never() {
        let ttl_ms = |text| TokenLifetime::parse(text).ok().map(|lifetime| lifetime.ttl_ms);
        assert_eq!(ttl_ms("90d"), Some(Some(revoada_store::limits::TOKEN_TTL_MS_DEFAULT)));
        assert_eq!(ttl_ms("never"), Some(None));
        assert!(ttl_ms("10y").is_some());
        for text in ["", "0", "0s", "90", "-1d", "5ms", "11y"] {
            assert_eq!(ttl_ms(text), None, "{text}");
        }
    }

    #[test]
    fn the_table_of_tokens_fits_whatever_times_a_document_has() {
        let token = json!({"id": "3f9a1c2b7d40", "user": "prometheus",
                           "created_ms": 0, "expires_ms": u64::MAX, "expired": false});
        let tokens = json!({"operator": "valid", "items": [token]});
        let text = table(&serde_json::from_value(tokens).unwrap(), OutputDevice::PLAIN);
        assert!(text.ends_with("valid  1970-01-01  9999-12-31T23:59:59Z\n"), "{text}");
        assert_fits(&text);
    }
}
