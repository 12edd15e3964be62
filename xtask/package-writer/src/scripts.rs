//! The scripts that package managers run, and the description of the package.
//!
//! An upgrade does not restart the node: a package manager that upgrades all machines at once would stop the cluster. The
//! data stays when the package is removed. Rejected: to delete it on `apt purge`; it may be the last copy.

use super::files::NEEDRESTART;

/// After the package was removed, not when a newer one replaces it.
pub const REMOVED: &str = include_str!("scripts/removed.sh");
/// Before the package is removed, not when a newer one replaces it.
pub const REMOVING: &str = include_str!("scripts/removing.sh");
/// The purpose of the package.
pub const DESCRIPTION: &str = include_str!("scripts/description.txt");

/// After an installation or an upgrade.
pub fn installed() -> String {
    // A link to the script that `revoada install` runs.
    let add_user = include_str!("scripts/add-user.sh");
    format!("{add_user}{}", include_str!("scripts/installed.sh"))
}

/// After dpkg has purged the rule for needrestart, which an installation in `/usr/local` shares.
pub fn purged() -> String {
    let rule = include_str!("scripts/needrestart.conf");
    format!(
        "if [ -f /usr/local/lib/systemd/system/revoada.service ] && [ -d /etc/needrestart/conf.d ]; then\n\
         cat >/{NEEDRESTART} <<'RULE'\n{rule}RULE\nfi\n"
    )
}
