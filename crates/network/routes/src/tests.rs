mod https;
mod matchers;

use serde_json::{Value, json};

use super::*;

/// Makes a service of lines: `KEY=VALUE` for a label below `traefik.http.`, and anything else for an entry of `x-ports`.
fn service(name: &str, lines: &[&str]) -> RoutedService {
    let label = |line: &&str| {
        let (key, value) = line.split_once('=')?;
        let start = if is_traefik_label(key) { "" } else { "traefik.http." };
        Some((format!("{start}{key}"), value.to_owned()))
    };
    RoutedService {
        name: name.to_owned(),
        place: format!("services.{name}"),
        default_host: format!("{name}.shop"),
        ports: lines
            .iter()
            .filter(|line| !line.contains('='))
            .map(|line| (*line).to_owned())
            .collect(),
        labels: lines.iter().filter_map(label).collect(),
        ..RoutedService::default()
    }
}

fn routes(lines: &[&str]) -> RouteSet {
    routes_of(RouteSource::Services(&[service("web", lines)]))
}

fn ingress(annotations: Value, spec: Value) -> RouteSet {
    routes_of(RouteSource::Ingress(
        &json!({"metadata": {"annotations": annotations}, "spec": spec}),
    ))
}

/// Plans the sets of `NAMESPACE/JOB`, which have asked in this order.
fn plan(sets: &[(&str, RouteSet)], rules: &RouteRules) -> RoutePlan {
    let records = sets.iter().zip(1..).map(|((name, routes), now)| {
        let (namespace, name) = name.split_once('/').unwrap();
        let mut claims = RouteClaims::default();
        claims.follow(routes, now);
        claims.https_by_default = name == "new";
        if name == "admin" || name == "new" {
            claims.granted = routes.host_options();
        }
        let owner = RouteOwner {
            namespace: namespace.to_owned(),
            kind: if name.starts_with("ing") {
                OwnerKind::Ingress
            } else {
                OwnerKind::Job
            },
            name: name.to_owned(),
        };
        (owner, routes, claims)
    });
    let records: Vec<_> = records.collect();
    let claimants = records
        .iter()
        .rev()
        .map(|(owner, routes, claims)| RouteClaimant { owner, routes, claims });
    plan_routes(&claimants.collect::<Vec<_>>(), rules)
}

fn describe(plan: &RoutePlan) -> Vec<String> {
    let route = |PlannedRoute { route, .. }: &PlannedRoute| {
        let scheme = ["", "http", "https", "both"][usize::from(route.http) + 2 * usize::from(route.https)];
        let action = match &route.action {
            RouteAction::Forward(to) => format!("{} {:?}", to.service, to.port),
            RouteAction::Answer => "answer".to_owned(),
            RouteAction::Block(_) | RouteAction::BlockHost(_) => "503".to_owned(),
        };
        let steps = "+".repeat(route.middlewares.len() * usize::from(route.blocked().is_none()));
        format!("{scheme} {}{} {action}{steps}", route.host.name(), route.path.text())
    };
    let ports = plan
        .ports
        .iter()
        .map(|one| format!("{} {}", one.port.published, one.port.target));
    plan.http.iter().map(route).chain(ports).collect()
}

fn served(set: RouteSet) -> Vec<String> {
    let rules = RouteRules {
        domain: "internal".to_owned(),
        ..RouteRules::default()
    };
    describe(&plan(&[("default/admin", set)], &rules))
}

#[test]
fn x_ports_have_hosts_default_names_and_ports() {
    let set = routes(&[
        "Shop.example.org:8080",
        "a.test:80/http",
        "9000/https",
        "5432:5433",
        "53/udp",
    ]);
    assert_eq!(set.host_options(), ["port 53/udp on every node".to_owned()].into());
    let expected = [
        "http a.test/ web Number(80)",
        "https shop.example.org/ web Number(8080)",
        "https web.shop.internal/ web Number(9000)",
        "53/udp 53",
        "5432/tcp 5433",
    ];
    assert_eq!(served(set), expected);
}

