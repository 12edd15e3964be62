//! Aligned buffers for direct I/O, which are used again and again.
//!
//! The kernel frees memory by writing dirty pages to the volume, so the engine should not need new memory to serve those
//! writes. The pool is filled before the first mount, and the engine's memory is locked.

use std::ops::{Deref, DerefMut};

use bytes::Bytes;
use parking_lot::Mutex;

/// The block size of the volume, and the alignment of direct I/O.
pub(crate) const BLOCK_BYTES: usize = 4096;
/// The largest read or write.
pub(crate) const TRANSFER_BYTES_MAX: usize = 1 << 20;
/// The number of sizes: a block, and each power of two up to the largest transfer.
const CLASSES: usize = (TRANSFER_BYTES_MAX / BLOCK_BYTES).ilog2() as usize + 1;
/// The most memory in unused buffers.
const POOL_BYTES_MAX: usize = 12 << 20;

struct Pool {
    free: [Vec<Vec<u8>>; CLASSES],
    bytes: usize,
}

static POOL: Mutex<Pool> = Mutex::new(Pool {
    free: [const { Vec::new() }; CLASSES],
    bytes: 0,
});

/// A buffer that begins at a multiple of the block size. Its initial content is arbitrary.
pub(crate) struct Buffer {
    memory: Vec<u8>,
    class: usize,
    start: usize,
    length: usize,
}

impl Buffer {
    pub fn new(length: usize) -> Self {
        let class = length.div_ceil(BLOCK_BYTES).next_power_of_two().ilog2() as usize;
        let pooled = {
            let mut pool = POOL.lock();
            let memory = pool.free.get_mut(class).and_then(Vec::pop);
            memory.inspect(|memory| pool.bytes -= memory.len())
        };
        let memory = pooled.unwrap_or_else(|| vec![0; (BLOCK_BYTES << class) + BLOCK_BYTES]);
        let start = memory.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
        Self {
            memory,
            class,
            start,
            length,
        }
    }

    pub fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

/// Fills the pool with buffers whose pages exist.
pub(crate) fn preallocate() {
    let sizes = (0..CLASSES).flat_map(|class| [BLOCK_BYTES << class; 2]);
    let mut buffers: Vec<Buffer> = sizes.chain([TRANSFER_BYTES_MAX; 4]).map(Buffer::new).collect();
    buffers.iter_mut().for_each(|buffer| buffer.fill(1));
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[self.start..self.start + self.length]
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..self.start + self.length]
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let mut pool = POOL.lock();
        if self.class < CLASSES && pool.bytes + self.memory.len() <= POOL_BYTES_MAX {
            pool.bytes += self.memory.len();
            pool.free[self.class].push(std::mem::take(&mut self.memory));
        }
    }
}
