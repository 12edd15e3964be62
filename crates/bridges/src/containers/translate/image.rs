//! Settings of a container that depend on its image, which is known only when the container starts.
//!
//! The unit runs a script for them, around the engine's `run`. So they also hold when systemd starts the container
//! again with a newer image. Rejected: looking at images in this process. It would have to pull them before there is a
//! unit, and may not be there when an image changes.

use std::path::{Component, Path, PathBuf};

use revoada_core::declaration::ContainerRuntime;

use super::quoting::for_shell;
use super::setting::TranslationContext;
use super::spec::{ContainerSpec, PodSpec};
use super::units::said_by;

/// Settings of one container that depend on its image. By default there are none.
#[derive(Debug, Default)]
pub(super) struct ImageSettings {
    /// The user of the image must not be root.
    is_not_root: bool,
    /// Group that replaces the one of the image's user.
    group: Option<u32>,
    /// Working directory that is created if the image lacks it, and an empty folder to copy there.
    working_dir: Option<(PathBuf, PathBuf)>,
}

impl ImageSettings {
    /// Returns the settings of a container; `empty` is the path of an empty folder that exists when it starts.
    pub(super) fn of(spec: &PodSpec, container: &ContainerSpec, runtime: ContainerRuntime, empty: &Path) -> Self {
        let (pod, own) = (&spec.security_context, &container.security_context);
        let is_user_of_image = own.run_as_user.or(pod.run_as_user).is_none();
        // Docker creates the folder by itself.
        let working_dir = container.working_dir.as_deref().map(Path::new);
        let working_dir = working_dir.filter(|path| runtime == ContainerRuntime::Podman && path.is_absolute());
        Self {
            is_not_root: is_user_of_image && own.run_as_non_root.unwrap_or(pod.run_as_non_root),
            group: own.run_as_group.or(pod.run_as_group).filter(|_| is_user_of_image),
            working_dir: working_dir.map(|path| (without_detours(path), empty.to_owned())),
        }
    }

    /// Returns the path of the empty folder that the script needs.
    pub(super) fn needs_folder(&self) -> Option<&Path> {
        self.working_dir.as_ref().map(|(_, empty)| &**empty)
    }

    /// Returns the shell commands that start a container by `run`, the engine's arguments; none if these are enough.
    /// The script may exit if it fails, and continues if it succeeds.
    pub(super) fn script(&self, setting: &TranslationContext, name: &str, run: &[String]) -> Option<String> {
        let engine = |words: &[&str]| for_shell(&setting.engine.command(words.iter().copied()));
        let mut script = String::new();
        let mut start = for_shell(&setting.engine.command(run.iter().cloned()));
        if self.is_not_root || self.group.is_some() {
            script.push_str(&self.user_of_image(setting, name, run));
            // The container must have the image that was looked at.
            let mut pulled = run.to_vec();
            if let Some(pull) = pulled.iter_mut().find(|word| word.starts_with("--pull=")) {
                *pull = "--pull=never".to_owned();
            }
            let mut words = setting.engine.command(pulled);
            let rest = words.split_off(setting.engine.arguments.len() + 2);
            let group = self.group.map(|group| format!(" --user=\"${{user:-0}}:{group}\""));
            start = format!(
                "{}{} {}",
                for_shell(&words),
                group.unwrap_or_default(),
                for_shell(&rest)
            );
        }
        script.push_str(&start);
        if let Some((path, empty)) = &self.working_dir {
            let word = |path: &Path| for_shell(&[path.to_string_lossy().into_owned()]);
            let (path, said) = (word(path), word(&said_by(&setting.folders.run, name)));
            let copy = format!("{} {} {name}:\"$1\"", engine(&["cp"]), word(empty));
            let start = engine(&["start", name]);
            script.push_str(&format!(
                " || {{ code=$?; case $(cat {said}) in *workdir*'does not exist'*) ;; *) exit $code ;; esac; \
                 make() {{ {copy} 2>/dev/null || {{ [ \"${{1%/*}}\" ] && make \"${{1%/*}}\" && {copy}; }}; }}; \
                 make {path} && {start}; }}"
            ));
        }
        (self.is_not_root || self.group.is_some() || self.working_dir.is_some()).then_some(script)
    }

    /// Returns the commands that pull the image and set `$user` to its user, and exit if that is root and must not be.
    fn user_of_image(&self, setting: &TranslationContext, name: &str, run: &[String]) -> String {
        let engine = |words: &[&str]| for_shell(&setting.engine.command(words.iter().copied()));
        let options = run.iter().skip(1).take_while(|word| word.starts_with("--"));
        let image = run.get(1 + options.clone().count()).map_or("", |image| image);
        let is_shared = |word: &&String| {
            let shared = ["--name=", "--label=", "--pull=", "--replace"];
            shared.iter().any(|option| word.starts_with(option))
        };
        let mut create = vec!["create"];
        create.extend(options.filter(is_shared).map(String::as_str));
        let remove: &[&str] = match setting.engine.runtime {
            ContainerRuntime::Podman => {
                create.push("--image-volume=ignore");
                &["rm", name]
            }
            ContainerRuntime::Docker => &["rm", "--volumes", name],
        };
        // An image may have no command of its own; this one is never run.
        create.extend([image, "true"]);
        let inspect = engine(&["inspect", "--format", "{{.Config.User}}", name]);
        let mut script = format!(
            "{} >/dev/null || exit; user=$({inspect}); user=${{user%%:*}}; ",
            engine(&create)
        );
        if self.is_not_root {
            let users = engine(&["cp", &format!("{name}:/etc/passwd"), "-"]);
            script.push_str(&format!(
                "id=$user; case $user in *[!0-9]*) id=$({users} | tar -xOf - | while IFS=: read -r name _ id _ || \
                 [ \"$name\" ]; do if [ \"$name\" = \"$user\" ]; then echo \"$id\"; break; fi; done) ;; esac; \
                 [ \"${{id:-0}}\" -gt 0 ] || {{ echo 'Error: runAsNonRoot is set, and the image runs as root: set \
                 runAsUser, or use another image' >&2; exit 1; }}; "
            ));
        }
        script.push_str(&format!("{} >/dev/null; ", engine(remove)));
        script
    }
}

/// Returns an absolute path without `.`, `..` and repeated slashes.
fn without_detours(path: &Path) -> PathBuf {
    let mut plain = PathBuf::from("/");
    for part in path.components() {
        match part {
            Component::Normal(name) => plain.push(name),
            Component::ParentDir => drop(plain.pop()),
            _ => {}
        }
    }
    plain
}
