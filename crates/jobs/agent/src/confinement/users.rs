//! The users of tasks, from `/etc/passwd` and `/etc/group`.

use std::fs;

use serde::{Deserialize, Serialize};

/// The user of `exec` tasks.
pub(crate) const NOBODY: &str = "nobody";
/// Its id, and that of its group, on a machine that does not list it.
const NOBODY_ID: u32 = 65_534;

/// A user of this machine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TaskUser {
    /// Its name.
    pub name: String,
    /// Its id.
    pub uid: u32,
    /// Its group.
    pub gid: u32,
    /// Its further groups.
    pub groups: Vec<u32>,
    /// Its home folder.
    pub home: String,
}

impl TaskUser {
    /// Finds a user by its name or its id.
    pub(crate) fn find(user: &str) -> Result<Self, String> {
        let [users, groups] = ["/etc/passwd", "/etc/group"].map(|file| fs::read_to_string(file).unwrap_or_default());
        Self::find_in(user, &users, &groups)
            .ok_or_else(|| format!("user {user:?} does not exist on this node: create it there, or change `user`"))
    }

    fn find_in(user: &str, users: &str, groups: &str) -> Option<Self> {
        let listed = users
            .lines()
            .find_map(|line| match line.split(':').collect::<Vec<_>>()[..] {
                [name, _, uid, gid, _, home, ..] if name == user || uid == user => {
                    Some((name, uid.parse().ok()?, gid.parse().ok()?, home))
                }
                _ => None,
            });
        let id = if user == NOBODY {
            Some(NOBODY_ID)
        } else {
            user.parse().ok()
        };
        // The highest id tells the kernel to change nothing.
        let unlisted = id.filter(|id| *id != u32::MAX).map(|id| (user, id, id, "/"));
        let (name, uid, gid, home) = listed.or(unlisted)?;
        let groups = groups
            .lines()
            .filter_map(|line| match line.split(':').collect::<Vec<_>>()[..] {
                [_, _, gid, members] if members.split(',').any(|member| member == name) => gid.parse::<u32>().ok(),
                _ => None,
            });
        Some(Self {
            name: name.to_owned(),
            uid,
            gid,
            groups: groups.collect(),
            home: home.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_found_by_name_or_id_with_its_groups() {
        let find = |user| {
            TaskUser::find_in(
                user,
                "ana:x:1000:100::/srv/ana:/bin/sh\n",
                "video:x:44:bo,ana\nadm:x:4:\n",
            )
        };
        let ana = find("ana").unwrap();
        assert_eq!((ana.uid, ana.gid, &ana.groups[..]), (1000, 100, &[44][..]));
        assert_eq!(find("1000"), Some(ana));
        assert_eq!(find(NOBODY).unwrap().uid, NOBODY_ID);
        assert_eq!(find("bo"), None);
        assert_eq!(find("4294967295"), None);
    }
}
