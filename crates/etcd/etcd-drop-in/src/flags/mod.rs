//! The flags of etcd 3.6, with Go's syntax, from the command line, the environment or a config file, and their
//! treatment here.
//!
//! Go's flags are not getopt's: one dash or two, and a boolean takes its value behind `=` alone. So they are parsed
//! here, and not by clap, which would refuse scripts that etcd accepts. If there is a config file, etcd uses that
//! source alone; a flag that is also set in the environment is an error.

mod table;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use revoada_core::go_syntax::{parse_bool, parse_duration};
use revoada_core::resource::decode_text;
use serde_json::{Map, Number, Value};
use serde_saphyr::options::DuplicateKeyPolicy;

pub use table::{EtcdFlag, FLAGS, FlagTreatment};
use values::integer;

/// The arguments, the environment or the config file cannot be used, or ask for help.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FlagError {
    /// Help was requested.
    #[error("help")]
    Help,
    /// The arguments cannot be parsed as flags. The text is Go's.
    #[error("{0}")]
    Usage(String),
    /// The flags can be parsed, and are invalid or not supported.
    #[error("{0}")]
    Invalid(String),
}

fn find(name: &str) -> Option<&'static EtcdFlag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

/// The flags that were set, by name, and the warnings about them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EtcdFlagValues {
    values: BTreeMap<&'static str, String>,
    /// The flags from the command line: for an invalid value there, etcd exits with another code than for one in the
    /// environment or in a file.
    arguments: BTreeSet<&'static str>,
    /// All values come from a config file.
    pub in_file: bool,
    /// Warnings for the log, in sentences.
    pub warnings: Vec<String>,
}

impl EtcdFlagValues {
    /// Reads the config file if the arguments or the environment name one, and otherwise the arguments and the
    /// environment.
    ///
    /// # Errors
    /// [`FlagError`] says what is not understood.
    pub fn read(arguments: &[String], environment: &BTreeMap<String, String>) -> Result<Self, FlagError> {
        if let Some(program @ ("gateway" | "grpc-proxy")) = arguments.first().map(String::as_str) {
            return Err(FlagError::Invalid(format!(
                "`etcd {program}` is not supported: give clients the URLs of all members, each of which answers by itself, or \
                 run the {program} of etcd 3.6 itself as their proxy"
            )));
        }
        let mut given = Self::arguments(arguments)?;
        given.check()?;
        if given.switch("version")? {
            return Ok(given);
        }
        let file = given
            .values
            .get("config-file")
            .or_else(|| environment.get("ETCD_CONFIG_FILE"));
        if let Some(path) = file.filter(|path| !path.is_empty()).cloned() {
            given = Self::file(Path::new(&path))?;
        } else {
            given.environment(environment)?;
        }
        given.check()?;
        given.judge()?;
        Ok(given)
    }

    /// Returns true if the flag was set, by any source.
    pub fn has(&self, name: &'static str) -> bool {
        self.values.contains_key(name)
    }

    /// The value of a flag, or its default.
    pub fn text(&self, name: &'static str) -> &str {
        let default = || find(name).map_or("", |flag| flag.default);
        self.values.get(name).map_or_else(default, String::as_str)
    }

    /// The value of a flag, unless it is empty.
    pub fn some(&self, name: &'static str) -> Option<&str> {
        Some(self.text(name)).filter(|value| !value.is_empty())
    }

    /// The value of a switch.
    pub fn switch(&self, name: &'static str) -> Result<bool, FlagError> {
        parse_bool(self.text(name)).ok_or_else(|| self.wrong(name, "parse error"))
    }

    /// The value of a flag as a number.
    pub fn number<T: TryFrom<i128>>(&self, name: &'static str) -> Result<T, FlagError> {
        let number = integer(self.text(name)).ok_or_else(|| self.wrong(name, "parse error"))?;
        T::try_from(number).map_err(|_| self.wrong(name, "value out of range"))
    }

    /// The value of a flag as a duration.
    pub fn duration(&self, name: &'static str) -> Result<Duration, FlagError> {
        parse_duration(self.text(name)).ok_or_else(|| self.wrong(name, "parse error"))
    }

    /// The comma-separated parts of a value, without empty ones and duplicates.
    pub fn list(&self, name: &'static str) -> Vec<String> {
        let mut parts: Vec<String> = Vec::new();
        for part in self
            .text(name)
            .split(',')
            .map(str::trim)
            .filter(|part| !part.is_empty())
        {
            if !parts.iter().any(|known| known == part) {
                parts.push(part.to_owned());
            }
        }
        parts
    }

