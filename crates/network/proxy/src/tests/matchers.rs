//! Rules beyond hosts and paths, and the guards that stay in force beside them.

use super::planned::*;
use super::protocols::{certificate, set_certificate};
use super::rig::*;

#[tokio::test]
async fn methods_headers_expressions_and_negations_choose_the_service() {
    let api: &[&str] = &[
        "routers.post.rule=Host(`a.test`) && Method(`POST`) && !PathPrefix(`/forms`)",
        "routers.beta.rule=Host(`a.test`) && HeaderRegexp(`X-Beta`, `^(on|yes)$`)",
        "routers.id.rule=Host(`a.test`) && PathRegexp(`^/Items/[0-9]+$`)",
        "routers.old.rule=Host(`a.test`) && PathPrefix(`/v{version:[12]}/`)",
    ];
    let services = [("web", &["routers.web.rule=Host(`a.test`)"][..]), ("api", api)];
    let proxy = proxy_of(&[TestOwner::job("default/shop", &services)]).await;
    for (request, service) in [
        (proxy.get("a.test", "/", ""), "web got"),
        (proxy.post("a.test", "/"), "api got"),
        (proxy.post("a.test", "/forms/1"), "web got"),
        (proxy.get("a.test", "/", "X-Beta: no\r\nx-beta: yes\r\n"), "api got"),
        (proxy.get("a.test", "/Items/12?x", ""), "api got"),
        (proxy.get("a.test", "/items/12", ""), "web got"),
        (proxy.get("a.test", "/v2/x", ""), "api got"),
        (proxy.get("a.test", "/v3/x", ""), "web got"),
    ] {
        expect(request, 200, &[service]).await;
    }
    expect(proxy.get("a.test", "/Items/%31", ""), 400, &["another route"]).await;
}

#[tokio::test]
async fn no_matcher_takes_a_request_past_a_guard_or_from_a_closed_route() {
    let users = format!("middlewares.login.basicauth.users={PASSWORD}");
    let web: &[&str] = &[
        &users,
        "routers.web.rule=Host(`a.test`)",
        "routers.web.middlewares=login",
        "routers.open.rule=Host(`a.test`) && PathPrefix(`/open`)",
        "routers.closed.rule=Host(`a.test`) && PathPrefix(`/closed`)",
        "routers.closed.middlewares=missing",
    ];
    let api: &[&str] = &[
        "routers.key.rule=Host(`a.test`) && (Header(`X-Key`, `1`) || PathPrefix(`/key`))",
        "routers.key.priority=999",
        "middlewares.near.ipallowlist.sourcerange=127.0.0.1",
        "middlewares.far.ipallowlist.sourcerange=192.0.2.1",
        "routers.near.rule=Host(`a.test`) && PathRegexp(`/near$`)",
        "routers.near.middlewares=near",
        "routers.far.rule=Host(`a.test`) && PathRegexp(`/far$`)",
        "routers.far.middlewares=far",
    ];
    let proxy = proxy_of(&[TestOwner::job("default/shop", &[("web", web), ("api", api)])]).await;
    let key = "X-Key: 1\r\n";
    for (path, headers, status, part) in [
        ("/open", "", 200, "web got"),
        ("/open", key, 200, "api got"),
        ("/", key, 401, ""),
        ("/key", "", 401, ""),
        ("/key", LOGIN, 200, "web got"),
        ("/closed", key, 503, ""),
        ("/closed/near", LOGIN, 503, ""),
        ("/near", "", 401, ""),
        ("/near", LOGIN, 200, "api got"),
        ("/far", LOGIN, 403, ""),
        ("/f%61r", LOGIN, 400, ""),
    ] {
        expect(proxy.get("a.test", path, headers), status, &[part]).await;
    }
}

