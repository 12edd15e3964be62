//! The options of the etcd API: quota, compaction, tokens and limits.

use std::time::Duration;

use revoada_core::go_syntax::parse_duration;
use revoada_core::limits::{REQUEST_BYTES_MAX, TXN_OPS_MAX};
use revoada_etcd_server::{AutoCompaction, EtcdOptions};

use super::invalid;
use crate::flags::{EtcdFlagValues, FlagError};

/// The shortest interval of progress notifications to watches (etcd: `minWatchProgressInterval`).
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The shortest lease for an election timeout in milliseconds, in seconds: one and a half of it (etcd: `minLeaseTTL`).
fn lease_ttl_s_min(election_timeout_ms: u64) -> i64 {
    i64::try_from((election_timeout_ms.saturating_mul(3) / 2).div_ceil(1_000)).unwrap_or(i64::MAX)
}

/// Reads and validates the options.
pub fn options(given: &EtcdFlagValues, warnings: &mut Vec<String>) -> Result<EtcdOptions, FlagError> {
    let defaults = EtcdOptions::default();
    let bcrypt_cost: u32 = given.number("bcrypt-cost")?;
    if !(4..=31).contains(&bcrypt_cost) {
        return Err(invalid(format!("--bcrypt-cost[{bcrypt_cost}] must be from 4 to 31")));
    }
    let progress = if given.has("watch-progress-notify-interval") {
        "watch-progress-notify-interval"
    } else {
        "experimental-watch-progress-notify-interval"
    };
    let options = EtcdOptions {
        quota_bytes: match given.number::<i64>("quota-backend-bytes")? {
            0 => defaults.quota_bytes,
            bytes => u64::try_from(bytes).ok(),
        },
        recovers: defaults.recovers,
        auto_compaction: auto_compaction(given, warnings)?,
        token_ttl: token_ttl(given, warnings)?,
        tokens_renew: !given.text("auth-token").starts_with("jwt"),
        bcrypt_cost,
        certificate_names: given.switch("client-cert-auth")?,
        txn_ops_max: given.number("max-txn-ops")?,
        request_bytes_max: given.number("max-request-bytes")?,
        progress_interval: match given.duration(progress)? {
            Duration::ZERO => defaults.progress_interval,
            interval => interval.max(PROGRESS_INTERVAL_MIN),
        },
        lease_ttl_s_min: lease_ttl_s_min(given.number("election-timeout")?),
        json_gateway: given.switch("enable-grpc-gateway")?,
        etcd_snapshots: true,
    };
    if options.request_bytes_max > REQUEST_BYTES_MAX {
        return Err(invalid(format!(
            "--max-request-bytes={} is too large: members store requests of at most {REQUEST_BYTES_MAX} bytes ({} MiB)",
            options.request_bytes_max,
            REQUEST_BYTES_MAX >> 20
        )));
    }
    if options.txn_ops_max > TXN_OPS_MAX {
        warnings.push(format!(
            "--max-txn-ops={}: transactions are still limited to {TXN_OPS_MAX} compares, and as many operations in each \
             branch",
            options.txn_ops_max
        ));
    }
    Ok(options)
}

/// Reads the compaction policy. A retention without a unit counts hours, or revisions. One with a unit is a duration,
/// and in the mode `revision` its nanoseconds count as revisions, as in etcd.
fn auto_compaction(given: &EtcdFlagValues, warnings: &mut Vec<String>) -> Result<Option<AutoCompaction>, FlagError> {
    let text = given.text("auto-compaction-retention");
    let number = text.parse::<u64>().ok();
    let time = || {
        let wrong = || invalid(format!("error parsing CompactionRetention: {text:?} is not a duration"));
        parse_duration(text).ok_or_else(wrong)
    };
    let kept = match given.text("auto-compaction-mode") {
        "periodic" => AutoCompaction::Periodic(match number {
            Some(hours) => Duration::from_secs(hours.saturating_mul(3_600)),
            None => time()?,
        }),
        "revision" => AutoCompaction::Revisions(match number {
            Some(revisions) => revisions,
            None => {
                let revisions = u64::try_from(time()?.as_nanos()).unwrap_or(u64::MAX);
                warnings.push(format!(
                    "--auto-compaction-retention={text} keeps {revisions} revisions, as in etcd: for a duration, set \
                     --auto-compaction-mode=periodic"
                ));
                revisions
            }
        }),
        other => return Err(invalid(format!("unknown auto-compaction-mode {other:?}"))),
    };
    let nothing = [AutoCompaction::Periodic(Duration::ZERO), AutoCompaction::Revisions(0)];
    Ok(Some(kept).filter(|kept| !nothing.contains(kept)))
}

