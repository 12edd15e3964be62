//! The files from which the next agent adopts an allocation.
//!
//! They are not synced. No task outlives a power loss, and the assignment then has the rest. Rejected: a database with
//! a sync for each event, which every start would wait for.

use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;

use revoada_scheduler::{Allocation, JobVersion, TaskPhase, WorkId};
use revoada_system::durable_file::{DurableFile, FileReaders};

use super::board::{AllocationProgress, StoredTask};
use crate::folders;
use crate::task::AllocationContext;

/// The file with the allocation and its job, in the runtime folder.
const ALLOCATION: &str = "allocation.json";
/// The file with its progress.
const PROGRESS: &str = "progress.json";

/// An allocation from which a runner is made.
pub(crate) struct StoredAllocation {
    pub(super) allocation: Arc<Allocation>,
    pub(super) version: Arc<JobVersion>,
    pub(super) progress: AllocationProgress,
    pub(super) has_folder: bool,
}

impl StoredAllocation {
    /// Makes one that has no files here. Its tasks continue from the states that the leader has.
    pub fn new(allocation: &Arc<Allocation>, version: &Arc<JobVersion>) -> Self {
        let mut progress = AllocationProgress {
            health: allocation.state.health.clone(),
            ..AllocationProgress::default()
        };
        for (name, state) in &allocation.state.tasks {
            let mut task = StoredTask {
                state: state.clone(),
                ..StoredTask::default()
            };
            if task.state.phase == TaskPhase::Running {
                task.state.phase = TaskPhase::Pending;
            }
            progress.has_succeeded |= state.started_ns > 0;
            progress.tasks.insert(name.clone(), task);
        }
        Self {
            allocation: Arc::clone(allocation),
            version: Arc::clone(version),
            progress,
            has_folder: false,
        }
    }

    /// Reads the files of an allocation. It blocks.
    pub fn read(agent: &Path, id: WorkId) -> Option<Self> {
        let read = |name| std::fs::read(folders::of_runtime(agent, id).join(name)).ok();
        let (allocation, version): (Arc<Allocation>, _) = serde_json::from_slice(&read(ALLOCATION)?).ok()?;
        let mut stored = Self::new(&allocation, &version);
        if let Some(progress) = read(PROGRESS).and_then(|bytes| serde_json::from_slice(&bytes).ok()) {
            stored.progress = progress;
        }
        stored.has_folder = folders::of_allocation(agent, id).exists();
        (allocation.id == id).then_some(stored)
    }
}

/// The contents that an allocation's files have.
#[derive(Default)]
pub(super) struct AllocationFiles {
    context: Option<Arc<AllocationContext>>,
    progress: Option<AllocationProgress>,
    /// The files are deleted, and are not written again.
    pub is_deleted: bool,
}

impl AllocationFiles {
    /// Returns true if the files have these contents.
    pub fn are_current(&self, context: &Arc<AllocationContext>, progress: &AllocationProgress) -> bool {
        self.is_deleted || self.has_context(context) && self.progress.as_ref() == Some(progress)
    }

    fn has_context(&self, context: &Arc<AllocationContext>) -> bool {
        self.context.as_ref().is_some_and(|saved| Arc::ptr_eq(saved, context))
    }

    /// Writes the files that differ. It blocks. Only the allocation is needed to adopt a task, so a full disk may keep
    /// the progress from being written without an error.
    pub fn save(&mut self, context: Arc<AllocationContext>, progress: AllocationProgress) -> io::Result<()> {
        if self.are_current(&context, &progress) {
            return Ok(());
        }
        let write = |name, bytes: Vec<u8>| {
            let mut file = DurableFile::create(&context.runtime.join(name), FileReaders::Owner)?;
            file.write_all(&bytes)?;
            file.commit_without_sync()
        };
        if !self.has_context(&context) {
            folders::create_private(&context.runtime)?;
            write(
                ALLOCATION,
                serde_json::to_vec(&(&context.allocation, &context.version))?,
            )?;
        }
        self.progress = write(PROGRESS, serde_json::to_vec(&progress)?)
            .is_ok()
            .then_some(progress);
        self.context = Some(context);
        Ok(())
    }
}