#[tokio::test]
async fn the_guard_of_a_regular_expression_holds_against_a_higher_priority() {
    let users = format!("middlewares.login.basicauth.users={PASSWORD}");
    let web: &[&str] = &[
        &users,
        "middlewares.near.ipallowlist.sourcerange=127.0.0.1",
        "routers.open.rule=Host(`a.test`) && PathPrefix(`/api`)",
        "routers.open.priority=999",
        "routers.near.rule=Host(`b.test`)",
        "routers.near.middlewares=near",
        "routers.near.priority=999",
        "routers.admin.rule=Host(`a.test`, `b.test`) && PathRegexp(`^/api/admin`)",
        "routers.admin.middlewares=login",
    ];
    let proxy = proxy_of(&[TestOwner::job("default/shop", &[("web", web)])]).await;
    for host in ["a.test", "b.test"] {
        expect(proxy.get(host, "/api/admin", ""), 401, &[]).await;
        expect(proxy.get(host, "/api/admin", LOGIN), 200, &[]).await;
        expect(proxy.get(host, "/api/users", ""), 200, &[]).await;
    }
}

#[tokio::test]
async fn a_pattern_matches_free_hosts_and_those_of_its_namespace() {
    let named = |name, rule| TestOwner::job(name, &[("web", &[rule])]);
    let all: &[&str] = &[
        "routers.all.rule=HostRegexp(`{any:.+}.test`) && !Host(`not.test`)",
        "routers.all.priority=20",
    ];
    let proxy = proxy_of(&[
        named("other/web", "routers.web.rule=Host(`other.test`) && Path(`/x`)"),
        named("other/wild", "routers.web.rule=Host(`*.wild.test`) && Path(`/x`)"),
        named("default/low", "routers.web.rule=Host(`low.test`)"),
        named("default/high", "routers.web.rule=Host(`high.test`) && Path(`/x`)"),
        TestOwner::job("default/all", &[("api", all)]),
    ])
    .await;
    for (host, path, status, part) in [
        ("Free.test", "/", 200, "api got"),
        ("not.test", "/", 404, ""),
        ("free.example", "/", 404, ""),
        ("other.test", "/", 404, ""),
        ("a.wild.test", "/", 404, ""),
        ("low.test", "/", 200, "api got"),
        ("high.test", "/", 200, "api got"),
        ("high.test", "/x", 200, "web got"),
    ] {
        expect(proxy.get(host, path, ""), status, &[part]).await;
    }
}

#[tokio::test]
async fn a_pattern_takes_the_guards_of_its_job_to_other_hosts() {
    let users = format!("middlewares.login.basicauth.users={PASSWORD}");
    let api: &[&str] = &[
        &users,
        "routers.all.rule=HostRegexp(`.+`)",
        "routers.all.priority=999",
        "routers.admin.rule=PathPrefix(`/admin`)",
        "routers.admin.middlewares=login",
        "routers.admin.priority=1",
        "routers.wild.rule=Host(`*.test`) && PathPrefix(`/wild`)",
        "routers.wild.middlewares=login",
    ];
    let web = TestOwner::job("default/web", &[("web", &["routers.web.rule=Host(`a.test`)"])]);
    let proxy = proxy_of(&[web, TestOwner::job("default/all", &[("api", api)])]).await;
    expect(proxy.get("a.test", "/", ""), 200, &["api got"]).await;
    for path in ["/admin", "/wild"] {
        expect(proxy.get("a.test", path, ""), 401, &[]).await;
    }
}

#[tokio::test]
async fn a_router_without_entry_points_redirects_only_while_its_host_has_a_certificate() {
    let web: &[&str] = &[
        "routers.web.rule=Host(`a.test`)",
        "routers.plain.rule=Host(`a.test`) && Path(`/plain`)",
        "routers.plain.entrypoints=web",
    ];
    let mut proxy = proxy_of(&[TestOwner::job("default/shop", &[("web", web)])]).await;
    expect(proxy.get("a.test", "/x", ""), 200, &[]).await;
    set_certificate(&mut proxy, "a.test", &certificate("a.test")).await;
    let location = format!("Location: https://a.test:{}/x?y\r\n", proxy.https.port());
    expect(proxy.get("a.test", "/x?y", ""), 301, &[&location]).await;
    expect(proxy.get("a.test", "/plain", ""), 200, &[]).await;
    proxy
        .change(|table| table.trusted_proxies = vec!["127.0.0.1".parse().unwrap()])
        .await;
    expect(proxy.get("a.test", "/x", "X-Forwarded-Proto: https\r\n"), 200, &[]).await;
}
