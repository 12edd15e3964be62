//! The rollouts of a build without content.

use std::sync::Arc;

use axum::Router;
use revoada_node::features::NodeFeatures;

use super::{RolloutDependencies, StartedRollout};
use crate::faces::UpgradeFinishCheck;

/// Takes part in no rollout.
#[derive(Default)]
pub(crate) struct NoRollout {}

impl NoRollout {
    pub fn added_to(&self, features: &NodeFeatures) -> NodeFeatures {
        features.clone()
    }

    pub fn finish_check(&self) -> UpgradeFinishCheck {
        Arc::new(|| Box::pin(async { Ok(()) }))
    }

    pub fn start(&self, _: RolloutDependencies<'_>) -> StartedRollout {
        StartedRollout {
            routes: Router::new(),
            task: Box::pin(async {}),
        }
    }
}
