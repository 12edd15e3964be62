//! Finds the files of a project as `docker compose` does.

use std::path::{Path, PathBuf};

use revoada_scheduler::StringMap;

use crate::commands::apps::job::compose_document::{ComposeDocument, variables_of_working_folder};
use crate::commands::apps::job::input::ComposeArguments;
use crate::commands::resources::files;
use crate::connect::CommandContext;
use crate::failure::CliError;

/// The names of a project's file and of its override file, in the order of Docker Compose's preference.
const FILE_NAMES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];
const OVERRIDE_NAMES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

/// The result of a search.
#[derive(Debug, Default)]
struct FoundFiles {
    paths: Vec<PathBuf>,
    /// Files that lose against one of those with a preferred name.
    skipped: Vec<PathBuf>,
}

/// Reads the files of `-f`, or else those that it finds, as one project.
pub fn read_project(
    context: &CommandContext,
    given: &[PathBuf],
    arguments: &ComposeArguments,
) -> Result<ComposeDocument, CliError> {
    let mut paths = given.to_vec();
    if paths.is_empty() {
        let here = std::env::current_dir().map_err(|error| CliError::unreadable(Path::new("."), &error))?;
        let found = find(&here, &variables_of_working_folder(arguments));
        let short = |path: &PathBuf| path.strip_prefix(&here).unwrap_or(path).to_owned();
        for path in found.skipped.iter().map(short) {
            let warning = format!(
                "{} is not read, because a file with a preferred name is",
                path.display()
            );
            context.out.warn(&warning);
        }
        paths = found.paths.iter().map(short).collect();
    }
    let Some((first, others)) = paths.split_first() else {
        return Err(
            CliError::invalid("there is no compose.yaml in this folder or in one above it")
                .hint("change to the folder of the application, or pass -f FILE"),
        );
    };
    let (mut project, mut is_compose) = (read(first)?, files::is_compose(first));
    for path in others {
        project.merge(read(path)?);
        is_compose |= files::is_compose(path);
    }
    if !is_compose {
        return Err(not_compose(first));
    }
    Ok(project)
}

fn read(path: &Path) -> Result<ComposeDocument, CliError> {
    let is_job_file = path
        .extension()
        .is_some_and(|extension| extension == "hcl" || extension == "nomad");
    if is_job_file || path.is_dir() {
        return Err(not_compose(path));
    }
    ComposeDocument::read(path)
}

fn not_compose(path: &Path) -> CliError {
    CliError::invalid(format!("{} is not a Compose file with services", files::name(path)))
        .hint("`revoada apply -f FILE --wait` runs Nomad's job files and Kubernetes' manifests")
}

fn find(here: &Path, variables: &StringMap) -> FoundFiles {
    let variable = |name: &str| {
        variables
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    };
    if let Some(list) = variable("COMPOSE_FILE") {
        let listed = list.split(variable("COMPOSE_PATH_SEPARATOR").unwrap_or(":"));
        return FoundFiles {
            paths: listed
                .filter(|path| !path.is_empty())
                .map(|path| here.join(path))
                .collect(),
            skipped: Vec::new(),
        };
    }
    let mut found = FoundFiles::default();
    let has_file = |folder: &&Path| FILE_NAMES.iter().any(|name| folder.join(name).exists());
    if let Some(folder) = here.ancestors().find(has_file) {
        for names in [FILE_NAMES, OVERRIDE_NAMES] {
            let mut present = names.iter().map(|name| folder.join(name)).filter(|path| path.exists());
            found.paths.extend(present.next());
            found.skipped.extend(present);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_folder_has_the_project_and_compose_file_replaces_the_search() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(root.path().join("shop/src")).unwrap();
        for name in [
            "compose.yaml",
            "shop/compose.yml",
            "shop/docker-compose.yml",
            "shop/docker-compose.override.yaml",
            "shop/src/compose.override.yaml",
        ] {
            std::fs::write(root.path().join(name), "").unwrap();
        }
        let (shop, here) = (root.path().join("shop"), root.path().join("shop/src"));
        let found = find(&here, &StringMap::new());
        assert_eq!(
            found.paths,
            ["compose.yml", "docker-compose.override.yaml"].map(|name| shop.join(name))
        );
        assert_eq!(found.skipped, [shop.join("docker-compose.yml")]);
        let variables = [("COMPOSE_FILE", "a:1.yml,/b.yml"), ("COMPOSE_PATH_SEPARATOR", ",")];
        let found = find(
            &here,
            &variables.map(|(name, value)| (name.into(), value.into())).into(),
        );
        assert_eq!(found.paths, [here.join("a:1.yml"), "/b.yml".into()]);
    }
}
