//! `etcd`: runs the drop-in replacement for etcd with this program's APIs and backends. The program also runs this when
//! it is called by the name `etcd`.

use std::process::ExitCode;
use std::sync::Arc;

use clap::Args;
use revoada::node::NodeApis;
use revoada::{Bridges, EtcdOptions, NativeFaces, system};
use revoada_etcd_drop_in::MemberParts;

/// Runs a member of an etcd cluster, with etcd's own flags
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub struct EtcdArguments {
    /// Flags of etcd 3.6; `revoada etcd --help` lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "FLAG")]
    pub arguments: Vec<String>,
}

/// The name by which the program is etcd.
pub const NAME: &str = "etcd";

/// Runs a member with etcd's flags, and returns etcd's exit code.
pub fn main(arguments: &[String]) -> ExitCode {
    system::install_crypto();
    let parts = MemberParts {
        apis,
        backends: Arc::new(Bridges::default()),
        clock_ms: system::clock(),
        entropy: Arc::new(system::entropy),
        runtime: system::node_runtime,
    };
    revoada_etcd_drop_in::main(arguments, &parts)
}

fn apis(etcd: EtcdOptions) -> Arc<dyn NodeApis> {
    Arc::new(NativeFaces { etcd })
}