    /// The error for an invalid value of a flag.
    pub fn wrong(&self, name: &'static str, why: &str) -> FlagError {
        let what = format!("invalid value {:?} for flag -{name}: {why}", self.text(name));
        if self.arguments.contains(name) {
            FlagError::Usage(what)
        } else {
            FlagError::Invalid(what)
        }
    }

    fn arguments(arguments: &[String]) -> Result<Self, FlagError> {
        let mut given = Self::default();
        let mut rest = arguments.iter();
        while let Some(argument) = rest.next() {
            let Some(body) = argument.strip_prefix('-').filter(|body| !body.is_empty()) else {
                return Err(FlagError::Invalid(format!("{argument:?} is not a valid flag")));
            };
            let body = body.strip_prefix('-').unwrap_or(body);
            let (name, value) = match body.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (body, None),
            };
            if name.is_empty() || name.starts_with('-') {
                return Err(FlagError::Usage(format!("bad flag syntax: {argument}")));
            }
            let Some(flag) = find(name) else {
                return Err(match name {
                    "h" | "help" => FlagError::Help,
                    _ => FlagError::Usage(format!("flag provided but not defined: -{name}")),
                });
            };
            let value = match value {
                Some(value) => value,
                None if flag.is_switch => "true".to_owned(),
                None => rest
                    .next()
                    .cloned()
                    .ok_or_else(|| FlagError::Usage(format!("flag needs an argument: -{name}")))?,
            };
            given.values.insert(flag.name, value);
            given.arguments.insert(flag.name);
        }
        Ok(given)
    }

    fn environment(&mut self, environment: &BTreeMap<String, String>) -> Result<(), FlagError> {
        let set = environment.iter().filter(|(_, value)| !value.is_empty());
        for (variable, value) in set {
            let Some(name) = variable.strip_prefix("ETCD_") else {
                continue;
            };
            let name = name.to_ascii_lowercase().replace('_', "-");
            // Container images set it to their etcd version (etcd: `configFromCmdLine`).
            if name == "version" {
                self.warnings
                    .push(format!("cannot set special environment variable {variable}"));
                continue;
            }
            match find(&name) {
                Some(flag) if self.has(flag.name) => {
                    return Err(FlagError::Invalid(format!(
                        "conflicting environment variable {variable:?} is shadowed by corresponding command-line flag \
                         (either unset environment variable or disable flag)"
                    )));
                }
                Some(flag) => drop(self.values.insert(flag.name, value.clone())),
                // The suite of etcd sets it for every member.
                None if name == "unsupported-arch" => {}
                None => self
                    .warnings
                    .push(format!("unrecognized environment variable {variable}")),
            }
        }
        Ok(())
    }

    fn file(path: &Path) -> Result<Self, FlagError> {
        let failed =
            |what: String| FlagError::Invalid(format!("cannot use the config file {}: {what}", path.display()));
        let bytes = std::fs::read(path).map_err(|error| failed(error.to_string()))?;
        let text = decode_text(&bytes).map_err(|error| failed(error.to_string()))?;
        // As in etcd, a key that is given twice has its last value.
        let options = serde_saphyr::options! { duplicate_keys: DuplicateKeyPolicy::LastWins };
        let tree: Value =
            serde_saphyr::from_str_with_options(&text, options).map_err(|error| failed(error.to_string()))?;
        let mut given = Self {
            in_file: true,
            ..Self::default()
        };
        let fields = match tree {
            Value::Object(fields) => fields,
            Value::Null => return Ok(given),
            _ => return Err(failed("it is not a mapping".to_owned())),
        };
        for (key, value) in fields {
            let section = match key.as_str() {
                "client-transport-security" => Some(""),
                "peer-transport-security" => Some("peer-"),
                "socket-options" => Some("socket-"),
                "discovery-config" => Some("discovery-"),
                _ => None,
            };
            match (section, value) {
                (Some(prefix), Value::Object(fields)) => given.section(&key, prefix, &fields).map_err(failed)?,
                (Some(_), Value::Null) => {}
                (Some(_), _) => return Err(failed(format!("invalid {key}"))),
                // Many files have the value `proxy` from etcd's former sample. It counts only with `discovery`.
                (None, _) if key == "discovery-fallback" => {}
                (None, value) => given.field(&key, &value).map_err(failed)?,
            }
        }
        Ok(given)
    }

    /// Reads the fields of the section `key`, whose flags begin with `prefix`.
    fn section(&mut self, key: &str, prefix: &str, fields: &Map<String, Value>) -> Result<(), String> {
        let has_ca = fields.get("trusted-ca-file").is_some_and(|file| !is_empty(file));
        for (field, value) in fields.iter().filter(|(_, value)| !is_empty(value)) {
            let name = match field.as_str() {
                "allowed-cn" => "cert-allowed-cn",
                "allowed-hostname" if prefix.is_empty() => "client-cert-allowed-hostname",
                "allowed-hostname" => "cert-allowed-hostname",
                field => field,
            };
            let name = format!("{prefix}{name}");
            if find(&name).is_some() {
                self.field(&name, value)?;
                continue;
            }
            // These settings restrict access, so an unknown one is ignored only if it would add no restriction. With
            // trusted CAs, every client needs a certificate of them.
            let is_covered = has_ca && matches!(field.as_str(), "ca-file" | "peer-client-cert-auth");
            if !is_covered && *value != Value::Bool(false) {
                return Err(format!("{field} of {key} is not supported"));
            }
            self.warnings
                .push(format!("the config file has {field} in {key}, which is ignored"));
        }
        Ok(())
    }

    fn field(&mut self, name: &str, value: &Value) -> Result<(), String> {
        let Some(flag) = find(name) else {
            self.warnings
                .push(format!("the config file has {name}, which is not a flag of etcd 3.6"));
            return Ok(());
        };
        let text = match value {
            Value::Null => return Ok(()),
            // An empty string leaves the default, as if the field were missing.
            Value::String(text) if text.is_empty() => return Ok(()),
            Value::String(text) => text.clone(),
            // In a file durations are numbers of nanoseconds.
            Value::Number(number) if flag.is_duration() => format!("{}ns", number_text(number)),
            Value::Number(number) => number_text(number),
            Value::Bool(_) => value.to_string(),
            Value::Array(items) => {
                let texts = items
                    .iter()
                    .map(|item| item.as_str().map_or_else(|| item.to_string(), str::to_owned));
                texts.collect::<Vec<_>>().join(",")
            }
            Value::Object(_) => return Err(format!("{name} is a mapping")),
        };
        self.values.insert(flag.name, text);
        Ok(())
    }

    /// Refuses values that etcd would not parse, also those of flags that are ignored here.
    fn check(&self) -> Result<(), FlagError> {
        let flags = self
            .values
            .iter()
            .filter_map(|(name, value)| Some((find(name)?, value)));
        for (flag, value) in flags {
            values::check(flag, value).map_err(|why| self.wrong(flag.name, &why))?;
        }
        Ok(())
    }

    /// Warns of flags that are ignored, and refuses those that it would be wrong to ignore.
    fn judge(&mut self) -> Result<(), FlagError> {
        for (name, value) in &self.values {
            let Some(flag) = find(name).filter(|flag| !same(flag, value)) else {
                continue;
            };
            match flag.treatment {
                FlagTreatment::Honoured => {}
                FlagTreatment::Ignored(why) => self.warnings.push(format!("--{name} is ignored: {why}")),
                FlagTreatment::Refused(why) => {
                    return Err(FlagError::Invalid(format!("--{name} is not supported: {why}")));
                }
            }
        }
        Ok(())
    }
}

