//! The bytes that outlive an upgrade, or that travel between nodes of different versions.

use std::collections::BTreeSet;
use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::packet::probe::ProbePacket;
use crate::peer_id::PeerId;
use crate::pinned_file::{PinnedFile, compare_pinned};
use crate::protocol::{PROTOCOL_VERSION, RelayedDatagrams, SwitchLaunch};
use crate::table::{Endpoint, PeerRecord, TableChange};
use crate::wireguard::SwitchKey;

fn json<T: Serialize + DeserializeOwned + PartialEq + Debug>(file: &mut PinnedFile, name: &str, value: &T) {
    let encode = |value: &T| serde_json::to_vec(value).unwrap();
    file.case(name, value, encode, |bytes| serde_json::from_slice(bytes));
}

#[test]
fn the_table_the_launch_and_the_messages_to_peers_keep_their_bytes() {
    let (address, node, listen) = (
        [10, 220, 0, 5].into(),
        PeerId(0xab << 120 | 1),
        ([192, 0, 2, 1], 7100).into(),
    );
    let [key, other] = [1, 2].map(|byte| SwitchKey::from_bytes([byte; 32]));
    compare_pinned("switch.txt", |file| {
        let endpoint = Endpoint {
            node,
            networks: BTreeSet::from(["default/shop".to_owned()]),
            is_ingress: true,
        };
        json(file, "endpoint", &TableChange::Endpoint(address, Some(endpoint)));
        json(file, "deleted endpoint", &TableChange::Endpoint(address, None));
        json(file, "port", &TableChange::Port(address, Some("/run/tun".into())));
        let record = PeerRecord {
            key: key.public(),
            address: listen,
        };
        json(file, "peer", &TableChange::Peer(node, Some(record)));
        let launch = SwitchLaunch {
            protocol: PROTOCOL_VERSION,
            program: "1:2:3.4".to_owned(),
            node,
            listen,
        };
        json(file, "launch", &launch);
        file.written("proof", &serde_json::to_vec(&key.prove(node, other.public())).unwrap());
        file.written("lending", &[crate::device::LENDING_VERSION]);
        file.written(
            "header of relayed datagrams",
            &RelayedDatagrams::header(node, 1_312, 2_000),
        );
        for (name, is_answer, is_full_size) in [("small probe", false, false), ("full-size answer", true, true)] {
            let probe = ProbePacket {
                is_answer,
                is_full_size,
                sent_us: 0x0102_0304,
            };
            let parse = |bytes: &[u8]| ProbePacket::parse(bytes).ok_or(());
            file.case(name, &probe, |probe| probe.to_bytes(), parse);
        }
    });
}
