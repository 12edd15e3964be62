//! Simulates a cluster through years of failures, with the policy that production runs, in virtual time.
//!
//! [`simulate`] takes a validated declaration, so your own topologies are simulated like the built-in ones;
//! [`simulate_topology`] takes the topology alone. docs/simulate.md explains how to read a [`Report`], and what is not
//! in it.

use revoada_core::error::ErrorKind;

pub use revoada_sim::fleet::faults::{Failing, Happening, Rolling, Wearing};
pub use revoada_sim::fleet::{
    Downtime, Faults, FaultsError, Loss, Losses, NODES_MAX, Options, Report, SimulateError, Slice, Span, YEARS_MAX,
    YEARS_MIN, nodes_least, simulate, simulate_topology, simulate_with, timeline,
};

/// A file with failure rates cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FaultsFileError {
    /// The file cannot be parsed.
    #[error("{name} is not a file of failure rates: {what}")]
    Syntax {
        /// The name of the file.
        name: String,
        /// The error, and its position in the file.
        what: String,
    },
    /// It starts from a profile that does not exist.
    #[error("{name} extends {base}, which is not a profile; the profiles are {}", profiles())]
    UnknownProfile {
        /// The name of the file.
        name: String,
        /// The profile that it names.
        base: String,
    },
    /// A number cannot be a rate.
    #[error("a rate in {name} is invalid")]
    Rate {
        /// The name of the file.
        name: String,
        /// Which one, and why.
        #[source]
        source: FaultsError,
    },
}

impl FaultsFileError {
    /// Always [`ErrorKind::Invalid`].
    pub const fn kind(&self) -> ErrorKind {
        ErrorKind::Invalid
    }
}

/// The names of the profiles, as a list in a sentence.
pub fn profiles() -> String {
    Faults::PROFILES.map(|(name, _)| name).join(", ")
}

/// Reads rates of failures from YAML, or JSON. `name` is what the file is called.
///
/// # Errors
/// [`FaultsFileError`], if the text cannot be parsed, extends an unknown profile, or has a number that is no rate.
pub fn read_faults(name: &str, text: &str) -> Result<Faults, FaultsFileError> {
    let options = serde_saphyr::options! { coerce_quoted_scalars: true };
    let file: revoada_sim::fleet::FaultsFile =
        serde_saphyr::from_str_with_options(text, options).map_err(|source| FaultsFileError::Syntax {
            name: name.to_owned(),
            what: first_line(&source),
        })?;
    let base = file.base.clone().unwrap_or_default();
    let faults = file.into_faults(name).ok_or_else(|| FaultsFileError::UnknownProfile {
        name: name.to_owned(),
        base,
    })?;
    faults.check().map_err(|source| FaultsFileError::Rate {
        name: name.to_owned(),
        source,
    })?;
    Ok(faults)
}

/// Returns the parser's message without its prefix and its excerpt of the file.
fn first_line(error: &serde_saphyr::Error) -> String {
    let text = error.to_string();
    let line = text.lines().next().unwrap_or_default();
    line.trim_start_matches("error: ").to_owned()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use revoada_core::error::ErrorChain;

    use super::*;

    fn refused(text: &str) -> String {
        let error = read_faults("rates.yaml", text).expect_err(text);
        ErrorChain(&error).to_string()
    }

    #[test]
    fn a_file_states_rates_and_may_start_from_a_profile() {
        let faults = read_faults("rates.yaml", "extends: homelab\ncrashes: {mtbf: 7d, mttr: 90s}\n").unwrap();
        let crashes = faults.crashes.unwrap();
        assert_eq!(crashes.mttr, Duration::from_secs(90));
        assert_eq!(faults.disks, Faults::homelab().disks);
        let alone = read_faults("rates.json", r#"{"splits": {"perYear": 2, "duration": "10m"}}"#).unwrap();
        assert_eq!((alone.crashes, alone.splits.unwrap().per_year), (None, 2.0));
        let without = read_faults("rates.yaml", "extends: homelab\ncrashes: null\ndisks:\n").unwrap();
        assert_eq!((without.crashes, without.disks), (None, None));
        assert_eq!(without.machines, Faults::homelab().machines);
    }

    #[test]
    fn the_error_for_an_invalid_rates_file_names_the_problem() {
        for (text, expected) in [
            ("crash: {}", "crash"),
            ("crashes: {mtbf: 7d, mtr: 5m}", "mtr"),
            ("crashes: {mtbf: 7, mttr: 5m}", "number and a unit"),
            ("crashes: {mtbf: 7d}", "mttr"),
            ("extends: homelap", "homelab, datacenter, harsh, none"),
            ("disks: {afr: .nan, mttr: 1d}", "disks.afr"),
            ("disks: {afr: -1, mttr: 1d}", "disks.afr"),
            ("disks: {afr: 0, mttr: 1d}", "`null`"),
            ("crashes: {mtbf: 1s, mttr: 1s}", "crashes.mtbf"),
            ("reboots: {every: 1d, downtime: 20h}", "half"),
            ("[]", "rates.yaml"),
        ] {
            let error = refused(text);
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