/// Writes a number without an exponent, and a whole one without a fraction: Helm renders 8 GiB as `8.589934592e+09`.
fn number_text(number: &Number) -> String {
    let float = number.as_f64().filter(|_| number.is_f64());
    float.map_or_else(|| number.to_string(), |float| float.to_string())
}

/// Returns true for a field of a config file that sets nothing.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Object(fields) => fields.values().all(is_empty),
        Value::Array(items) => items.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Returns true if a value means the same as the flag's default.
fn same(flag: &EtcdFlag, value: &str) -> bool {
    let default = flag.default;
    value == default
        || (flag.is_switch && parse_bool(value) == parse_bool(default))
        || (default.is_empty() && value == "0")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(arguments: &[&str], environment: &[(&str, &str)]) -> Result<EtcdFlagValues, FlagError> {
        let arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
        let environment = environment.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
        EtcdFlagValues::read(&arguments, &environment.collect())
    }

    #[test]
    fn flags_are_parsed_like_gos_flag_package() {
        let given = read(
            &[
                "-name",
                "a",
                "--data-dir=d",
                "--auto-tls",
                "--strict-reconfig-check=false",
            ],
            &[],
        )
        .unwrap();
        assert_eq!((given.text("name"), given.text("data-dir")), ("a", "d"));
        assert_eq!(
            (given.switch("auto-tls"), given.switch("strict-reconfig-check")),
            (Ok(true), Ok(false))
        );
        assert_eq!(given.number::<u64>("snapshot-count"), Ok(10_000));
        assert!(!given.has("snapshot-count") && given.warnings.is_empty());
        let usage = |arguments: &[&str]| match read(arguments, &[]) {
            Err(FlagError::Usage(what)) => what,
            other => panic!("{arguments:?}: {other:?}"),
        };
        assert!(usage(&["--nam", "a"]).contains("not defined: -nam"));
        assert!(usage(&["--name"]).contains("needs an argument"));
        assert!(usage(&["---name=a"]).contains("bad flag syntax"));
        assert_eq!(read(&["--help"], &[]), Err(FlagError::Help));
        assert!(matches!(read(&["run"], &[]), Err(FlagError::Invalid(_))));
        assert!(usage(&["--auto-tls=yes"]).contains("invalid value \"yes\" for flag -auto-tls"));
    }

    #[test]
    fn environment_variables_set_flags_that_are_not_on_the_command_line() {
        let given = read(
            &["--name=a"],
            &[("ETCD_DATA_DIR", "d"), ("ETCD_NONSENSE", "1"), ("HOME", "/")],
        )
        .unwrap();
        assert_eq!(given.text("data-dir"), "d");
        assert!(given.warnings[0].contains("ETCD_NONSENSE"), "{:?}", given.warnings);
        let conflict = read(&["--name=a"], &[("ETCD_NAME", "b")]).unwrap_err();
        assert!(conflict.to_string().contains("shadowed"), "{conflict}");
        // Container images of etcd set this variable to their version.
        let versioned = read(&["--name=a"], &[("ETCD_VERSION", "v3.6.16")]).unwrap();
        assert_eq!(versioned.switch("version"), Ok(false));
        assert!(
            versioned.warnings[0].contains("ETCD_VERSION"),
            "{:?}",
            versioned.warnings
        );
    }

    #[test]
    fn a_config_file_makes_flags_and_environment_variables_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etcd.yaml");
        let text = "name: f\nquota-backend-bytes: 42\nlog-outputs: [stderr, x.log]\nclient-transport-security:\n  \
                    cert-file: c\n  client-cert-auth: true\npeer-transport-security:\n  auto-tls: true\n\
                    watch-progress-notify-interval: 5000000000\nnonsense: 1\n";
        std::fs::write(&path, text).unwrap();
        let file = path.to_string_lossy().into_owned();
        let given = read(&["--name=a", "--config-file", &file], &[("ETCD_DATA_DIR", "d")]).unwrap();
        assert_eq!(
            (given.text("name"), given.text("data-dir"), given.text("cert-file")),
            ("f", "", "c")
        );
        assert_eq!(given.list("log-outputs"), ["stderr", "x.log"]);
        assert_eq!(given.text("watch-progress-notify-interval"), "5000000000ns");
        assert_eq!(given.number::<i64>("quota-backend-bytes"), Ok(42));
        assert_eq!(
            (given.switch("client-cert-auth"), given.switch("peer-auto-tls")),
            (Ok(true), Ok(true))
        );
        assert_eq!(given.switch("auto-tls"), Ok(false));
        assert!(given.warnings[0].contains("nonsense"), "{:?}", given.warnings);
        let named = |section: &str| {
            let text = format!("{section}-transport-security:\n  client-cert-auth: true\n  allowed-cn: [root, a]\n");
            std::fs::write(&path, text).unwrap();
            read(&["--config-file", &file], &[])
        };
        assert_eq!(named("peer").unwrap().list("peer-cert-allowed-cn"), ["root", "a"]);
        let refused = named("client").unwrap_err().to_string();
        assert!(refused.contains("allowed-cn"), "{refused}");
        let empty = "initial-cluster-state: ''\nlisten-peer-urls: ''\ndiscovery-config:\n  endpoints: []\n  secure: {cert: ''}\n";
        std::fs::write(&path, empty).unwrap();
        let given = read(&["--config-file", &file], &[]).unwrap();
        assert_eq!(given.text("initial-cluster-state"), "new");
        assert!(!given.has("listen-peer-urls") && given.warnings.is_empty(), "{given:?}");
        for (text, named) in [
            (
                "discovery-config:\n  endpoints: ['http://a:2379']\n  token: t\n",
                "discovery-endpoints",
            ),
            ("socket-options:\n  reuse-port: true\n", "socket-reuse-port"),
        ] {
            std::fs::write(&path, text).unwrap();
            let refused = read(&["--config-file", &file], &[]).unwrap_err().to_string();
            assert!(refused.contains(named), "{refused}");
        }
        let missing = read(&["--config-file=/nowhere.yaml"], &[]).unwrap_err();
        assert!(missing.to_string().contains("/nowhere.yaml"), "{missing}");
    }

    #[test]
    fn a_config_file_may_have_fields_that_etcd_ignores_unless_that_would_open_access() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etcd.yaml");
        let of = |text: &str| {
            std::fs::write(&path, text).unwrap();
            read(&["--config-file", &path.to_string_lossy()], &[])
        };
        let given = of("name: a\nname: b\ndiscovery-fallback: proxy\nquota-backend-bytes: 8.589934592e+09\n").unwrap();
        assert_eq!(given.text("name"), "b");
        assert_eq!(given.number::<i64>("quota-backend-bytes"), Ok(8 << 30));
        for field in ["ca-file: ca.pem", "peer-client-cert-auth: true"] {
            let given = of(&format!(
                "peer-transport-security: {{ {field}, trusted-ca-file: ca.pem }}"
            ))
            .unwrap();
            assert!(given.warnings[0].contains("ignored"), "{given:?}");
            of(&format!("peer-transport-security: {{ {field} }}")).unwrap_err();
        }
        of("peer-transport-security: { peer-client-cert-auth: false }").unwrap();
    }

    #[test]
    fn flags_without_effect_cause_a_warning_and_unsupported_ones_are_refused() {
        let given = read(
            &["--max-wals=9", "--enable-pprof", "--pre-vote=true", "--max-snapshots=5"],
            &[],
        )
        .unwrap();
        assert_eq!(given.warnings.len(), 2, "{:?}", given.warnings);
        for refused in ["--discovery-srv=example.org", "--socket-reuse-port"] {
            let error = read(&[refused], &[]).unwrap_err();
            let name = refused.split('=').next().unwrap();
            assert!(error.to_string().contains(name), "{error}");
        }
        read(&["--discovery-srv=", "--host-whitelist=*"], &[]).unwrap();
        let of_old_scripts = read(&["--force", "--snapshot=true", "--cluster-active-size=5", "--v=2"], &[]).unwrap();
        assert_eq!(of_old_scripts.warnings.len(), 4, "{:?}", of_old_scripts.warnings);
    }

    #[test]
    fn values_of_flags_without_effect_are_still_validated() {
        for (name, value, why) in [
            ("max-wals", "abc", "parse error"),
            ("enable-pprof", "yes", "parse error"),
            ("corrupt-check-time", "5", "parse error"),
            ("feature-gates", "Foo=true", "unrecognized feature gate: Foo"),
            ("feature-gates", "CompactHashCheck", "missing bool value"),
            ("v2-deprecation", "soon", "invalid value"),
            ("listen-metrics-urls", "here", "is not a URL"),
        ] {
            // As an argument it cannot be read, and elsewhere it does not fit: etcd ends with 2, and with 1.
            let argument = read(&[&format!("--{name}={value}")], &[]).unwrap_err();
            assert!(
                matches!(&argument, FlagError::Usage(what) if what.contains(why)),
                "{argument:?}"
            );
            let variable = format!("ETCD_{}", name.to_ascii_uppercase().replace('-', "_"));
            let variable = read(&[], &[(&variable, value)]).unwrap_err();
            assert!(
                matches!(&variable, FlagError::Invalid(what) if what.contains(why)),
                "{variable:?}"
            );
        }
        read(&["--feature-gates=CompactHashCheck=true,AllAlpha=false"], &[]).unwrap();
        let proxy = read(&["--discovery-fallback=proxy"], &[]).unwrap_err();
        assert!(matches!(proxy, FlagError::Invalid(_)), "{proxy:?}");
    }

    #[test]
    fn the_gateway_and_grpc_proxy_subcommands_are_refused_with_an_alternative() {
        for program in ["gateway", "grpc-proxy"] {
            let refused = read(&[program, "start", "--endpoints=a:1"], &[])
                .unwrap_err()
                .to_string();
            assert!(
                refused.contains(program) && refused.contains("URLs of all members"),
                "{refused}"
            );
        }
    }
}