#[test]
fn a_local_cluster_adds_a_name_below_localhost() {
    let rules = RouteRules {
        is_local: true,
        ..RouteRules::default()
    };
    let served = describe(&plan(&[("default/shop", routes(&["a.test:80"]))], &rules));
    assert_eq!(
        served,
        [
            "https a.test/ web Number(80)",
            "https web.shop.localhost/ web Number(80)"
        ]
    );
}

#[test]
fn mistakes_in_hosts_are_named_with_their_place() {
    for (line, reason) in [
        ("https://a.test:80", "leave out the scheme"),
        ("a.test,b.test:80", "comma"),
        ("a.test:443:80/https", "leave out the port"),
        (":80/https", "variables are set"),
        ("app.:80", "variables are set"),
        ("a.test", "not a port"),
        ("a.test:0", "not a port"),
        ("a.test:80/tcp", "needs the protocol"),
        ("443:80/https", "share the ports"),
        ("80/sctp", "is not https"),
        ("routers.a.rule=Host(``)", "variables are set"),
        ("routers.a.rule=Host(`a.test:8080`)", "leave out the port"),
        ("routers.a.rule=Host(`a.*.test`)", "whole first part"),
    ] {
        let set = routes(&[line]);
        let is_named = |mistake: &String| mistake.starts_with("services.web: ") && mistake.contains(reason);
        assert!(set.mistakes.iter().any(is_named), "{line}: {set:?}");
        assert!(set.http.iter().all(|route| route.blocked().is_some()), "{line}");
    }
}

#[test]
fn a_usual_pair_of_routers_redirects_and_serves() {
    let set = routes(&[
        "traefik.enable=true",
        "traefik.docker.network=proxy",
        "routers.plain.entryPoints=web",
        "routers.plain.rule=Host(`a.test`)",
        "routers.plain.middlewares=secure@docker",
        "middlewares.secure.redirectScheme.scheme=https",
        "routers.Main.rule=(Host(`a.test`) || Host(\"b.test\")) && PathPrefix(`/`, `/api`)",
        "routers.Main.tls.certresolver=le",
        "routers.Main.middlewares=all",
        "middlewares.all.chain.middlewares=strip, sts",
        "middlewares.strip.stripprefix.prefixes=/api",
        "middlewares.sts.headers.stsSeconds=60",
        "services.x.loadbalancer.server.port=3000",
    ]);
    assert_eq!(set.warnings(), [""; 0]);
    let expected = [
        "https a.test/ web Number(3000)++",
        "http a.test/ web Number(3000)+",
        "https a.test/api web Number(3000)++",
        "https b.test/ web Number(3000)++",
        "https b.test/api web Number(3000)++",
    ];
    assert_eq!(served(set), expected);
    assert!(routes(&["traefik.enable=false", "routers.a.rule=Host(`a.test`)"]).is_empty());
}

#[test]
fn anything_unknown_blocks_its_route_in_both_schemes_and_is_named() {
    for (lines, named) in [
        (&["routers.b.middlewares=auth@file"][..], "auth@file"),
        (&["routers.b.middlewares=missing"], "missing"),
        (
            &["routers.b.middlewares=m", "middlewares.m.ratelimit.redis.db=1"],
            "redis",
        ),
        (
            &["routers.b.middlewares=m", "middlewares.m.digestauth.users=a"],
            "digestauth",
        ),
        (
            &["routers.b.middlewares=m", "middlewares.m.chain.middlewares=m"],
            "contains itself",
        ),
        (
            &["routers.b.middlewares=m", "middlewares.m.basicauth.users=ada:apr1"],
            "$$",
        ),
        (
            &["routers.b.middlewares=m", "middlewares.m.headers.allowedhosts=a"],
            "allowedhosts",
        ),
        (
            &["routers.b.middlewares=m", "middlewares.m.ipallowlist.sourcerange="],
            "sourcerange",
        ),
        (&["routers.b.middleware=m"], "routers.b.middleware"),
        (&["routers.b.entrypoints=websecure,vpn"], "vpn"),
        (&["routers.b.tls.options=mtls@file"], "tls.options"),
        (&["routers.b.service=api@internal"], "api@internal"),
        (&["services.s.loadbalancer.sticky.cookie=true"], "sticky"),
        (&["traefik.frontend.auth.basic=x"], "traefik.frontend.auth.basic"),
    ] {
        let set = routes(
            &[
                &["a.test:80", "routers.b.rule=Host(`a.test`) && PathPrefix(`/admin`)"],
                lines,
            ]
            .concat(),
        );
        assert!(
            set.mistakes.is_empty() && set.warnings()[0].contains(named),
            "{:?}",
            set.warnings()
        );
        assert_eq!(
            served(set),
            ["https a.test/ web Number(80)", "both a.test/admin 503"],
            "{named}"
        );
    }
}

