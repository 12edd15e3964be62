//! The Ethernet frames that claim an address and ask for it: ARP (RFC 5227) and NDP (RFC 4861 and 4862).

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Serialize};

pub(crate) const ETHERTYPE_ARP: u16 = 0x0806;
pub(crate) const ETHERTYPE_IPV6: u16 = 0x86dd;
/// The start of an ARP packet: Ethernet, IPv4, and the lengths of their addresses.
const ARP_KINDS: [u8; 6] = [0, 1, 8, 0, 6, 4];
const ARP_REQUEST: [u8; 2] = [0, 1];
const ICMPV6: u8 = 58;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// The hop limit of NDP. A router would have lowered it, so it proves that the sender is on the link.
const ON_LINK: u8 = 255;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// The offset in a frame of the sender's address in ARP.
pub(crate) const ARP_SENDER_AT: usize = 28;
/// The offset in a frame of the target of an advertisement.
pub(crate) const NDP_TARGET_AT: usize = 62;

/// The hardware address of an Ethernet interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MacAddress(pub [u8; 6]);

impl fmt::Display for MacAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.map(|byte| format!("{byte:02x}")).join(":"))
    }
}

/// Returns the frame that makes the neighbours send the packets for `address` to `own`.
pub(crate) fn announcement(own: MacAddress, address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => arp_request(own, address, address),
        IpAddr::V6(address) => {
            // The flag Override, and the option with the target's hardware address.
            let message = [
                &[ADVERTISEMENT, 0, 0, 0, 0x20, 0, 0, 0][..],
                &address.octets(),
                &[2, 1],
                &own.0,
            ];
            ndp(own, address, ALL_NODES, message.concat())
        }
    }
}

/// Returns the frame that asks whether a machine has `address`. It changes no neighbour's cache.
pub(crate) fn probe(own: MacAddress, address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => arp_request(own, Ipv4Addr::UNSPECIFIED, address),
        IpAddr::V6(address) => {
            let solicited = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0).to_bits() | address.to_bits() & 0xff_ffff;
            let message = [&[SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..], &address.octets()];
            ndp(own, Ipv6Addr::UNSPECIFIED, solicited.into(), message.concat())
        }
    }
}

/// Returns the machine that claims `address` with this frame.
pub(crate) fn claimant(frame: &[u8], address: IpAddr) -> Option<MacAddress> {
    let has = |at: usize, bytes: &[u8]| frame.get(at..at + bytes.len()) == Some(bytes);
    let (is_claim, sender_at) = match address {
        IpAddr::V4(address) => {
            let is_arp = has(12, &ETHERTYPE_ARP.to_be_bytes()) && has(14, &ARP_KINDS);
            (is_arp && has(ARP_SENDER_AT, &address.octets()), 22)
        }
        IpAddr::V6(address) => {
            let is_ndp = has(12, &ETHERTYPE_IPV6.to_be_bytes()) && has(20, &[ICMPV6, ON_LINK]);
            (
                is_ndp && has(54, &[ADVERTISEMENT, 0]) && has(NDP_TARGET_AT, &address.octets()),
                6,
            )
        }
    };
    let sender = frame.get(sender_at..sender_at + 6).filter(|_| is_claim)?;
    Some(MacAddress(sender.try_into().ok()?))
}

fn arp_request(own: MacAddress, sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    let ethernet = [&[0xff; 6][..], &own.0, &ETHERTYPE_ARP.to_be_bytes()].concat();
    [
        &ethernet[..],
        &ARP_KINDS,
        &ARP_REQUEST,
        &own.0,
        &sender.octets(),
        &[0; 6],
        &target.octets(),
    ]
    .concat()
}

/// Returns the frame of an NDP message to a multicast group. It fills in the message's checksum.
fn ndp(own: MacAddress, source: Ipv6Addr, group: Ipv6Addr, mut message: Vec<u8>) -> Vec<u8> {
    let (source, group) = (source.octets(), group.octets());
    let length = u16::try_from(message.len()).unwrap_or_default().to_be_bytes();
    let summed = [&source[..], &group, &length, &[0, ICMPV6], &message].concat();
    message[2..4].copy_from_slice(&checksum(&summed).to_be_bytes());
    let ethernet = [&[0x33, 0x33][..], &group[12..], &own.0, &ETHERTYPE_IPV6.to_be_bytes()].concat();
    [
        &ethernet[..],
        &[0x60, 0, 0, 0],
        &length,
        &[ICMPV6, ON_LINK],
        &source,
        &group,
        &message,
    ]
    .concat()
}

/// Returns the Internet checksum (RFC 1071) of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let add = |sum: u16, word: &[u8; 2]| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    };
    !bytes.as_chunks().0.iter().fold(0, add)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: MacAddress = MacAddress([2, 0, 0, 0, 0, 7]);

    #[test]
    fn an_announcement_claims_its_address_and_a_probe_claims_none() {
        for [address, other] in [["10.0.0.50", "10.0.0.51"], ["fd00::50", "fd00::51"]] {
            let [address, other] = [address, other].map(|text| text.parse().unwrap());
            let frame = announcement(OWN, address);
            assert_eq!(claimant(&frame, address), Some(OWN));
            assert_eq!(claimant(&frame, other), None);
            assert_eq!(claimant(&frame[..30], address), None);
            assert_eq!(claimant(&probe(OWN, address), address), None);
        }
    }

    #[test]
    fn an_advertisement_from_behind_a_router_claims_nothing() {
        let address = "fd00::50".parse().unwrap();
        let mut frame = announcement(OWN, address);
        frame[21] -= 1;
        assert_eq!(claimant(&frame, address), None);
    }
}
