use std::collections::BTreeSet;

use simple_dns::{Name, Question};

use super::*;
use crate::tables::InterfaceAddress;

/// The variable with the number of damaged queries to try, for a longer run.
const ROUNDS_VARIABLE: &str = "REVOADA_FUZZ_ROUNDS";

struct SampleZone {
    names: BTreeMap<String, Vec<Ipv4Addr>>,
    settings: NetworkSettings,
}

fn replica(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 220, 0, number)
}

fn query(name: &str, kind: TYPE, edns_bytes: Option<u16>) -> Vec<u8> {
    let mut query = Packet::new_query(0x1234);
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    let question = Question::new(Name::new_unchecked(name), kind.into(), CLASS::IN.into(), false);
    query.questions.push(question);
    *query.opt_mut() = edns_bytes.map(|udp_packet_size| OPT {
        opt_codes: Vec::new(),
        udp_packet_size,
        version: 0,
        flags: 0,
    });
    query.build_bytes_vec().unwrap()
}

impl SampleZone {
    fn new() -> Self {
        let names = [
            ("db", 1..2),
            ("tasks.db", 2..4),
            ("tasks.idle", 0..0),
            ("own", 9..11),
            ("mail.example.com", 4..5),
            ("many", 0..200),
        ];
        let names = names.map(|(name, numbers)| (name.to_owned(), numbers.map(replica).collect()));
        Self {
            names: names.into(),
            settings: NetworkSettings {
                device: Some(InterfaceAddress {
                    address: replica(9),
                    prefix_length: 16,
                }),
                own_domains: vec!["cluster.local".to_owned()],
                ..NetworkSettings::default()
            },
        }
    }

    fn outcome(&self, message: &[u8], transport: DnsTransport, turn: usize) -> DnsOutcome {
        let Self { names, settings } = self;
        DnsZone { names, settings }.answer(message, transport, turn)
    }

    /// Returns the fate of a query over UDP as text.
    fn ask(&self, name: &str, kind: TYPE, turn: usize) -> String {
        match self.outcome(&query(name, kind, None), DnsTransport::Udp, turn) {
            DnsOutcome::Reply(bytes) => {
                let reply = Packet::parse(&bytes).unwrap();
                assert_eq!(
                    (reply.id(), reply.questions[0].qname.to_string()),
                    (0x1234, name.into())
                );
                format!("{:?} {:?}", reply.rcode(), addresses(&reply))
            }
            other => format!("{other:?}"),
        }
    }
}

fn addresses(reply: &Packet<'_>) -> Vec<Ipv4Addr> {
    let address = |record: &ResourceRecord<'_>| match &record.rdata {
        RData::A(data) => Ipv4Addr::from(data.address),
        other => panic!("{other:?}"),
    };
    reply.answers.iter().map(address).collect()
}

#[test]
fn known_names_are_answered_in_any_case_and_others_are_forwarded() {
    let zone = SampleZone::new();
    for (name, kind, turn, expected) in [
        ("db", TYPE::A, 0, "NoError [10.220.0.1]"),
        ("dB", TYPE::A, 0, "NoError [10.220.0.1]"),
        ("db", TYPE::AAAA, 0, "NoError []"),
        ("tasks.db", TYPE::A, 0, "NoError [10.220.0.2, 10.220.0.3]"),
        ("tasks.db", TYPE::A, 1, "NoError [10.220.0.3, 10.220.0.2]"),
        ("own", TYPE::A, 1, "NoError [10.220.0.9, 10.220.0.10]"),
        ("tasks.idle", TYPE::A, 1, "NoError []"),
        ("other.shop.svc.cluster.local", TYPE::A, 0, "NameError []"),
        ("7.0.220.10.in-addr.arpa", TYPE::PTR, 0, "NameError []"),
        ("7.0.221.10.in-addr.arpa", TYPE::PTR, 0, "Forward"),
        ("mycluster.local", TYPE::A, 0, "Forward"),
        ("db.example", TYPE::A, 0, "Forward"),
        ("db", TYPE::MX, 0, "NoError []"),
        ("mail.example.com", TYPE::AAAA, 0, "NoError []"),
        ("mail.example.com", TYPE::MX, 0, "Forward"),
    ] {
        assert_eq!(zone.ask(name, kind, turn), expected, "{name}");
    }
}