#[test]
fn an_unreadable_rule_blocks_its_whole_host_in_every_job() {
    for rule in [
        "Host(`a.test`) && ClientIP(`10.0.0.0/8`)",
        "Host(`a.test`) && PathRegexp(`(`)",
        "Host(`a.test`) && PathRegexp(`/café`)",
        "Host(`a.test`) && PathPrefix(`/*`)",
        "Host('a.test')",
        "HostRegexp(`^a\\.test$`)",
        "Host(`a.test`",
    ] {
        let open = routes(&[
            "a.test:80",
            "b.test:80",
            "routers.deep.rule=Host(`a.test`) && Path(`/x`)",
        ]);
        let sets = [
            ("default/open", open),
            ("default/other", routes(&[&format!("routers.r.rule={rule}")])),
        ];
        let expected = [
            "both a.test/ 503",
            "both a.test/ 503",
            "both a.test/x 503",
            "https b.test/ web Number(80)",
        ];
        assert_eq!(describe(&plan(&sets, &RouteRules::default())), expected, "{rule}");
    }
    let hostless = routes(&["a.test:80", "routers.r.rule=Query(`admin`)"]);
    assert_eq!(served(hostless), ["both a.test/ 503", "both a.test/ 503"]);
}

#[test]
fn a_protected_route_wins_over_an_open_one() {
    let with_auth = |lines: &[&str]| {
        let auth = [
            "routers.p.middlewares=m",
            "middlewares.m.ipallowlist.sourcerange=10.0.0.0/8",
        ];
        served(routes(&[&auth, lines].concat()))
    };
    let same_path = with_auth(&[
        "routers.p.rule=Host(`a.test`)",
        "routers.o.rule=Host(`a.test`)",
        "routers.o.priority=99",
    ]);
    assert_eq!(same_path, ["http a.test/ web Only+"]);
    let higher = [
        "routers.p.rule=Host(`a.test`)",
        "routers.p.priority=99",
        "routers.o.rule=Host(`a.test`) && Path(`/x`)",
    ];
    assert_eq!(with_auth(&higher), ["http a.test/ web Only+"]);
    let hostless = with_auth(&["routers.p.rule=PathPrefix(`/admin`)", "a.test:80"]);
    assert_eq!(
        hostless,
        [
            "http */admin web Only+",
            "https a.test/ web Number(80)",
            "both a.test/admin web Only+"
        ]
    );
}

#[test]
fn a_route_without_a_port_lists_the_declared_ones() {
    let mut web = service("web", &["routers.a.rule=Host(`a.test`)"]);
    web.declared_ports = vec![BackendPort::Number(80), BackendPort::Number(9090)];
    let set = routes_of(RouteSource::Services(std::slice::from_ref(&web)));
    assert!(set.warnings()[0].contains("the ports 80, 9090"));
    web.declared_ports.pop();
    assert_eq!(
        served(routes_of(RouteSource::Services(&[web]))),
        ["http a.test/ web Number(80)"]
    );
}

