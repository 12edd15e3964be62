//! The record of the `HEALTHCHECK` of a Compose service's image. With it, adopting a container needs no call of the engine.

use super::engine::EngineClient;
use super::images::PresentImage;
use super::{blocking, pulled_images, task_files, unwritable, write_private};
use crate::driver::TaskSetupError;
use crate::image_check::ImageCheck;
use crate::task::TaskContext;

/// The file among the agent's files about a task. It has `null` for an image without a check.
const CHECK_FILE: &str = "image-check";

/// Records the check of a task's image. An update in place may ask for it later.
pub(super) async fn record(task: &TaskContext, image: &PresentImage) -> Result<(), TaskSetupError> {
    if !task.of.has_group_names() {
        return Ok(());
    }
    let file = task_files(task).join(CHECK_FILE);
    let text = serde_json::to_string(&image.check).unwrap_or_default();
    blocking(move || write_private(&file, &text).map_err(unwritable)).await
}

/// Returns the recorded check of a task's image.
pub(crate) async fn recorded(task: &TaskContext) -> Option<ImageCheck> {
    if !task.of.has_group_names() {
        return None;
    }
    let text = tokio::fs::read(task_files(task).join(CHECK_FILE)).await.ok()?;
    serde_json::from_slice(&text).ok()
}

/// Returns true for a container that an agent of 0.8.0 has started, and that has no record yet.
pub(super) async fn lacks_record(task: &TaskContext) -> bool {
    task.of.has_group_names() && tokio::fs::metadata(task_files(task).join(CHECK_FILE)).await.is_err()
}

/// Reads the check from the image of a task's container, and records it.
pub(super) async fn inspect(engine: &EngineClient, task: &TaskContext) -> Option<ImageCheck> {
    let image = pulled_images::of_last_start(engine, task).await.ok()??;
    drop(record(task, &image).await);
    image.check
}
