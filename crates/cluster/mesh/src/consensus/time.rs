//! The clock by which leases expire: the leader's uptime. Wall clocks are not used, so none has to be right.

use bytes::Bytes;
use openraft::Instant as _;
use revoada_core::machine::ClusterCommand;
use revoada_core::timestamp::milliseconds;

use crate::runtime::{InstantOf, Runtime, elapsed};

/// The time since this node started, by the clock of its runtime.
pub struct Uptime<R: Runtime>(InstantOf<R>);

impl<R: Runtime> Clone for Uptime<R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<R: Runtime> Copy for Uptime<R> {}

impl<R: Runtime> Uptime<R> {
    /// Starts the clock now.
    pub fn begin() -> Self {
        Self(InstantOf::<R>::now())
    }

    /// Returns the uptime in milliseconds.
    pub fn ms(self) -> u64 {
        milliseconds(elapsed::<R>(self.0))
    }

    /// Sets the times in commands that this leader is about to append to its own clock, whichever node sent them.
    /// Returns the batch encoded again, or `None` if no command has a time.
    pub fn stamped(self, commands: &mut [ClusterCommand]) -> Option<Bytes> {
        let now_ms = self.ms();
        let times = commands.iter_mut().filter_map(ClusterCommand::time_mut);
        let stamped = times.map(|time| *time = now_ms).count();
        (stamped > 0).then(|| ClusterCommand::encode_batch(commands))
    }
}
