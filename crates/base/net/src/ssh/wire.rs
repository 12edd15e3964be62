//! The data types of SSH's protocols (RFC 4251, section 5).

use super::SshError;

/// The bytes of a message that are not read yet.
pub(super) struct SshReader<'a>(pub &'a [u8]);

impl<'a> SshReader<'a> {
    pub fn bytes(&mut self, count: usize) -> Result<&'a [u8], SshError> {
        let (bytes, rest) = self.0.split_at_checked(count).ok_or(SshError::Format)?;
        self.0 = rest;
        Ok(bytes)
    }

    pub fn uint32(&mut self) -> Result<u32, SshError> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or(SshError::Format)?;
        self.0 = rest;
        Ok(u32::from_be_bytes(*bytes))
    }

    pub fn string(&mut self) -> Result<&'a [u8], SshError> {
        let length = self.uint32()?;
        self.bytes(length as usize)
    }

    /// Reads an `mpint` that is not negative, and returns it without leading zeros.
    pub fn number(&mut self) -> Result<&'a [u8], SshError> {
        match self.string()? {
            [0x80..=0xff, ..] => Err(SshError::Format),
            number => Ok(trimmed(number)),
        }
    }

    /// Returns an error if bytes are left.
    pub fn end(&self) -> Result<(), SshError> {
        self.0.is_empty().then_some(()).ok_or(SshError::Format)
    }
}

/// Encodes each part as a `string`.
pub(super) fn strings(parts: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for part in parts {
        bytes.extend(u32::try_from(part.len()).unwrap_or(u32::MAX).to_be_bytes());
        bytes.extend_from_slice(part);
    }
    bytes
}

/// Encodes an unsigned big-endian number as an `mpint`.
pub(super) fn mpint(number: &[u8]) -> Vec<u8> {
    match trimmed(number) {
        number @ [0x80..=0xff, ..] => strings(&[&[&[0][..], number].concat()]),
        number => strings(&[number]),
    }
}

/// Returns a big-endian number without its leading zeros.
pub(super) fn trimmed(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

/// Returns a big-endian number in exactly `length` bytes.
pub(super) fn padded(number: &[u8], length: usize) -> Result<Vec<u8>, SshError> {
    let mut bytes = vec![0; length.checked_sub(number.len()).ok_or(SshError::Format)?];
    bytes.extend_from_slice(number);
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_a_leading_zero_only_before_a_high_bit() {
        assert_eq!(mpint(&[0, 0]), [0, 0, 0, 0]);
        assert_eq!(mpint(&[0, 0x7f]), [0, 0, 0, 1, 0x7f]);
        assert_eq!(mpint(&[0x80]), [0, 0, 0, 2, 0, 0x80]);
        assert_eq!(SshReader(&mpint(&[0x80])).number().unwrap(), [0x80]);
        assert!(SshReader(&[0, 0, 0, 1, 0x80]).number().is_err());
        assert!(SshReader(&[0xff, 0xff, 0xff, 0xff, 1]).string().is_err());
    }
}
