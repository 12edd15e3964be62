//! The flags of `ingress enable` for the floating address.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::Args;
use revoada_floating::FloatingSettings;

use crate::failure::CliError;

#[derive(Debug, Args)]
#[command(next_help_heading = "Floating address")]
pub struct FloatingFlags {
    /// A free address of the nodes' network, which moves when its node fails
    #[arg(long, value_name = "IP")]
    address: Option<IpAddr>,
    /// Program that a node runs when it takes the address: PATH ADDRESS
    #[arg(long, value_name = "PATH")]
    takeover_program: Option<PathBuf>,
    /// Forget the earlier address and its program
    #[arg(long)]
    no_address: bool,
}

impl FloatingFlags {
    /// Returns the settings with these changes.
    pub fn apply_to(self, before: Option<FloatingSettings>) -> Result<Option<FloatingSettings>, CliError> {
        let before = before.filter(|_| !self.no_address);
        let address = self.address.or(before.as_ref().map(|before| before.address));
        let takeover_program = self
            .takeover_program
            .or(before.and_then(|before| before.takeover_program));
        let Some(address) = address else {
            return takeover_program.map_or(Ok(None), |_| {
                Err(CliError::invalid("--takeover-program needs --address"))
            });
        };
        let settings = FloatingSettings {
            address,
            takeover_program,
        };
        settings
            .validate()
            .map_err(|invalid| CliError::invalid(invalid.to_string()))?;
        Ok(Some(settings))
    }
}
