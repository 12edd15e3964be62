//! Networks in CIDR notation (RFC 4632 §3.1, RFC 4291 §2.3).
//!
//! Rejected: `IpNet`'s own `FromStr`. It refuses lengths such as `/008` and `/+8`, which stored declarations and jobs may have.

use ipnet::IpNet;

/// Parses `ADDRESS/BITS`. The address keeps its bits behind the prefix.
pub fn parse_cidr(text: &str) -> Option<IpNet> {
    let (address, bits) = text.split_once('/')?;
    IpNet::new(address.parse().ok()?, bits.parse().ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_keeps_its_address_and_takes_any_spelling_of_its_length() {
        for (text, expected) in [
            ("10.4.0.7/16", Some("10.4.0.7/16")),
            ("10.0.0.0/008", Some("10.0.0.0/8")),
            ("10.0.0.0/+8", Some("10.0.0.0/8")),
            ("FD00:0::1/64", Some("fd00::1/64")),
            ("10.0.0.0", None),
            ("010.0.0.0/8", None),
            ("10.0.0.0/33", None),
            ("::/129", None),
        ] {
            let printed = parse_cidr(text).map(|network| network.to_string());
            assert_eq!(printed.as_deref(), expected, "{text}");
        }
    }
}
