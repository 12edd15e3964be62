//! The files of an installed revoada, in the places where a Linux system looks for them.
//!
//! Packages contain what [`Installation::write`] makes for a folder, and `revoada install` calls it for `/usr/local`, so that
//! both install the same. Rejected: a list of files in the program that builds the packages. It would forget the next one.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use clap::CommandFactory as _;
use clap_complete::Shell;
use revoada_system::durable_file::{self, DurableFile, FileReaders};

use crate::commands::arguments::Arguments;
use crate::failure::CliError;
use crate::local::machine::{remove, service};

const NAME: &str = "revoada";

/// The shells with completions, and the file that each looks for.
const COMPLETIONS: [(Shell, &str); 3] = [
    (Shell::Bash, "share/bash-completion/completions/revoada"),
    (Shell::Zsh, "share/zsh/site-functions/_revoada"),
    (Shell::Fish, "share/fish/vendor_completions.d/revoada.fish"),
];

/// Ubuntu restarts the services whose programs an upgrade has replaced, on all machines at once if they upgrade at once.
const NEEDRESTART: &str = "etc/needrestart/conf.d/revoada.conf";
const NO_RESTART: &str = include_str!("../../../../../packaging/needrestart.conf");

/// The files that the Debian package owns. Its conffiles stay listed until it is purged.
const DPKG_FILE_LIST: &str = "var/lib/dpkg/info/revoada.list";

/// An installation, which may not exist yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Installation {
    /// The folder that stands for `/`.
    root: PathBuf,
    /// The folder of all files, from `root`.
    prefix: &'static str,
}

impl Installation {
    /// The one of this machine's administrator, in `/usr/local`.
    pub fn of_machine() -> Self {
        Self {
            root: "/".into(),
            prefix: "usr/local",
        }
    }

    /// The content of a package, in `/usr`, below the folder `root`.
    pub fn of_package(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            prefix: "usr",
        }
    }

    /// The program.
    pub fn program(&self) -> PathBuf {
        self.at("bin").join(NAME)
    }

    /// The systemd unit.
    pub fn unit(&self) -> PathBuf {
        self.at("lib/systemd/system").join(service::UNIT)
    }

    /// The folder of the manual pages.
    pub fn manual(&self) -> PathBuf {
        self.at("share/man/man1")
    }

    fn at(&self, below: &str) -> PathBuf {
        self.root.join(self.prefix).join(below)
    }

    /// Writes all files, and replaces those of an earlier version. A node that runs keeps its program until it restarts.
    pub fn write(&self) -> Result<(), CliError> {
        self.copy_program()?;
        let program = Path::new("/").join(self.prefix).join("bin").join(NAME);
        service::write_unit(&self.unit(), &program)?;
        for (shell, path) in COMPLETIONS {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Arguments::command(), NAME, &mut script);
            write(&self.at(path), &script)?;
        }
        let needrestart = self.root.join(NEEDRESTART);
        if self.root != Path::new("/") || needrestart.parent().is_some_and(Path::exists) {
            write(&needrestart, NO_RESTART.as_bytes())?;
        }
        self.delete_manual()?;
        let manual = self.manual();
        create_folder(&manual)?;
        clap_mangen::generate_to(Arguments::command(), &manual)
            .map_err(|error| CliError::file(format!("cannot write manual pages to {}", manual.display()), &error))
    }

    /// Copies this program, unless it is the installed one.
    fn copy_program(&self) -> Result<(), CliError> {
        let unreadable = |error: &io::Error| CliError::file("cannot read this program", error);
        let own = std::env::current_exe().map_err(|error| unreadable(&error))?;
        let to = self.program();
        if fs::canonicalize(&to).is_ok_and(|installed| installed == own) {
            return Ok(());
        }
        let mut from = File::open(&own).map_err(|error| unreadable(&error))?;
        create_folder(durable_file::folder_of(&to))?;
        write_program(&mut from, &to).map_err(|error| unwritable(&to, &error))
    }

    /// Deletes the rule for needrestart, which all installations of a machine share, unless dpkg owns it: dpkg does not
    /// install a deleted conffile again.
    pub fn delete_restart_rule(&self) -> Result<(), CliError> {
        let owned = fs::read_to_string(self.root.join(DPKG_FILE_LIST)).unwrap_or_default();
        if owned.lines().any(|line| line.strip_prefix('/') == Some(NEEDRESTART)) {
            return Ok(());
        }
        let path = self.root.join(NEEDRESTART);
        remove(&path, fs::remove_file(&path))
    }

    /// Deletes all files below the prefix but the program. The unit goes last: repeating a failed removal needs it.
    pub fn delete_except_program(&self) -> Result<(), CliError> {
        let completions = COMPLETIONS.map(|(_, path)| self.at(path));
        self.delete_manual()?;
        service::delete_companions(&self.unit())?;
        for path in completions.into_iter().chain([self.unit()]) {
            remove(&path, fs::remove_file(&path))?;
        }
        Ok(())
    }

    /// Deletes the program, as the last step of a removal. Without the unit, it looks like one that an operator has
    /// copied there, so a second `install --remove` keeps it.
    pub fn delete_program(&self) -> Result<(), CliError> {
        let program = self.program();
        remove(&program, fs::remove_file(&program))
            .map_err(|error| error.hint("the rest of revoada is removed; delete this file yourself"))
    }

    fn delete_manual(&self) -> Result<(), CliError> {
        let Ok(pages) = fs::read_dir(self.manual()) else {
            return Ok(());
        };
        for page in pages.flatten() {
            if is_own_page(&page.file_name().to_string_lossy()) {
                remove(&page.path(), fs::remove_file(page.path()))?;
            }
        }
        Ok(())
    }
}

