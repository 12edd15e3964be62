//! HTTPS that a route does not ask for itself, and declared entry points.

use super::*;

const NGINX: &str = "nginx.ingress.kubernetes.io";

fn deployed(lines: &[&str]) -> Vec<String> {
    describe(&plan(&[("default/new", routes(lines))], &RouteRules::default()))
}

#[test]
fn a_router_without_entry_points_gets_https_from_its_next_deploy() {
    let rule = "routers.r.rule=Host(`a.test`)";
    assert_eq!(served(routes(&[rule])), ["http a.test/ web Only"]);
    assert_eq!(deployed(&[rule]), ["both a.test/ web Only"]);
    assert_eq!(deployed(&[rule, "routers.r.tls=true"]), ["https a.test/ web Only"]);
    for option in ["routers.r.tls=false", "routers.r.entrypoints=web"] {
        assert_eq!(deployed(&[rule, option]), ["http a.test/ web Only"]);
    }
    assert_eq!(
        deployed(&[rule, "a.test:80"]),
        ["https a.test/ web Number(80)", "http a.test/ web Only"]
    );
    let api = "routers.r.rule=Host(`a.test`) && PathPrefix(`/api`)";
    assert_eq!(deployed(&[api, "a.test:80"])[1], "both a.test/api web Only");
}

#[test]
fn https_by_default_opens_no_way_around_a_guard() {
    let secure = [
        "routers.s.tls=true",
        "routers.s.middlewares=office",
        "middlewares.office.ipallowlist.sourcerange=::1",
        "middlewares.up.redirectscheme.scheme=https",
    ];
    let below = [
        "routers.s.rule=Host(`a.test`)",
        "routers.r.rule=Host(`a.test`) && Path(`/x`)",
    ];
    assert_eq!(deployed(&[&secure[..], &below].concat())[1], "http a.test/x web Only");
    let above = [
        "routers.s.rule=Host(`a.test`) && Path(`/x`)",
        "routers.r.rule=Host(`a.test`)",
        "routers.r.middlewares=up",
    ];
    assert_eq!(deployed(&[&secure[..], &above].concat())[0], "http a.test/ web Only+");
}

#[test]
fn https_by_default_does_not_open_the_twin_of_a_guarded_router() {
    let twins = [
        "routers.open.rule=Host(`a.test`)",
        "routers.guarded.rule=Host(`a.test`)",
        "routers.guarded.middlewares=office",
        "middlewares.office.ipallowlist.sourcerange=::1",
    ];
    assert_eq!(deployed(&twins), ["both a.test/ web Only+"]);
    let only_http = [&twins[..], &["routers.guarded.entrypoints=web"]].concat();
    assert_eq!(deployed(&only_http), ["http a.test/ web Only+"]);
}

#[test]
fn the_tls_of_one_ingress_holds_for_all_paths_of_its_host() {
    let path = |path, annotations| ingress(annotations, json!({"rules": [rule("a.test", path, "Prefix")]}));
    let tls = json!([{"hosts": ["a.test"], "secretName": "own"}]);
    let everybody = json!({format!("{NGINX}/whitelist-source-range"): "0.0.0.0/0,::/0"});
    let sets = [
        ("default/ing-api", path("/api", json!({}))),
        (
            "default/ing-both",
            path("/both", json!({format!("{NGINX}/ssl-redirect"): "false"})),
        ),
        (
            "default/ing-solver",
            path("/.well-known/acme-challenge/a-b_c", everybody),
        ),
        (
            "default/ing-web",
            ingress(json!({}), json!({"tls": tls, "rules": [rule("a.test", "/", "Prefix")]})),
        ),
    ];
    let expected = [
        "https a.test/",
        "both a.test/.well-known/acme-challenge/a-b_c",
        "https a.test/api",
        "both a.test/both",
    ];
    let expected = expected.map(|route| format!("{route} api Name(\"http\")"));
    assert_eq!(describe(&plan(&sets, &RouteRules::default())), expected);
    for (namespace, has_https) in [("default", true), ("other", false)] {
        let only_tls = (
            &*format!("{namespace}/ing-tls"),
            ingress(json!({}), json!({"tls": tls})),
        );
        let route = plan(&[sets[0].clone(), only_tls], &RouteRules::default())
            .http
            .remove(0)
            .route;
        assert_eq!((route.https, route.tls_secret.is_some()), (has_https, has_https));
    }
}

#[test]
fn a_forced_redirect_wins() {
    let annotations = json!({format!("{NGINX}/force-ssl-redirect"): "true", format!("{NGINX}/ssl-redirect"): "false"});
    let set = ingress(annotations, json!({"rules": [rule("a.test", "/", "Prefix")]}));
    assert_eq!(served(set), ["https a.test/ api Name(\"http\")"]);
}

#[test]
fn only_a_declared_entry_point_opens_its_route() {
    let services = [service(
        "web",
        &["routers.r.rule=Host(`a.test`)", "routers.r.entrypoints=webSecured"],
    )];
    let mut settings = RouteSettings::default();
    let read = |settings: &RouteSettings| routes_in(RouteSource::Services(&services), settings);
    assert!(read(&settings).warnings()[0].contains("--entry-point websecured=https"));
    settings.entry_points.insert("websecured".to_owned(), WebScheme::Https);
    assert_eq!(
        (served(read(&settings)), settings.validate()),
        (vec!["https a.test/ web Only".to_owned()], Ok(()))
    );
    settings.entry_points.insert("websecure".to_owned(), WebScheme::Http);
    assert!(settings.validate().is_err());
}

#[test]
fn an_ingress_asks_only_servers_of_its_namespace_and_declared_ones() {
    let mut rules = RouteRules::default();
    rules.settings.auth_servers.insert("sso.test:443".to_owned());
    for (url, is_served) in [
        ("http://auth/verify", true),
        ("http://auth.shop.svc.cluster.local:4180/verify", true),
        ("https://sso.test/verify", true),
        ("https://sso.test:8443/verify", false),
        ("http://auth.other.svc/verify", false),
        ("http://127.0.0.1/", false),
        ("http://auth/$request_uri", false),
    ] {
        let set = ingress(
            json!({format!("{NGINX}/auth-url"): url}),
            json!({"rules": [rule("a.test", "/", "Prefix")]}),
        );
        let plan = plan(&[("shop/ing", set)], &rules);
        assert_eq!(plan.http[0].route.blocked().is_none(), is_served, "{url}");
    }
}
