//! Keeps the services that run a build on nodes of its architecture.
//!
//! The architecture is read from the cluster's registry, so a deploy that builds nothing makes the same job as the one before.
//! Rejected: this machine's architecture, which a remote engine or `DOCKER_DEFAULT_PLATFORM` does not build for.

use std::collections::BTreeSet;

use revoada_jobspec::compose::ComposeModel;
use serde_json::{Value, json};

use crate::commands::apps::image::name::{CLUSTER_REGISTRY, ClusterImageName};
use crate::commands::apps::job::api::if_found;
use crate::commands::apps::job::former_version;
use crate::commands::apps::job::input::PreparedJob;
use crate::connect::CommandContext;
use crate::failure::CliError;

/// The services of a project that have `build`.
pub struct BuiltServices(Vec<String>);

impl BuiltServices {
    /// Finds them in a project that still has those sections.
    pub fn of(model: &ComposeModel) -> Self {
        let services = model.tree["services"].as_object().into_iter().flatten();
        let built = services.filter(|(_, service)| !service["build"].is_null());
        Self(built.map(|(name, _)| name.clone()).collect())
    }

    /// Gives a job its last form before it is sent. One that is unchanged since 0.8.0 stays as it is.
    pub async fn complete(
        &self,
        context: &CommandContext,
        model: &ComposeModel,
        prepared: &mut PreparedJob,
    ) -> Result<(), CliError> {
        if Box::pin(former_version::adapt(context, prepared)).await? {
            return Ok(());
        }
        self.constrain(context, model, &mut prepared.job).await
    }

    /// Constrains the groups of `job` that run their images, as far as the registry has those. `model` has the images' names.
    async fn constrain(&self, context: &CommandContext, model: &ComposeModel, job: &mut Value) -> Result<(), CliError> {
        let images = self
            .0
            .iter()
            .filter_map(|name| model.tree["services"][name]["image"].as_str());
        let images: BTreeSet<&str> = images.filter(|image| image.starts_with(CLUSTER_REGISTRY)).collect();
        for image in images {
            if let Ok(name) = ClusterImageName::of(image)
                && let Some(architecture) = if_found(architecture_of(context, &name).await)?.flatten()
            {
                add_constraints(job, image, &architecture);
            }
        }
        Ok(())
    }
}

/// Returns the architecture of an image; none if it has several.
async fn architecture_of(context: &CommandContext, image: &ClusterImageName) -> Result<Option<String>, CliError> {
    let parse = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).unwrap_or_default();
    let ClusterImageName { repository, tag } = image;
    let manifest = Box::pin(context.call(async |client| client.image_manifest(repository, tag).await)).await?;
    let manifest = parse(&manifest);
    let Some(digest) = manifest["config"]["digest"].as_str() else {
        return Ok(None);
    };
    let config = Box::pin(context.call(async |client| client.image_blob(repository, digest).await)).await?;
    let config = parse(&config);
    Ok(config["architecture"]
        .as_str()
        .filter(|name| !name.is_empty())
        .map(str::to_owned))
}

fn add_constraints(job: &mut Value, image: &str, architecture: &str) {
    let constraint = json!({"LTarget": "${attr.cpu.arch}", "Operand": "=", "RTarget": architecture});
    for group in job["TaskGroups"].as_array_mut().into_iter().flatten() {
        let mut tasks = group["Tasks"].as_array().into_iter().flatten();
        let mut constraints = group["Constraints"].as_array().cloned().unwrap_or_default();
        if tasks.any(|task| task["Config"]["image"] == image) && !constraints.contains(&constraint) {
            constraints.push(constraint.clone());
            group["Constraints"] = constraints.into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_groups_that_run_a_build_get_its_architecture_and_only_once() {
        let group = |image: &str| json!({"Tasks": [{"Config": {"image": image}}]});
        let mut job = json!({"TaskGroups": [group("built"), group("postgres")]});
        add_constraints(&mut job, "built", "arm64");
        add_constraints(&mut job, "built", "arm64");
        let expected = json!([{"LTarget": "${attr.cpu.arch}", "Operand": "=", "RTarget": "arm64"}]);
        assert_eq!(job["TaskGroups"][0]["Constraints"], expected);
        assert_eq!(job["TaskGroups"][1], group("postgres"));
    }
}
