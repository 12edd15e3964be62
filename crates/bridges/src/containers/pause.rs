//! The image of the program that holds a Pod's network: it waits forever, and is built here.
//!
//! It is nine bytes of machine code in the smallest file that Linux runs, so it needs no registry, no compiler and no
//! package, and is the same on every machine. Rejected: the pause image of Kubernetes, which has to be fetched before the
//! first Pod can start, also where nothing can be fetched.

/// Name of the image in the engine's store. The number changes with the program.
pub(crate) const IMAGE: &str = "localhost/revoada-pause:1";

/// Path of the program in the image.
pub(crate) const PROGRAM: &str = "/pause";
/// Load address of the program, aligned to the largest page size.
const ADDRESS: u64 = 0x40_0000;
const PAGE: u64 = 0x1_0000;
const HEADERS_BYTES: u64 = 64 + 56;
const BLOCK_BYTES: usize = 512;

/// Returns the machine's number in ELF, and the machine code: wait for a signal, and repeat.
fn program() -> Option<(u16, &'static [u8])> {
    match std::env::consts::ARCH {
        // mov eax, 34 (pause); syscall; jmp back
        "x86_64" => Some((62, &[0xb8, 34, 0, 0, 0, 0x0f, 0x05, 0xeb, 0xf7])),
        // x0..x3 = 0, x8 = 73 (ppoll); svc 0; b back
        "aarch64" => Some((
            183,
            &[
                0x00, 0x00, 0x80, 0xd2, 0x01, 0x00, 0x80, 0xd2, 0x02, 0x00, 0x80, 0xd2, 0x03, 0x00, 0x80, 0xd2, 0x28,
                0x09, 0x80, 0xd2, 0x01, 0x00, 0x00, 0xd4, 0xfa, 0xff, 0xff, 0x17,
            ],
        )),
        _ => None,
    }
}

/// Returns the image's only layer, as a tar file; none on an architecture that has no machine code here.
pub(crate) fn layer() -> Option<Vec<u8>> {
    let (machine, code) = program()?;
    let bytes = HEADERS_BYTES + code.len() as u64;
    let mut elf = Vec::from(b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0");
    let mut put = |bytes: &[u8]| elf.extend_from_slice(bytes);
    // An executable for this architecture, whose code begins right after the headers; one program header, no sections.
    put(&2_u16.to_le_bytes());
    put(&machine.to_le_bytes());
    put(&1_u32.to_le_bytes());
    for number in [ADDRESS + HEADERS_BYTES, 64, 0] {
        put(&number.to_le_bytes());
    }
    put(&0_u32.to_le_bytes());
    for number in [64_u16, 56, 1, 0, 0, 0] {
        put(&number.to_le_bytes());
    }
    // One segment: the whole file, readable and executable.
    put(&1_u32.to_le_bytes());
    put(&5_u32.to_le_bytes());
    for number in [0, ADDRESS, ADDRESS, bytes, bytes, PAGE] {
        put(&number.to_le_bytes());
    }
    put(code);
    Some(tar(&elf))
}

/// Returns a tar file that contains the program.
fn tar(program: &[u8]) -> Vec<u8> {
    let mut header = [0_u8; BLOCK_BYTES];
    let mut put = |at: usize, text: &str| header[at..at + text.len()].copy_from_slice(text.as_bytes());
    put(0, PROGRAM.trim_start_matches('/'));
    put(100, "0000755");
    put(108, "0000000");
    put(116, "0000000");
    put(124, &format!("{:011o}", program.len()));
    put(136, "00000000000");
    put(148, "        ");
    put(156, "0");
    put(257, "ustar\u{0}00");
    let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
    header[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
    let mut tar = header.to_vec();
    tar.extend_from_slice(program);
    // Padded to a whole block, and terminated by two empty ones.
    tar.resize(tar.len().next_multiple_of(BLOCK_BYTES) + 2 * BLOCK_BYTES, 0);
    tar
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;
    use std::process::Command;

    use super::*;

    #[test]
    fn the_program_waits_until_it_is_killed() {
        let folder = tempfile::tempdir().unwrap();
        let layer = layer().unwrap();
        std::fs::write(folder.path().join("layer.tar"), layer).unwrap();
        let unpacked = Command::new("tar")
            .args(["-xf", "layer.tar"])
            .current_dir(&folder)
            .status()
            .unwrap();
        assert!(unpacked.success());
        let program = folder.path().join("pause");
        assert_eq!(program.metadata().unwrap().permissions().mode() & 0o777, 0o755);
        let mut running = Command::new(&program).spawn().unwrap();
        // A program that the machine cannot execute would have exited by now.
        assert!(running.try_wait().unwrap().is_none());
        running.kill().unwrap();
        assert_eq!(running.wait().unwrap().code(), None);
    }
}
