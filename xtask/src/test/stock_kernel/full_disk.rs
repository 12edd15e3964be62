//! The disk of a virtual machine runs full under the writer of a thin volume, by the volume and by another program.

use std::sync::Arc;

use anyhow::{Context, Result};
use test_machines::{Machine, VirtualMachine, Wire};

use super::power_cut::{VIRTUAL, deploy_on_virtual_machine};
use crate::application::servers::{self, shell};

/// Leaves the volume 48 MiB beyond the disk's reserve, and lets it take them. The node must go on, and `rm` must bring them back.
const FILL_BY_VOLUME: &str = r#"
trap 'echo "failed: $BASH_COMMAND" >&2' ERR
mib() { echo $(($(stat -f -c "%$1 * %S" /var/lib/revoada) >> 20)); }
in_db() { revoada exec shop db -- busybox "$@"; }
room() { echo $(($(in_db stat -f -c %a /data) / 256)); }
reserve=$(($(mib b) / 20)); reserve=$((reserve < 128 ? 128 : reserve > 2048 ? 2048 : reserve))
node=$(systemctl show --property MainPID --value revoada)
fallocate -l $(($(mib a) - reserve - 48))M /var/lib/filler
until [ "$(room)" -le 48 ]; do sleep 1; done
in_db sh -c 'busybox yes | busybox dd of=/data/large bs=64k; busybox sync /data/large' >/run/filled 2>&1 || :
cat /run/filled
grep -q 'No space left' /run/filled
test "$(mib a)" -ge $((reserve / 2))
revoada volume mirror enable
in_db rm /data/large
until [ "$(room)" -gt 24 ]; do sleep 1; done
test "$(systemctl show --property MainPID --value revoada)" = "$node"
"#;

/// Takes the rest, with the blocks that ext4 keeps for root.
const FILL_BY_PROGRAM: &str = "cat /dev/zero 2>&1 >>/var/lib/filler | grep 'No space left'";

/// Checks the file system of a copy that gets no more writes, as a mount after a power cut would find it.
const CHECK_COPY: &str = "cp --sparse=always /var/lib/revoada/jobs/mirrors/*/image /var/lib/copy
e2fsck -p -E journal_only /var/lib/copy || :
e2fsck -fn /var/lib/copy";

pub(super) fn fill_the_disk(
    wire: &Arc<Wire>,
    operator: &dyn Machine,
    stock: &mut VirtualMachine<'_>,
) -> Result<String> {
    shell(operator, "sed -i 's/size: [0-9]*MiB, //' compose.yaml")?;
    let writer = deploy_on_virtual_machine(wire, operator)?;

    shell(stock, FILL_BY_VOLUME).context("when the volume fills the disk")?;
    writer.wait_for_more()?;
    writer.check_rows()?;

    shell(stock, FILL_BY_PROGRAM)?;
    let has_left = format!(
        "until revoada ps | grep 'db\\[0\\].* running' | grep -v {}; do sleep 2; done",
        servers::node_name(VIRTUAL)
    );
    shell(operator, &has_left).context("when another program fills the disk")?;
    writer.wait_for_more()?;
    shell(stock, "rm /var/lib/filler")?;
    servers::wait_for_health(stock)?;
    shell(
        stock,
        "until [ \"$(revoada volume list | grep -o 'in sync' | wc -l)\" = 3 ]; do sleep 2; done",
    )?;

    wire.cut(&[VIRTUAL], &[0, 1])?;
    writer.wait_for_more()?;
    shell(stock, CHECK_COPY)?;
    Ok(format!(
        "all {} acknowledged rows are back after a full disk under Linux {}",
        writer.check_rows()?,
        shell(stock, "uname -r")?.trim()
    ))
}