#[test]
fn servers_outside_the_namespace_and_low_ports_need_a_grant() {
    let with = |url: &str| {
        let address = format!("middlewares.m.forwardauth.address={url}");
        routes(&["routers.a.rule=Host(`a.test`)", "routers.a.middlewares=m", &address])
    };
    assert!(with("http://authelia:9091/verify").host_options().is_empty());
    for url in [
        "http://localhost:1/",
        "http://127.0.0.1/",
        "https://[::1]",
        "https://sso.example.org/a?b",
    ] {
        assert_eq!(served(with(url)), ["http a.test/ web Only+"], "{url}");
        let withheld = plan(&[("default/shop", with(url))], &RouteRules::default());
        assert_eq!(describe(&withheld), ["http a.test/ 503"], "{url}");
    }
    assert_eq!(served(with("http://auth@127.0.0.1/")), ["http a.test/ 503"]);
    let low = plan(&[("default/shop", routes(&["22:22"]))], &RouteRules::default());
    assert!(low.ports.is_empty() && low.refusals.first().unwrap().message.contains("needs host access"));
}

#[test]
fn the_first_owner_keeps_a_host_a_path_and_a_port() {
    let mut rules = RouteRules::default();
    let own = PublishedPort {
        number: 7_100,
        is_udp: false,
    };
    rules.reserved_ports.insert(own, "belongs to the nodes".to_owned());
    let first = routes(&["a.test:80", "*.w.test:80", "x.v.test:80", "5432:1"]);
    let expected = describe(&plan(&[("one/first", first.clone())], &rules));
    for (owner, line, reason) in [
        (
            "one/second",
            "a.test:81/http",
            "a.test/ is a route of the job \"first\"",
        ),
        (
            "two/second",
            "routers.r.rule=Host(`a.test`) && Path(`/x`)",
            "one namespace",
        ),
        (
            "two/second",
            "routers.r.rule=Host(`a.test`) && Method(`GET`)",
            "one namespace",
        ),
        ("two/second", "b.w.test:80", "one namespace"),
        ("two/second", "*.v.test:80", "one namespace"),
        ("two/second", "5432:2", "5432/tcp is published by the job \"first\""),
        ("two/second", "7100:2", "belongs to the nodes"),
    ] {
        let plan = plan(&[("one/first", first.clone()), (owner, routes(&[line]))], &rules);
        assert_eq!(describe(&plan), expected, "{line}");
        let refusals: Vec<_> = plan.refusals.iter().collect();
        assert!(
            matches!(refusals[..], [one] if one.owner.name == "second" && one.message.contains(reason)),
            "{refusals:?}"
        );
    }
}

#[test]
fn a_claim_keeps_its_time_only_while_it_lasts() {
    let mut claims = RouteClaims::default();
    claims.follow(&routes(&["a.test:80", "2000:1"]), 1);
    claims.follow(&routes(&["a.test:81"]), 2);
    claims.follow(&routes(&["a.test:81", "2000:1"]), 3);
    assert_eq!([claims.since["a.test"], claims.since["2000/tcp"]], [1, 3]);
}

fn rule(host: &str, path: &str, kind: &str) -> Value {
    let backend = json!({"service": {"name": "api", "port": {"name": "http"}}});
    json!({"host": host, "http": {"paths": [{"path": path, "pathType": kind, "backend": backend}]}})
}

#[test]
fn an_ingress_has_tls_paths_and_a_default_backend() {
    let bookkeeping = json!({
        "kubectl.kubernetes.io/last-applied-configuration": "{}", "meta.helm.sh/release-name": "a",
        "argocd.argoproj.io/sync-wave": "1", "kustomize.toolkit.fluxcd.io/prune": "disabled",
        "cert-manager.io/cluster-issuer": "le", "external-dns.alpha.kubernetes.io/ttl": "60",
    });
    let spec = json!({
        "tls": [{"hosts": ["*.a.test"], "secretName": "own"}],
        "defaultBackend": {"service": {"name": "web", "port": {"number": 80}}},
        "rules": [rule("x.a.test", "/api/", "Prefix"), rule("b.test", "/", "Prefix")],
    });
    let set = ingress(bookkeeping, spec);
    assert_eq!(set.http[0].path, RoutePath::Segments("/api".to_owned()));
    assert_eq!(
        (set.http[0].tls_secret.as_deref(), set.warnings().len()),
        (Some("own"), 0)
    );
    let expected = [
        "http b.test/ api Name(\"http\")",
        "https x.a.test/ web Number(80)",
        "https x.a.test/api api Name(\"http\")",
    ];
    assert_eq!(served(set), expected);
}

