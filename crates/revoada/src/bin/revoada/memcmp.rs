//! Replaces musl's `memcmp`, which compares byte by byte. Each lookup of a key in an ordered map calls it many times.
//!
//! The linker takes this definition instead of the C library's, also for `bcmp`, which calls it.

use std::ffi::{c_int, c_void};
use std::slice;

/// Compares `length` bytes, as ISO C specifies.
///
/// # Safety
///
/// Unless `length` is zero, both pointers are valid for reads of that many bytes.
#[cfg_attr(target_env = "musl", unsafe(no_mangle))]
unsafe extern "C" fn memcmp(left: *const c_void, right: *const c_void, length: usize) -> c_int {
    // C code may pass null with a length of zero, which a slice must not have.
    if length == 0 {
        return 0;
    }
    // SAFETY: The caller guarantees that both are valid for `length` bytes.
    let [left, right] = [left, right].map(|start| unsafe { slice::from_raw_parts(start.cast::<u8>(), length) });
    memx::memcmp(left, right) as c_int
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compare(left: &[u8], right: &[u8]) -> c_int {
        // SAFETY: Both have that length.
        unsafe { memcmp(left.as_ptr().cast(), right[..left.len()].as_ptr().cast(), left.len()) }
    }

    #[test]
    fn the_first_difference_decides_at_every_length_and_alignment() {
        for (length, offset) in (0..=300).flat_map(|length| (0..16).map(move |offset| (length, offset))) {
            // The bytes around the compared ones differ in the other direction.
            let (mut low, mut high) = (vec![0xff; 350], vec![0; 350]);
            let (low, high) = (&mut low[offset..][..length], &mut high[offset * 7 % 16..][..length]);
            low.fill(0x7f);
            high.fill(0x7f);
            assert_eq!(compare(low, high), 0, "{length} bytes from {offset}");
            for at in (0..length).rev() {
                high[at] = 0x80;
                let signs = [compare(low, high), compare(high, low)];
                assert_eq!(signs, [-1, 1], "byte {at} of {length} from {offset}");
                high[at] = 0;
            }
        }
    }
}
