//! A packet socket (packet(7)) that sends frames about one address, and receives the claims of other machines to it.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd as _, OwnedFd};

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W, sock_filter, sock_fprog, sockaddr_ll, socklen_t};
use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with};

use crate::frames::{self, ARP_SENDER_AT, ETHERTYPE_ARP, ETHERTYPE_IPV6, MacAddress, NDP_TARGET_AT};

/// The most bytes of a frame that are read.
const FRAME_BYTES_MAX: usize = 128;
/// The most frames that are read at a time, so that a flood cannot delay the renewal of the address.
const FRAMES_MAX: usize = 256;

pub(crate) struct PacketSocket {
    socket: OwnedFd,
    own: MacAddress,
    address: IpAddr,
}

/// Returns a program of classic BPF that passes only the frames with these bytes at an offset. Without it, the socket would get a
/// copy of all traffic of IPv6.
fn filter(at: usize, bytes: &[u8]) -> Vec<sock_filter> {
    let instruction = |code: u32, jt: u8, k: u32| sock_filter {
        code: code as u16,
        jt,
        jf: 0,
        k,
    };
    let mut program = Vec::new();
    for (index, word) in bytes.as_chunks::<4>().0.iter().enumerate() {
        program.push(instruction(BPF_LD | BPF_W | BPF_ABS, 0, (at + 4 * index) as u32));
        program.push(instruction(BPF_JMP | BPF_JEQ | BPF_K, 1, u32::from_be_bytes(*word)));
        program.push(instruction(BPF_RET | BPF_K, 0, 0));
    }
    program.push(instruction(BPF_RET | BPF_K, 0, FRAME_BYTES_MAX as u32));
    program
}

fn checked(result: libc::c_int) -> io::Result<()> {
    match result {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

impl PacketSocket {
    /// Opens it on the interface with this index and hardware address. That needs `CAP_NET_RAW`.
    pub fn open(interface: u32, own: MacAddress, address: IpAddr) -> io::Result<Self> {
        let (ethertype, mut instructions) = match address {
            IpAddr::V4(address) => (ETHERTYPE_ARP, filter(ARP_SENDER_AT, &address.octets())),
            IpAddr::V6(address) => (ETHERTYPE_IPV6, filter(NDP_TARGET_AT, &address.octets())),
        };
        // Without a protocol it receives nothing until it is bound, and by then it has its filter.
        let socket = socket_with(
            AddressFamily::PACKET,
            SocketType::RAW,
            SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
            None,
        )?;
        let program = sock_fprog {
            len: instructions.len() as u16,
            filter: instructions.as_mut_ptr(),
        };
        let link = sockaddr_ll {
            sll_family: libc::AF_PACKET as u16,
            sll_protocol: ethertype.to_be(),
            sll_ifindex: interface.cast_signed(),
            sll_hatype: 0,
            sll_pkttype: 0,
            sll_halen: 0,
            sll_addr: [0; 8],
        };
        let (descriptor, program_bytes) = (socket.as_raw_fd(), size_of_val(&program) as socklen_t);
        // SAFETY: the descriptor is open, and each pointer is to a live value of the given size, which the kernel copies. So are
        // the instructions that `program` points to.
        unsafe {
            let option = (&raw const program).cast();
            checked(libc::setsockopt(
                descriptor,
                libc::SOL_SOCKET,
                libc::SO_ATTACH_FILTER,
                option,
                program_bytes,
            ))?;
            checked(libc::bind(
                descriptor,
                (&raw const link).cast(),
                size_of_val(&link) as socklen_t,
            ))?;
        }
        Ok(Self { socket, own, address })
    }

    pub fn announce(&self) -> io::Result<()> {
        self.send(&frames::announcement(self.own, self.address))
    }

    pub fn probe(&self) -> io::Result<()> {
        self.send(&frames::probe(self.own, self.address))
    }

    fn send(&self, frame: &[u8]) -> io::Result<()> {
        match send(&self.socket, frame, SendFlags::empty()) {
            // A full queue loses the frame as the network could.
            Ok(_) | Err(Errno::AGAIN | Errno::NOBUFS) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the last other machine that has claimed the address since the call before. Never blocks.
    pub fn last_claimant(&self) -> Option<MacAddress> {
        let mut frame = [0; FRAME_BYTES_MAX];
        let claims = (0..FRAMES_MAX).map_while(|_| {
            let (length, _) = recv(&self.socket, &mut frame[..], RecvFlags::empty()).ok()?;
            Some(frames::claimant(&frame[..length], self.address))
        });
        claims.flatten().filter(|claimant| *claimant != self.own).last()
    }
}
