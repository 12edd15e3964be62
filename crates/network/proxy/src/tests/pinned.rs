//! The messages between a node and a process of another version, which include what the node stores.

use std::sync::Arc;

use super::rig::{backend, replica_at, route};
use crate::control::*;
use crate::counters::RouteCounters;
use crate::pinned_file::compare_pinned;
use crate::table::*;

fn full_table() -> ProxyTable {
    let address = "10.0.0.1:80".parse().unwrap();
    let named = ReplicaAddress::Named {
        host: "auth.test".into(),
        port: 443,
    };
    let replicas = [ReplicaAddress::Network(address), ReplicaAddress::Relayed(80), named];
    let replicas = replicas.map(|address| Replica {
        id: "a".into(),
        address,
    });
    let server = Backend {
        replicas: replicas.into(),
        protocol: BackendProtocol::Https {
            verify_name: Some("auth.test".into()),
        },
        proxy_protocol: true,
    };
    let ranges = vec!["10.0.0.0/8".parse().unwrap()];
    let middlewares = vec![
        Middleware::RedirectScheme {
            https: true,
            port: Some(1),
            permanent: true,
        },
        Middleware::RedirectRegex {
            regex: "a".into(),
            replacement: "b".into(),
            permanent: false,
        },
        Middleware::Headers {
            request: [("a".into(), "b".into())].into(),
            response: [].into(),
        },
        Middleware::StripPrefix(vec!["/a".into()]),
        Middleware::AddPrefix("/b".into()),
        Middleware::BasicAuth(BasicAuth::default()),
        Middleware::ForwardAuth(ForwardAuth {
            backend: server,
            ..ForwardAuth::default()
        }),
        Middleware::AllowList(ranges.clone()),
    ];
    let first = route("a.test", "/", middlewares, backend(&[&replica_at("b", address)]));
    let refusal = |path, http| HttpRoute {
        host: None,
        path,
        http,
        action: RouteAction::Unavailable,
        ..first.clone()
    };
    let port = PortRoute {
        id: "dns".into(),
        listen: ListenAddress::Udp(address),
        backend: Backend {
            protocol: BackendProtocol::H2c,
            ..Backend::default()
        },
    };
    ProxyTable {
        http: Some("[::]:80".parse().unwrap()),
        https: None,
        draining: true,
        trusted_proxies: ranges.clone(),
        proxy_protocol_from: ranges,
        routes: vec![
            refusal(PathMatch::Exact("/a".into()), PlainHttp::Redirect),
            refusal(PathMatch::Segments("/b".into()), PlainHttp::Ignore),
            first.clone(),
        ],
        ports: vec![port],
        lost: ["c".into()].into(),
    }
}

#[test]
fn the_control_protocol_is_pinned() {
    let port = ListenAddress::Tcp("[::]:80".parse().unwrap());
    let certificate = HostCertificate {
        chain: "chain".into(),
        key: "key".into(),
    };
    let certificates = ProxyCertificates {
        hosts: [("a.test".into(), certificate)].into(),
        challenges: [("token".into(), "answer".into())].into(),
    };
    let requests = [
        ("hello", ControlRequest::Hello),
        ("set table", ControlRequest::SetTable(Arc::new(full_table()))),
        (
            "set certificates",
            ControlRequest::SetCertificates(Arc::new(certificates)),
        ),
        ("listen", ControlRequest::Listen(port)),
        ("share listener", ControlRequest::ShareListener(port)),
        ("report", ControlRequest::Report),
        ("retire", ControlRequest::Retire),
    ];
    let greeting = ProcessGreeting {
        protocol: 1,
        listening: [port].into(),
        is_retiring: true,
    };
    let counters = RouteCounters {
        requests: 3,
        responses: [0, 2, 0, 0, 1],
        failures: 1,
    };
    let report = ProcessReport {
        withdrawn_in_use: ["a".into()].into(),
        counters: [("web".into(), counters)].into(),
        problems: vec!["problem".into()],
    };
    let answers = [
        ("answer done", ControlAnswer::Done),
        ("answer hello", ControlAnswer::Hello(greeting)),
        ("answer report", ControlAnswer::Report(report)),
        ("answer refused", ControlAnswer::Refused("reason".into())),
    ];
    compare_pinned("control.txt", |file| {
        for (name, request) in &requests {
            file.case(
                name,
                request,
                |value| serde_json::to_vec(value).unwrap(),
                |json| serde_json::from_slice(json),
            );
        }
        for (name, answer) in &answers {
            file.case(
                name,
                answer,
                |value| serde_json::to_vec(value).unwrap(),
                |json| serde_json::from_slice(json),
            );
        }
    });
}

#[test]
fn a_table_with_an_unknown_setting_is_refused() {
    let json = serde_json::to_string(&full_table()).unwrap();
    for (known, unknown) in [
        ("\"allow_list\"", "\"rate_limit\""),
        ("\"priority\"", "\"client_ca\":1,\"priority\""),
    ] {
        assert!(
            serde_json::from_str::<ProxyTable>(&json.replace(known, unknown)).is_err(),
            "{unknown}"
        );
    }
}
