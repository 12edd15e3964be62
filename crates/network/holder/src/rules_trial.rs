//! The hidden command `revoada task rules-trial`: sets a holder's rules in a network that ends with this process.
//!
//! The kernel loads the modules that the rules need, so this finds those that are missing. Rejected: looking for their
//! files, which a kernel with built-in modules lacks.

use std::io;
use std::net::Ipv4Addr;
use std::process::ExitCode;

use revoada_system::helper;
use rustix::thread::UnshareFlags;

use crate::balancer;
use crate::firewall::EngineNetwork;
use crate::nftables::open_netfilter;
use crate::tables::{NetworkSettings, ServiceRule, ServiceTable, ServiceTarget};

/// The exit code of a process that may not have a network of its own. The container engine may still create one.
pub const NOT_PERMITTED: u8 = 3;

/// Runs the trial. No thread may run yet.
pub(crate) fn main() -> ExitCode {
    let entered = helper::unshare(UnshareFlags::NEWNET);
    let entered = entered.or_else(|_| helper::unshare(UnshareFlags::NEWUSER | UnshareFlags::NEWNET));
    match entered.map(|()| set_rules()) {
        Ok(Ok(())) => ExitCode::SUCCESS,
        Ok(Err(error)) if error.kind() != io::ErrorKind::PermissionDenied => {
            eprintln!("nftables refuses the rules of containers: {error}");
            ExitCode::FAILURE
        }
        Ok(Err(error)) | Err(error) => {
            eprintln!("the node may not create a network to try them: {error}");
            ExitCode::from(NOT_PERMITTED)
        }
    }
}

/// Sets the rules of an internal network with a service of two replicas, which have every kind of expression.
fn set_rules() -> io::Result<()> {
    let socket = open_netfilter()?;
    let settings = NetworkSettings {
        is_internal: true,
        ..NetworkSettings::default()
    };
    EngineNetwork::of(&[]).close(&settings, &socket)?;
    balancer::prepare(&socket)?;
    let address = Ipv4Addr::LOCALHOST;
    let rule = ServiceRule {
        targets: vec![ServiceTarget { address, port: None }; 2],
        ..ServiceRule::default()
    };
    balancer::apply(&socket, &mut ServiceTable::new(), [(address, Some(vec![rule]))].into())
}
