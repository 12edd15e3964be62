//! Lists the namespaces of Kubernetes that `upgrade finish` exempts from the Pod Security level `baseline`.

use revoada_core::error::ErrorKind;

use crate::connect::CommandContext;
use crate::failure::CliError;
use crate::output::{note, printable};

pub async fn list(context: &CommandContext) -> Result<(), CliError> {
    let names = match context.call(async |client| client.privileged_namespaces().await).await {
        // The cluster runs no Kubernetes. A user who may not ask is refused the upgrade too.
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::Unsupported | ErrorKind::Denied
            ) =>
        {
            Vec::new()
        }
        names => names?,
    };
    if !names.is_empty() {
        let lines: String = names.iter().map(|name| format!("\n  {}", printable(name))).collect();
        note(format!(
            "these namespaces get the label pod-security.kubernetes.io/enforce=privileged, because the level baseline \
             would refuse their Pods; their editors can still become root on a node:{lines}"
        ));
    }
    Ok(())
}