/// A page is named after its command: `revoada.1`, `revoada-up.1`.
fn is_own_page(file: &str) -> bool {
    let command = file.strip_prefix(NAME).and_then(|rest| rest.strip_suffix(".1"));
    command.is_some_and(|command| command.is_empty() || command.starts_with('-'))
}

fn write_program(from: &mut File, to: &Path) -> io::Result<()> {
    let mut file = DurableFile::create(to, FileReaders::Everyone)?;
    io::copy(from, &mut file)?;
    file.file().set_permissions(Permissions::from_mode(0o755))?;
    file.commit()
}

fn write(path: &Path, content: &[u8]) -> Result<(), CliError> {
    create_folder(durable_file::folder_of(path))?;
    durable_file::write(path, content, FileReaders::Everyone).map_err(|error| unwritable(path, &error))
}

fn create_folder(folder: &Path) -> Result<(), CliError> {
    let created = durable_file::create_folder(folder, FileReaders::Everyone);
    created.map_err(|error| CliError::file(format!("cannot create {}", folder.display()), &error))
}

fn unwritable(path: &Path, error: &io::Error) -> CliError {
    CliError::file(format!("cannot write {}", path.display()), error)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(folder: &Path) -> Vec<PathBuf> {
        let mut found = Vec::new();
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            match path.is_dir() {
                true => found.extend(files(&path)),
                false => found.push(path),
            }
        }
        found
    }

    #[test]
    fn the_conffile_of_a_removed_package_is_kept() {
        let root = tempfile::tempdir().unwrap();
        let rule = root.path().join(NEEDRESTART);
        write(&rule, NO_RESTART.as_bytes()).unwrap();
        let list = root.path().join("var/lib/dpkg/info/revoada.list");
        write(&list, format!("/etc\n/{NEEDRESTART}\n").as_bytes()).unwrap();
        Installation::of_package(root.path()).delete_restart_rule().unwrap();
        assert!(rule.exists());
    }

    #[test]
    fn a_program_that_cannot_be_deleted_is_left_to_the_operator() {
        let root = tempfile::tempdir().unwrap();
        let installation = Installation::of_package(root.path());
        fs::create_dir_all(installation.program()).unwrap();
        installation.delete_except_program().unwrap();
        let hint = installation.delete_program().unwrap_err().hint.unwrap();
        assert!(hint.ends_with("delete this file yourself"), "{hint}");
    }

    #[test]
    fn an_installation_is_written_twice_and_deleted_completely() {
        let root = tempfile::tempdir().unwrap();
        let installation = Installation::of_package(root.path());
        installation.write().unwrap();
        let foreign = installation.manual().join("revoadax.1");
        fs::write(&foreign, "").unwrap();
        let stale = installation.manual().join("revoada-former.1");
        fs::write(&stale, "").unwrap();
        installation.write().unwrap();
        assert!(!stale.exists());
        let mode = fs::metadata(installation.program()).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o755);
        let unit = fs::read_to_string(root.path().join("usr/lib/systemd/system/revoada.service")).unwrap();
        assert!(unit.contains("\nExecStart=/usr/bin/revoada node "), "{unit}");
        for name in [
            "revoada.slice",
            "libpod-.scope.d/10-revoada.conf",
            "docker-.scope.d/10-revoada.conf",
        ] {
            assert!(installation.unit().with_file_name(name).is_file(), "{name}");
        }
        assert!(files(root.path()).len() > 50);
        installation.delete_except_program().unwrap();
        installation.delete_program().unwrap();
        assert!(root.path().join(NEEDRESTART).exists());
        installation.delete_restart_rule().unwrap();
        assert_eq!(files(root.path()), [foreign]);
    }
}
