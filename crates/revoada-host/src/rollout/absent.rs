//! The rollouts of a build without content.

use axum::Router;
use revoada_node::features::NodeFeatures;

use super::{RolloutSurroundings, StartedRollout};

/// Takes part in no rollout.
#[derive(Default)]
pub(crate) struct NoRollout {}

impl NoRollout {
    pub fn added_to(&self, features: &NodeFeatures) -> NodeFeatures {
        features.clone()
    }

    pub fn start(&self, _: RolloutSurroundings<'_>) -> StartedRollout {
        StartedRollout {
            routes: Router::new(),
            task: Box::pin(async {}),
        }
    }
}