/// The key files that `--auth-token=jwt` names. They sign nothing here, but they have to exist, as in etcd
/// (server/auth/options.go).
#[derive(Debug, Clone, Copy, Default)]
struct JwtKeys<'a> {
    public: &'a str,
    private: &'a str,
    sign_method: &'a str,
}

impl JwtKeys<'_> {
    fn check(&self) -> Result<(), FlagError> {
        let refused = |what: String| invalid(format!("invalid auth options: {what}"));
        let (kind, bits) = self.sign_method.split_at_checked(2).unwrap_or(("", ""));
        let is_secret = match (kind, bits) {
            ("HS", "256" | "384" | "512") => true,
            ("RS" | "PS" | "ES", "256" | "384" | "512") | ("Ed", "DSA") => false,
            _ => return Err(refused(format!("jwt has no sign-method {:?}", self.sign_method))),
        };
        if self.private.is_empty() && (is_secret || self.public.is_empty()) {
            let wanted = if is_secret {
                "a priv-key"
            } else {
                "a pub-key or a priv-key"
            };
            return Err(refused(format!(
                "jwt with sign-method {} needs {wanted}",
                self.sign_method
            )));
        }
        for file in [self.public, self.private].into_iter().filter(|file| !file.is_empty()) {
            let content =
                std::fs::read(file).map_err(|error| refused(format!("cannot read the key {file}: {error}")))?;
            let is_key = match is_secret {
                true => !content.is_empty(),
                false => content.windows(PEM_BEGINS.len()).any(|bytes| bytes == PEM_BEGINS),
            };
            if !is_key {
                return Err(refused(format!("{file} contains no key")));
            }
        }
        Ok(())
    }
}

/// The first characters of a key in PEM.
const PEM_BEGINS: &[u8] = b"-----BEGIN ";

/// Reads the lifetime of login tokens. The tokens are this program's own, whichever type was requested: they are
/// signed, and every member accepts them.
fn token_ttl(given: &EtcdFlagValues, warnings: &mut Vec<String>) -> Result<Duration, FlagError> {
    let usual = match given.number("auth-token-ttl")? {
        0 => EtcdOptions::default().token_ttl,
        seconds => Duration::from_secs(seconds),
    };
    let text = given.text("auth-token");
    let mut parts = text.split(',');
    match parts.next() {
        Some("simple" | "") => Ok(usual),
        Some("jwt") => {
            let mut ttl = usual;
            let mut keys = JwtKeys::default();
            for part in parts {
                match part.split_once('=') {
                    Some(("ttl", text)) => {
                        ttl = parse_duration(text)
                            .ok_or_else(|| invalid(format!("invalid auth options: {text:?} is not a duration")))?;
                    }
                    Some(("pub-key", file)) => keys.public = file,
                    Some(("priv-key", file)) => keys.private = file,
                    Some(("sign-method", method)) => keys.sign_method = method,
                    _ => return Err(invalid(format!("invalid auth options: {part}"))),
                }
            }
            keys.check()?;
            warnings
                .push("--auth-token: tokens are signed by a secret of the cluster, not by the keys given".to_owned());
            Ok(ttl)
        }
        _ => Err(invalid(format!("unknown token type {text:?}"))),
    }
}
