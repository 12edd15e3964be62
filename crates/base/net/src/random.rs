//! Random bytes from the kernel, and random numbers that need not be secret.
//!
//! Code that the simulation runs gets its randomness from its caller instead.

use std::hash::{BuildHasher as _, RandomState};
use std::io;

use ring::rand::{SecureRandom as _, SystemRandom};

/// Fills `bytes` with random bytes that are fit for keys and tokens.
///
/// # Errors
/// Fails if the kernel provides none.
pub fn fill_random(bytes: &mut [u8]) -> io::Result<()> {
    let filled = SystemRandom::new().fill(bytes);
    filled.map_err(|_| io::Error::other("the kernel's random number generator is unavailable"))
}

/// Returns random bytes that are fit for keys and tokens.
///
/// # Errors
/// Fails if the kernel provides none.
pub fn random_bytes<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    fill_random(&mut bytes)?;
    Ok(bytes)
}

/// Returns a number for jitter or a unique name, never for a secret.
pub fn insecure_random_u64() -> u64 {
    // Each hasher of the standard library has its own keys.
    RandomState::new().hash_one(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_calls_return_different_values() {
        assert_ne!(random_bytes::<16>().unwrap(), random_bytes::<16>().unwrap());
        assert_ne!(insecure_random_u64(), insecure_random_u64());
    }
}