#[test]
fn unknown_annotations_and_patterns_block_an_ingress() {
    for key in [
        "nginx.ingress.kubernetes.io/auth-url",
        "evilhelm.sh/x",
        "helm.sh.example.org/x",
        "note",
    ] {
        let set = ingress(
            json!({key: "x"}),
            json!({"rules": [rule("a.test", "/admin", "Prefix")]}),
        );
        assert!(set.warnings()[0].contains(key));
        assert_eq!(served(set), ["http a.test/admin 503"]);
    }
    let rules = [
        rule("a.test", "/open", "Exact"),
        rule("a.test", "/a(/|$)(.*)", "ImplementationSpecific"),
    ];
    assert_eq!(
        served(ingress(json!({}), json!({"rules": rules}))),
        ["http a.test/ 503", "http a.test/open 503"]
    );
    let set = ingress(json!({}), json!({"rules": [rule("http://a.test", "/", "Prefix")]}));
    assert!(set.http.is_empty() && set.mistakes[0].starts_with("spec.rules[0].host: "));
}

#[test]
fn huge_input_is_refused_as_a_whole() {
    let nested = format!("routers.a.rule={}Host(`a.test`)", "(".repeat(100_000));
    assert_eq!(served(routes(&[&nested])), ["http a.test/ 503"]);
    let many: Vec<String> = (0..=ROUTES_MAX).map(|number| format!("h{number}.test:80")).collect();
    let set = routes(&many.iter().map(String::as_str).collect::<Vec<_>>());
    assert!(set.http.is_empty() && set.mistakes[0].contains("more than 2000"));
}

#[test]
fn no_other_name_of_a_service_leads_around_a_protection() {
    let rules = RouteRules {
        is_local: true,
        ..RouteRules::default()
    };
    for rule in ["Host(`a.x.test`)", "Host(`*.x.test`)", "HostRegexp(`b.test|a.x.test`)"] {
        let rule = format!("routers.r.rule={rule} && PathPrefix(`/admin`)");
        let set = routes(&["a.x.test:80", &rule, "routers.r.middlewares=auth@file"]);
        let plan = plan(&[("default/shop", set)], &rules);
        for host in ["a.x.test", "web.shop.localhost"] {
            let mut own = plan.http.iter().filter(|one| one.route.host.name() == host);
            assert!(
                own.any(|one| one.route.blocked().is_some() && one.route.https),
                "{rule}: {host}"
            );
        }
    }
}

#[test]
fn a_version_that_drops_a_protection_is_recognized() {
    let (rule, host) = ("routers.r.rule=Host(`a.test`)", RouteHost::Name("a.test".to_owned()));
    let guarded = routes(&[
        rule,
        "routers.r.middlewares=m",
        "middlewares.m.ipallowlist.sourcerange=::1",
    ]);
    let open = routes(&[rule]);
    assert!(guarded.protects_more_than(&open, &host, "web"));
    assert!(!guarded.protects_more_than(&guarded, &host, "web") && !open.protects_more_than(&guarded, &host, "web"));
}

#[test]
fn an_ingress_of_another_class_is_blocked() {
    for (class, is_blocked) in [("nginx", false), ("nginx-internal", true)] {
        let rules = [rule("a.test", "/", "Prefix")];
        let by_key = ingress(json!({}), json!({"ingressClassName": class, "rules": rules}));
        let by_annotation = ingress(json!({"kubernetes.io/ingress.class": class}), json!({"rules": rules}));
        assert_eq!(
            [by_key, by_annotation].map(|set| set.http[0].blocked().is_some()),
            [is_blocked; 2]
        );
    }
}
