//! Cuts the mirrored volumes of a machine off. A process that waits for a stalled one survives SIGKILL.
//!
//! A thread of its own does that, because it opens files on a disk, which may hang.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::Builder;
use std::{fmt, io};

/// Makes all I/O on the machine's mirrored volumes fail. It may block.
pub struct AbortVolumes(pub Box<dyn Fn() + Send>);

impl fmt::Debug for AbortVolumes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AbortVolumes")
    }
}

/// The thread that calls an [`AbortVolumes`].
pub(super) struct VolumeAborter(SyncSender<()>);

impl VolumeAborter {
    pub fn start(abort: AbortVolumes) -> io::Result<Self> {
        let (ask, asked) = sync_channel(1);
        let work = move || asked.iter().for_each(|()| (abort.0)());
        Builder::new().name("mirrors".to_owned()).spawn(work)?;
        Ok(Self(ask))
    }

    /// Asks for a call, and does not wait for it.
    pub fn abort(&self) {
        // One that is still waiting does the same.
        let _ = self.0.try_send(());
    }
}