#[test]
fn an_internal_network_forwards_nothing() {
    let mut zone = SampleZone::new();
    zone.settings.is_internal = true;
    assert_eq!(zone.ask("secret.example", TYPE::TXT, 0), "NameError []");
    assert_eq!(zone.ask("db", TYPE::A, 0), "NoError [10.220.0.1]");
}

#[test]
fn a_long_answer_is_truncated_to_what_the_client_receives() {
    let zone = SampleZone::new();
    for (transport, edns_bytes, count, is_truncated) in [
        (DnsTransport::Udp, None, 30, true),
        (DnsTransport::Udp, Some(1_232), 74, true),
        (DnsTransport::Udp, Some(4_096), 200, false),
        (DnsTransport::Tcp, None, 200, false),
    ] {
        let DnsOutcome::Reply(bytes) = zone.outcome(&query("many", TYPE::A, edns_bytes), transport, 7) else {
            panic!("no reply");
        };
        let reply = Packet::parse(&bytes).unwrap();
        assert_eq!(BTreeSet::from_iter(addresses(&reply)).len(), count);
        assert_eq!(reply.has_flags(PacketFlag::TRUNCATION), is_truncated);
        assert!(transport == DnsTransport::Tcp || bytes.len() <= edns_bytes.unwrap_or(512).into());
    }
}

#[test]
fn messages_that_are_no_plain_queries_are_refused_or_ignored() {
    let (zone, good) = (SampleZone::new(), query("db", TYPE::A, None));
    let code = |message: &[u8]| match zone.outcome(message, DnsTransport::Udp, 0) {
        DnsOutcome::Reply(bytes) => Some(Packet::parse(&bytes).unwrap().rcode()),
        _ => None,
    };
    let with = |index: usize, byte: u8| [&good[..index], &[byte], &good[index + 1..]].concat();
    let own_pointer = [&good[..HEADER_BYTES], &[0xc0, 12, 0, 1, 0, 1]].concat();
    assert_eq!(code(&good[..HEADER_BYTES - 1]), None);
    assert_eq!(code(&with(2, 0x80)), None);
    assert_eq!(code(&with(2, 5 << 3)), Some(RCODE::NotImplemented));
    for malformed in [with(5, 0), with(5, 2), good[..good.len() - 1].to_vec(), own_pointer] {
        assert_eq!(code(&malformed), Some(RCODE::FormatError), "{malformed:?}");
    }
}

#[test]
fn a_damaged_query_gets_at_most_one_short_and_valid_response() {
    let rounds = std::env::var(ROUNDS_VARIABLE).map_or(20_000, |text| text.parse().unwrap());
    let (zone, mut seeded) = (SampleZone::new(), blake3::Hasher::new().update(b"dns").finalize_xof());
    let mut below = |bound: usize| {
        let mut bytes = [0; 4];
        seeded.fill(&mut bytes);
        u32::from_le_bytes(bytes) as usize % bound.max(1)
    };
    let models = [
        ("db", None),
        ("many", Some(1_232)),
        ("a.b.cluster.local", None),
        ("x.example", Some(0)),
    ];
    let models = models.map(|(name, edns_bytes)| query(name, TYPE::A, edns_bytes));
    for round in 0..rounds {
        let mut message = models[below(models.len())].clone();
        for _ in 0..=below(4) {
            let at = below(message.len() + 1);
            match below(8) {
                0 => message.truncate(at),
                1 => drop(message.splice(at..at, [0xc0, below(48) as u8])),
                2 => {
                    // A further record of any type, with any data.
                    let length = below(40) as u8;
                    message.extend([0, 0, below(70) as u8, 0, 1, 0, 0, 0, 0, 0, length]);
                    message.extend((0..length).map(|_| below(256) as u8 >> below(8)));
                    if let Some(count) = message.get_mut(11) {
                        *count = count.wrapping_add(1);
                    }
                }
                _ => drop(message.splice(at..message.len().min(at + 1), [below(256) as u8 >> below(8)])),
            }
        }
        let response = match zone.outcome(&message, DnsTransport::Udp, round) {
            DnsOutcome::Ignore => continue,
            DnsOutcome::Reply(response) => response,
            DnsOutcome::Forward => failure(&message),
        };
        assert!(responds_to(&response, &message), "{message:?}");
        assert!(response.len() <= DATAGRAM_BYTES_MAX.into(), "{message:?}");
        assert!(Packet::parse(&response).is_ok(), "{message:?}");
        assert_eq!(zone.outcome(&response, DnsTransport::Udp, 0), DnsOutcome::Ignore);
    }
}
