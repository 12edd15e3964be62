//! The functions of job files: those of Nomad's HCL2, without the ones that read files. Numbers and networks are here.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use revoada_core::cidr::parse_cidr;
use serde_json::Value;

use super::values::{Computed, boolean, count, exact, integer, number, of_number, string, weight};
use super::{collections, decimal, encodings, strings};

/// The work that a failed call counts as.
pub(super) const FAILURE_COST_BYTES: usize = 32 << 10;

/// Returns the work of a call beyond reading its arguments and writing its result.
pub(super) fn cost_bytes(name: &str, arguments: &[Value]) -> usize {
    match (name, arguments) {
        // Each match may scan the rest of the text, with every state of the expression.
        ("regex_replace", [text, pattern, _]) => {
            let (text, pattern) = (weight(text), weight(pattern));
            strings::REGEX_BYTES_MAX + text.saturating_mul(pattern) + text.saturating_mul(text) / 16
        }
        ("trim", [text, set]) => weight(text).saturating_mul(weight(set)) / 32,
        ("yamldecode", [text]) => 16 * weight(text),
        _ => 0,
    }
}

/// Calls a function.
pub(super) fn call(name: &str, arguments: &[Value]) -> Computed {
    for family in [
        of_numbers,
        of_networks,
        strings::call,
        collections::call,
        encodings::call,
    ] {
        if let Some(result) = family(name, arguments)? {
            return Ok(result);
        }
    }
    Err(match name {
        "bcrypt" | "rsadecrypt" => "revoada does not have this function; `nomad job run` does".to_owned(),
        _ => format!("there is no function of this name with {} arguments", arguments.len()),
    })
}

fn of_numbers(name: &str, arguments: &[Value]) -> Computed<Option<Value>> {
    Ok(Some(match (name, arguments) {
        ("tobool", [value]) => boolean(value)?.into(),
        ("tonumber", [value]) => exact(value)?,
        ("abs", [value]) => exact(&exact(value)?.to_string().trim_start_matches('-').into())?,
        ("ceil" | "floor", [value]) => decimal::round(value, name == "ceil")?,
        ("signum", [value]) => (decimal::compare(value, &0.into())? as i8).into(),
        ("log", [value, base]) => of_number(number(value)?.ln() / number(base)?.ln())?,
        ("pow", [value, power]) => of_number(number(value)?.powf(number(power)?))?,
        ("max" | "min", [first, rest @ ..]) => exact(rest.iter().try_fold(first, |best, value| {
            let order = decimal::compare(value, best);
            order.map(|order| if order.is_gt() == (name == "max") { value } else { best })
        })?)?,
        ("parseint", [text, base]) => {
            let base = u32::try_from(count(base)?).ok().filter(|base| (2..=36).contains(base));
            let parsed = i128::from_str_radix(&string(text)?, base.ok_or("the base must be from 2 to 36")?);
            exact(&parsed.map_err(|error| error.to_string())?.to_string().into())?
        }
        _ => return Ok(None),
    }))
}

/// A network in CIDR notation.
#[derive(Clone, Copy)]
struct CidrPrefix {
    first: u128,
    host_bits: u32,
    is_v4: bool,
}

impl CidrPrefix {
    fn parse(value: &Value) -> Computed<Self> {
        let text = string(value)?;
        let network = parse_cidr(&text).ok_or_else(|| format!("invalid CIDR expression {text:?}"))?;
        let (first, is_v4) = match network.network() {
            IpAddr::V4(first) => (u128::from(first.to_bits()), true),
            IpAddr::V6(first) => (first.to_bits(), false),
        };
        Ok(Self {
            first,
            host_bits: u32::from(network.max_prefix_len() - network.prefix_len()),
            is_v4,
        })
    }

    fn address(self, bits: u128) -> String {
        if self.is_v4 {
            Ipv4Addr::from_bits(bits as u32).to_string()
        } else {
            Ipv6Addr::from_bits(bits).to_string()
        }
    }

    /// Returns the host bits that a subnet has left.
    fn narrowed(self, new_bits: &Value) -> Computed<u32> {
        let left = u32::try_from(count(new_bits)?)
            .ok()
            .and_then(|bits| self.host_bits.checked_sub(bits));
        left.ok_or_else(|| "the prefix does not have enough bits left".to_owned())
    }

    fn subnet(self, offset: Option<u128>, host_bits: u32) -> Computed {
        let offset = offset
            .filter(|&offset| offset <= low_bits(self.host_bits))
            .ok_or("the subnet does not fit in the prefix")?;
        let length = if self.is_v4 { 32 } else { 128 } - host_bits;
        Ok(format!("{}/{length}", self.address(self.first | offset)).into())
    }
}

fn low_bits(count: u32) -> u128 {
    u128::MAX.checked_shr(128 - count).unwrap_or(0)
}

fn of_networks(name: &str, arguments: &[Value]) -> Computed<Option<Value>> {
    let Some((prefix, rest)) = arguments.split_first().filter(|_| name.starts_with("cidr")) else {
        return Ok(None);
    };
    let prefix = CidrPrefix::parse(prefix)?;
    let last = low_bits(prefix.host_bits);
    Ok(Some(match (name, rest) {
        ("cidrnetmask", []) => prefix.address(!last).into(),
        ("cidrhost", [host]) => {
            let host = integer(host)?;
            let distance = u128::from(host.unsigned_abs());
            let offset = if host < 0 {
                last.checked_sub(distance - 1)
            } else {
                Some(distance)
            };
            prefix
                .address(
                    prefix.first
                        | offset
                            .filter(|&offset| offset <= last)
                            .ok_or("the prefix has no such host")?,
                )
                .into()
        }
        ("cidrsubnet", [bits, index]) => {
            let host_bits = prefix.narrowed(bits)?;
            prefix.subnet(
                (count(index)? as u128).checked_mul(low_bits(host_bits).saturating_add(1)),
                host_bits,
            )?
        }
        ("cidrsubnets", sizes) => {
            let (mut next, mut subnets) = (Some(0_u128), Vec::new());
            for bits in sizes {
                let host_bits = prefix.narrowed(bits)?;
                let size = low_bits(host_bits).saturating_add(1);
                let start = next.and_then(|next| next.checked_next_multiple_of(size));
                subnets.push(prefix.subnet(start, host_bits)?);
                next = start.and_then(|start| start.checked_add(size));
            }
            subnets.into()
        }
        _ => return Ok(None),
    }))
}
