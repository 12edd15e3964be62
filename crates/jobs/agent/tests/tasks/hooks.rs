//! Hooks from outside the agent's crate, which write down their calls.

use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use revoada_agent::{AllocationHook, HookError, HookedAllocation};

/// The calls of the hooks `first`, `second` and `third`.
#[derive(Default)]
pub struct HookJournal {
    calls: Mutex<Vec<String>>,
    /// The call that fails, such as `prepare second`.
    pub failing: Mutex<&'static str>,
}

impl HookJournal {
    pub fn hooks(self: &Arc<Self>) -> Vec<Arc<dyn AllocationHook>> {
        let hook = |name| Arc::new(JournalHook(name, Arc::clone(self))) as Arc<dyn AllocationHook>;
        ["first", "second", "third"].map(hook).into()
    }

    /// Returns the calls since the last time.
    pub fn take(&self) -> String {
        std::mem::take(&mut *self.calls.lock()).join(", ")
    }

    pub fn has(&self, call: &str) -> bool {
        self.calls.lock().iter().any(|known| known == call)
    }

    fn write(&self, call: String) -> Result<(), HookError> {
        let fails = call == *self.failing.lock();
        self.calls.lock().push(call);
        if fails { Err("no room".into()) } else { Ok(()) }
    }
}

struct JournalHook(&'static str, Arc<HookJournal>);

#[async_trait]
impl AllocationHook for JournalHook {
    fn name(&self) -> &'static str {
        self.0
    }

    async fn prepare(&self, _: &HookedAllocation<'_>) -> Result<(), HookError> {
        self.1.write(format!("prepare {}", self.0))
    }

    async fn release(&self, _: &HookedAllocation<'_>) -> Result<(), HookError> {
        self.1.write(format!("release {}", self.0))
    }
}
