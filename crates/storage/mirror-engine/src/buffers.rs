//! Aligned buffers for direct I/O, which are used again and again.
//!
//! The kernel frees memory by writing dirty pages to the volume, so the engine should not need new memory to serve those
//! writes. The pool is filled before the first mount, and the engine's memory is locked.
//!
//! Direct I/O hands the disk one segment for each contiguous piece of memory. A MiB in ordinary pages has up to 256, which
//! can fill the whole queue of a virtual disk. So large buffers are parts of huge pages.

use std::ops::{Deref, DerefMut};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::system;

/// The block size of the volume, and the alignment of direct I/O.
pub(crate) const BLOCK_BYTES: usize = 4096;
/// The largest read or write.
pub(crate) const TRANSFER_BYTES_MAX: usize = 1 << 20;
/// The number of sizes: a block, and each power of two up to the largest transfer.
const CLASSES: usize = (TRANSFER_BYTES_MAX / BLOCK_BYTES).ilog2() as usize + 1;
/// The most memory in unused buffers from the heap.
const HEAP_BYTES_MAX: usize = 4 << 20;
/// The most huge pages, which hold a full window of large writes. The pool maps each when it is first needed, and keeps it.
const HUGE_PAGES_MAX: usize = 6;
/// The shortest buffer that gets a part of a huge page, if one is free.
const LARGE_BYTES_MIN: usize = 256 << 10;

struct Pool {
    /// The unused buffers from the heap, by their class.
    free: [Vec<Vec<u8>>; CLASSES],
    free_bytes: usize,
    /// The unused parts of huge pages. Each holds the largest transfer.
    free_parts: Vec<&'static mut [u8]>,
    huge_pages: usize,
}

static POOL: Mutex<Pool> = Mutex::new(Pool {
    free: [const { Vec::new() }; CLASSES],
    free_bytes: 0,
    free_parts: Vec::new(),
    huge_pages: 0,
});

impl Pool {
    fn take_part(&mut self) -> Option<&'static mut [u8]> {
        if self.free_parts.is_empty() && self.huge_pages < HUGE_PAGES_MAX {
            let (parts, _) = system::map_huge_page().ok()?.as_chunks_mut::<TRANSFER_BYTES_MAX>();
            self.free_parts.extend(parts.iter_mut().map(|part| &mut part[..]));
            self.huge_pages += 1;
        }
        self.free_parts.pop()
    }

    fn take(&mut self, length: usize) -> Option<Memory> {
        if (LARGE_BYTES_MIN..=TRANSFER_BYTES_MAX).contains(&length)
            && let Some(part) = self.take_part()
        {
            return Some(Memory::Huge(part));
        }
        let bytes = self.free.get_mut(class_of(length))?.pop()?;
        self.free_bytes -= bytes.len();
        Some(Memory::Heap(bytes))
    }
}

fn class_of(length: usize) -> usize {
    length.div_ceil(BLOCK_BYTES).next_power_of_two().ilog2() as usize
}

enum Memory {
    /// It has one block more than its class, for the alignment.
    Heap(Vec<u8>),
    Huge(&'static mut [u8]),
}

/// A buffer that begins at a multiple of the block size. Its initial content is arbitrary.
pub(crate) struct Buffer {
    memory: Memory,
    length: usize,
}

impl Buffer {
    pub fn new(length: usize) -> Self {
        let pooled = POOL.lock().take(length);
        let memory = pooled.unwrap_or_else(|| Memory::Heap(vec![0; (BLOCK_BYTES << class_of(length)) + BLOCK_BYTES]));
        Self { memory, length }
    }

    pub fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

/// Fills the pool with buffers whose pages exist.
pub(crate) fn preallocate() {
    let sizes = (0..CLASSES).flat_map(|class| [BLOCK_BYTES << class; 2]);
    let mut buffers: Vec<Buffer> = sizes.chain([TRANSFER_BYTES_MAX; 2]).map(Buffer::new).collect();
    buffers.iter_mut().for_each(|buffer| buffer.fill(1));
}

/// Returns the index of the first byte whose address is a multiple of the block size.
fn aligned_start(bytes: &[u8]) -> usize {
    bytes.as_ptr().addr().wrapping_neg() % BLOCK_BYTES
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        let bytes: &[u8] = match &self.memory {
            Memory::Heap(bytes) => bytes,
            Memory::Huge(part) => part,
        };
        &bytes[aligned_start(bytes)..][..self.length]
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        let bytes: &mut [u8] = match &mut self.memory {
            Memory::Heap(bytes) => bytes,
            Memory::Huge(part) => part,
        };
        let start = aligned_start(bytes);
        &mut bytes[start..][..self.length]
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let (mut pool, class) = (POOL.lock(), class_of(self.length));
        match &mut self.memory {
            Memory::Huge(part) => pool.free_parts.push(std::mem::take(part)),
            Memory::Heap(bytes) if class < CLASSES && pool.free_bytes + bytes.len() <= HEAP_BYTES_MAX => {
                pool.free_bytes += bytes.len();
                pool.free[class].push(std::mem::take(bytes));
            }
            Memory::Heap(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_are_aligned_and_disjoint_also_when_the_huge_pages_run_out() {
        let lengths = [
            1,
            BLOCK_BYTES,
            LARGE_BYTES_MIN,
            TRANSFER_BYTES_MAX,
            TRANSFER_BYTES_MAX + 1,
        ];
        let lengths = lengths.repeat(2 * HUGE_PAGES_MAX);
        // The second round gets the buffers that the first has returned.
        for _ in 0..2 {
            let mut buffers: Vec<Buffer> = lengths.iter().copied().map(Buffer::new).collect();
            (0..).zip(&mut buffers).for_each(|(mark, buffer)| buffer.fill(mark));
            for (mark, (buffer, length)) in (0..).zip(buffers.iter().zip(&lengths)) {
                assert_eq!(buffer.as_ptr().addr() % BLOCK_BYTES, 0);
                assert!(**buffer == vec![mark; *length], "buffer {mark} has other bytes");
            }
        }
        assert_eq!(POOL.lock().huge_pages, HUGE_PAGES_MAX);
    }
}
