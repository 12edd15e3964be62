//! Validates the addresses and flags of the Kubernetes API, which have to work on every node.

use std::collections::BTreeMap;

use super::DeclarationValidator;
use crate::declaration::face::FaceSpec;
use crate::declaration::finding::FindingCode;
use crate::declaration::kubernetes::{AddressRange, field_for, is_set_by_nodes, programs_with_flags};
use crate::declaration::reader::{join, listed};
use crate::declaration::tree::quoted;
use crate::host_port::HostAndPort;

const POD_CIDR: &str = "face.podCIDR";
const SERVICE_CIDR: &str = "face.serviceCIDR";
/// Addresses with a special meaning on every server (RFC 6890 §2.2.2).
const TAKEN: [&str; 4] = ["0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3"];
/// Allowed prefix lengths of the ranges: a node takes 256 addresses for its Pods; an API server accepts at most 20 bits
/// of Services, and revoada assigns the tenth.
const POD_BITS: std::ops::RangeInclusive<u8> = 8..=24;
const SERVICE_BITS: std::ops::RangeInclusive<u8> = 12..=28;

impl DeclarationValidator<'_> {
    pub(super) fn kubernetes(&mut self, face: &FaceSpec) {
        let FaceSpec::Kubernetes {
            version,
            programs,
            outside,
            pod_cidr,
            service_cidr,
            flags,
            options,
            ..
        } = face
        else {
            return;
        };
        let minor = version.strip_prefix("1.").unwrap_or_default();
        let plain = (1..=3).contains(&minor.len()) && minor.bytes().all(|digit| digit.is_ascii_digit());
        if !plain && self.were_parsed(&["face.version"]) {
            let message = format!("{} is not a Kubernetes version", quoted(version));
            let remedy = "write it as \"1.36\", in quotes";
            self.report(FindingCode::InvalidValue, "face.version", message, remedy);
        }
        if let Some(programs) = programs {
            self.usable_text("face.programs", programs);
        }
        if let Some(outside) = outside
            && self.were_parsed(&["face.outside"])
        {
            self.outside(outside);
        }
        let ranges = [
            self.range(POD_CIDR, pod_cidr.as_deref(), POD_BITS),
            self.range(SERVICE_CIDR, service_cidr.as_deref(), SERVICE_BITS),
        ];
        let [pods, services] = face.addresses();
        if ranges == [true; 2] && pods.overlaps(services) {
            let path = if pod_cidr.is_some() { POD_CIDR } else { SERVICE_CIDR };
            let message = format!("the ranges of Pods ({pods}) and of Services ({services}) overlap");
            self.report(
                FindingCode::InvalidValue,
                path,
                message,
                "declare ranges that do not overlap",
            );
        }
        self.flags(flags);
        self.kubernetes_options(options, programs.is_some());
    }

    fn outside(&mut self, text: &str) {
        let is_host = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | ':' | '[' | ']');
        let address = HostAndPort::split(text).filter(|address| address.host.chars().all(is_host) && address.port > 0);
        let code = match address {
            None => FindingCode::InvalidValue,
            // A stored declaration may have it, and has to open. Nodes ignore it.
            Some(address) if address.is_split_address() => FindingCode::NotServed,
            Some(_) => return,
        };
        let message = format!("{} is not an address with a port", quoted(text));
        let remedy = "write it as HOST:PORT, such as api.example.org:6444 or [2001:db8::1]:6444";
        self.report(code, "face.outside", message, remedy);
    }

    /// Checks a range; returns true if it is usable or absent.
    fn range(&mut self, path: &str, text: Option<&str>, bits: std::ops::RangeInclusive<u8>) -> bool {
        let Some(text) = text else {
            return self.were_parsed(&[path]);
        };
        let taken = |range: AddressRange| {
            TAKEN
                .into_iter()
                .find(|taken| taken.parse().is_ok_and(|taken| range.overlaps(taken)))
        };
        let message = match text.parse::<AddressRange>() {
            Ok(range) if !bits.contains(&range.bits()) => {
                format!(
                    "the prefix length of {range} is not between {} and {}",
                    bits.start(),
                    bits.end()
                )
            }
            Ok(range) => match taken(range) {
                Some(taken) => format!("{range} overlaps {taken}, which is reserved on every server"),
                None => return true,
            },
            Err(_) => format!("{} is not an IPv4 address range", quoted(text)),
        };
        let remedy = "write a range such as 10.200.0.0/16: private addresses that no server in the network has";
        self.report(FindingCode::InvalidValue, path, message, remedy);
        false
    }

    fn flags(&mut self, flags: &BTreeMap<String, BTreeMap<String, String>>) {
        for (program, flags) in flags {
            let path = join("face.flags", program);
            if programs_with_flags().all(|known| known != program) {
                let message = format!("a declaration cannot set flags of {}", quoted(program));
                let remedy = format!(
                    "the valid names are {}; configure kube-proxy in face.kubeProxy",
                    listed(programs_with_flags())
                );
                self.report(FindingCode::UnknownName, &path, message, remedy);
                continue;
            }
            for (flag, value) in flags {
                let path = join(&path, flag);
                let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
                if is_set_by_nodes(program, flag) {
                    let message = format!("the nodes set --{flag} of {program} themselves");
                    let remedy = field_for(program, flag).map_or_else(
                        || "remove it".to_owned(),
                        |field| format!("declare face.{field} instead"),
                    );
                    self.report(FindingCode::InvalidValue, &path, message, remedy);
                } else if flag.starts_with('-') || flag.is_empty() || !flag.chars().all(is_plain) {
                    let message = format!("{} is not a valid flag name", quoted(flag));
                    let remedy = "write it without the leading dashes, and its value after a colon";
                    self.report(FindingCode::InvalidValue, &path, message, remedy);
                } else if value.chars().any(char::is_control) {
                    let message = "its value has control characters";
                    self.report(FindingCode::InvalidValue, &path, message, "write a string on one line");
                }
            }
        }
    }
}
