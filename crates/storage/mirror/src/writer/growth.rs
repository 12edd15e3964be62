//! Growing a volume: every copy reserves the space, and only then the writer proposes the size.

use super::Writer;
use super::peer::Stage;
use crate::disk::{DiskTask, Then};
use crate::local::LocalCopy;
use crate::message::Message;
use crate::record::Change;

impl Writer {
    /// Asks the copies that lack the wanted size for it, again after each pause. Returns the change once all have it.
    pub(super) fn change_of_size(&mut self, local: &mut LocalCopy) -> Option<Change> {
        let size_bytes = local.record.wanted_size_bytes;
        if size_bytes <= local.record.size_bytes {
            self.reserve_at_ms = None;
            return None;
        }
        let is_due = self.reserve_at_ms.is_none_or(|at_ms| at_ms <= local.now_ms);
        if is_due {
            self.reserve_at_ms = Some(local.now_ms + local.settings.rest_ms);
        }
        let mut is_reserved = local.stored.size_bytes >= size_bytes;
        if is_due && !is_reserved {
            local.disk.push(DiskTask::Reserve(size_bytes), Then::Grown(None));
        }
        for (copy, peer) in &mut self.peers {
            match peer.stream_from(Stage::Joining) {
                Some(stream) if stream.size_bytes < size_bytes => {
                    is_reserved = false;
                    if is_due {
                        local.send(stream.link, Message::Reserve { size_bytes });
                    }
                }
                Some(_) => {}
                None => is_reserved &= !local.record.in_sync.contains_key(copy),
            }
        }
        is_reserved.then_some(Change::Size(size_bytes))
    }
}
