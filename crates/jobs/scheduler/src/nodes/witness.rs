//! The witness of a pair, which gets no work.
//!
//! Work that a node had before it became the witness stays until it is updated or drained, because it may have data there.

use crate::{WorkNode, WorkState};

impl WorkState {
    /// Returns true if the scheduler and the records of the nodes agree that the witness has this name.
    pub fn has_witness(&self, name: Option<&str>) -> bool {
        self.memory.witness.as_deref() == name && self.mismarked_nodes().next().is_none()
    }

    /// Returns true if the node of this name is to be marked.
    pub(crate) fn is_witness(&self, name: &str) -> bool {
        self.memory.witness.as_deref() == Some(name)
    }

    pub(crate) fn set_witness(&mut self, name: Option<String>) {
        self.memory.witness = name;
        for node in self.mismarked_nodes().cloned().collect::<Vec<_>>() {
            let witness = !node.witness;
            self.write_node(WorkNode { witness, ..node });
        }
    }

    fn mismarked_nodes(&self) -> impl Iterator<Item = &WorkNode> {
        let nodes = self.all::<WorkNode>().map(|node| &**node);
        nodes.filter(|node| node.witness != self.is_witness(&node.name))
    }
}
