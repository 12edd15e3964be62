//! A rollout into a cluster whose feature level is below the oldest one that this program serves.
//!
//! This program would have to raise the level, after which no node could go back. So on trial it leaves the level alone, and
//! fails. The old program has decided on the rollout, and knows nothing of this.

use std::path::Path;

use revoada_core::FeatureLevel;
use revoada_core::feature_level::OLDEST_SERVED_VERSION;
use revoada_node::VERSION;
use tokio::time::timeout;

use super::choice::{ChoiceStage, ProgramChoice, ProgramFolder, launcher};
use super::limits::PROBE_WAIT_MAX;
use super::prepare::probe;

/// Returns true if this program does not serve the feature level with this number, because it is too low.
pub(super) const fn is_too_low(level: u32) -> bool {
    level < FeatureLevel::OLDEST_SERVED.number()
}

/// Returns the reason for which the trial fails.
pub(super) fn failure() -> String {
    format!(
        "{VERSION} is rolled out only from {OLDEST_SERVED_VERSION}, after `revoada upgrade finish`: do that first, or \
         stop all nodes and start them with {VERSION}"
    )
}

fn choice_on_trial(programs: &ProgramFolder) -> Option<ProgramChoice> {
    let running = launcher()?.running;
    programs
        .choice()
        .filter(|choice| choice.stage == ChoiceStage::Trying && choice.program == running)
}

/// Returns true if the node with this folder runs this program on trial. Blocks briefly.
pub(crate) fn is_on_trial(folder: &Path) -> bool {
    choice_on_trial(&ProgramFolder::of(folder)).is_some()
}

/// Fails the trial if the program before it is too old, and returns true then: the process has to end, for its launcher to
/// go back. Call it before the node opens its folder, in which it writes files that such a program cannot read.
pub async fn fails_trial_at_once(folder: &Path) -> bool {
    let programs = ProgramFolder::of(folder);
    let (Some(launcher), Some(mut choice)) = (launcher(), choice_on_trial(&programs)) else {
        return false;
    };
    let former = programs.former_program(&choice, launcher);
    let described = timeout(PROBE_WAIT_MAX, probe(&former, &launcher.config)).await;
    if !matches!(described, Ok(Ok(former)) if is_too_low(former.feature_level)) {
        return false;
    }
    choice.fail(failure());
    if let Err(error) = programs.choose(&choice) {
        tracing::warn!(%error, "cannot store why the trial has failed");
    }
    launcher.restart.cancel();
    true
}
