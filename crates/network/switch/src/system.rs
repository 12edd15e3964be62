//! The system calls that have no safe form: the ioctls of network devices (netdevice(7)), and the offloads of UDP (udp(7)).

use std::ffi::{c_char, c_int, c_short};
use std::io;
use std::mem::{MaybeUninit, zeroed};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::{AsRawFd as _, BorrowedFd};

use rustix::net::SocketAddrAny;
use rustix::net::addr::SocketAddrStorage;

/// The space for one control message with an integer, aligned as its header needs.
type ControlSpace = [u64; 4];

fn checked<T: TryInto<usize>>(result: T) -> io::Result<usize> {
    result.try_into().map_err(|_| io::Error::last_os_error())
}

fn interface_request(name: &str) -> libc::ifreq {
    // SAFETY: the struct has only integers and pointers, for which zero is valid.
    let mut request: libc::ifreq = unsafe { zeroed() };
    for (to, from) in request.ifr_name[..libc::IFNAMSIZ - 1].iter_mut().zip(name.bytes()) {
        *to = from as c_char;
    }
    request
}

/// Makes a descriptor of `/dev/net/tun` a device with virtio headers, which offloads checksums and TCP segmentation.
pub(crate) fn make_tun(device: BorrowedFd<'_>, name: &str) -> io::Result<()> {
    let mut request = interface_request(name);
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI | libc::IFF_VNET_HDR) as c_short;
    let offloads = libc::c_ulong::from(libc::TUN_F_CSUM | libc::TUN_F_TSO4);
    // SAFETY: the first call reads and writes an `ifreq`, and the second one takes a number.
    unsafe {
        checked(libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, &raw mut request))?;
        checked(libc::ioctl(device.as_raw_fd(), libc::TUNSETOFFLOAD, offloads))?;
    }
    Ok(())
}

fn socket_address(address: Ipv4Addr) -> libc::sockaddr {
    let mut data = [0; 14];
    // The port comes first.
    data[2..6].copy_from_slice(&address.octets().map(|byte| byte as c_char));
    libc::sockaddr {
        sa_family: libc::AF_INET as libc::sa_family_t,
        sa_data: data,
    }
}

/// Gives a device its address and its MTU, and brings it up.
pub(crate) fn configure_interface(name: &str, address: Ipv4Addr, netmask: Ipv4Addr, mtu: usize) -> io::Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    let set = |code: libc::c_ulong, fill: &dyn Fn(&mut libc::ifreq)| {
        let mut request = interface_request(name);
        fill(&mut request);
        // SAFETY: each of the codes below reads an `ifreq`, and follows no pointer in it.
        checked(unsafe { libc::ioctl(socket.as_raw_fd(), code as libc::Ioctl, &raw mut request) }).map(drop)
    };
    set(libc::SIOCSIFADDR, &|to| to.ifr_ifru.ifru_addr = socket_address(address))?;
    set(libc::SIOCSIFNETMASK, &|to| {
        to.ifr_ifru.ifru_netmask = socket_address(netmask)
    })?;
    set(libc::SIOCSIFMTU, &|to| to.ifr_ifru.ifru_mtu = mtu as c_int)?;
    let flags = (libc::IFF_UP | libc::IFF_NOARP) as c_short;
    set(libc::SIOCSIFFLAGS, &|to| to.ifr_ifru.ifru_flags = flags)
}

fn set_udp_option(socket: &UdpSocket, option: c_int, value: c_int) -> bool {
    let (pointer, length) = ((&raw const value).cast(), size_of::<c_int>() as libc::socklen_t);
    // SAFETY: the kernel reads an integer of the given length.
    unsafe { libc::setsockopt(socket.as_raw_fd(), libc::SOL_UDP, option, pointer, length) == 0 }
}

/// Lets a socket receive several datagrams of one sender at once, if the kernel can. Returns true if it can send so too.
pub(crate) fn enable_udp_offloads(socket: &UdpSocket) -> bool {
    set_udp_option(socket, libc::UDP_GRO, 1);
    set_udp_option(socket, libc::UDP_SEGMENT, 0)
}

/// Sends `bytes` as datagrams of `datagram_bytes` each; the last one may be shorter.
pub(crate) fn send_segmented(socket: &UdpSocket, to: SocketAddr, bytes: &[u8], datagram_bytes: u16) -> io::Result<()> {
    let (mut to, mut control) = (SocketAddrAny::from(to), ControlSpace::default());
    let mut part = libc::iovec {
        iov_base: bytes.as_ptr().cast_mut().cast(),
        iov_len: bytes.len(),
    };
    // SAFETY: the message points to values that outlive the call, with their lengths. The kernel only reads them. The
    // control message fits into its space.
    unsafe {
        let mut message: libc::msghdr = zeroed();
        (message.msg_name, message.msg_namelen) = (to.as_mut_ptr().cast(), to.addr_len());
        (message.msg_iov, message.msg_iovlen) = (&raw mut part, 1);
        message.msg_control = control.as_mut_ptr().cast();
        message.msg_controllen = libc::CMSG_SPACE(size_of::<u16>() as u32) as _;
        let header = libc::CMSG_FIRSTHDR(&raw const message);
        ((*header).cmsg_level, (*header).cmsg_type) = (libc::SOL_UDP, libc::UDP_SEGMENT);
        (*header).cmsg_len = libc::CMSG_LEN(size_of::<u16>() as u32) as _;
        libc::CMSG_DATA(header).cast::<u16>().write_unaligned(datagram_bytes);
        checked(libc::sendmsg(socket.as_raw_fd(), &raw const message, 0)).map(drop)
    }
}

/// Datagrams of one sender, one after the other in a buffer.
pub(crate) struct ReceivedDatagrams {
    pub from: SocketAddr,
    pub total_bytes: usize,
    /// The length of each but the last; not zero.
    pub datagram_bytes: usize,
}

/// Receives one datagram, or several that the kernel has joined.
pub(crate) fn receive_joined(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<ReceivedDatagrams> {
    let (mut from, mut control) = (MaybeUninit::<SocketAddrStorage>::zeroed(), ControlSpace::default());
    let mut part = libc::iovec {
        iov_base: buffer.as_mut_ptr().cast(),
        iov_len: buffer.len(),
    };
    // SAFETY: the message points to values that outlive the call, with their lengths. Afterwards it has the lengths of
    // the address and of the control messages that the kernel has written.
    unsafe {
        let mut message: libc::msghdr = zeroed();
        (message.msg_name, message.msg_namelen) = (from.as_mut_ptr().cast(), size_of_val(&from) as _);
        (message.msg_iov, message.msg_iovlen) = (&raw mut part, 1);
        (message.msg_control, message.msg_controllen) = (control.as_mut_ptr().cast(), size_of_val(&control) as _);
        let total_bytes = checked(libc::recvmsg(socket.as_raw_fd(), &raw mut message, 0))?;
        let header = libc::CMSG_FIRSTHDR(&raw const message);
        let is_joined =
            !header.is_null() && ((*header).cmsg_level, (*header).cmsg_type) == (libc::SOL_UDP, libc::UDP_GRO);
        let datagram_bytes = match is_joined {
            true => libc::CMSG_DATA(header).cast::<c_int>().read_unaligned() as usize,
            false => total_bytes,
        };
        Ok(ReceivedDatagrams {
            from: SocketAddrAny::new(from, message.msg_namelen).try_into()?,
            total_bytes,
            datagram_bytes: datagram_bytes.max(1),
        })
    }
}
