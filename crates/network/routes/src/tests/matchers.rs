//! Rules with matchers, and what they need: host access, and a finished upgrade.

use super::*;

/// Describes the alternatives of a rule.
fn alternatives(rule: &str) -> Vec<String> {
    let describe = |route: &HttpRoute| {
        let conditions = route.matcher.iter().flat_map(|matcher| &matcher.conditions);
        let conditions = conditions.map(|one| format!(" {}{:?}", if one.negated { "!" } else { "" }, one.test));
        let blocked = route.blocked().map(|_| " 503".to_owned());
        format!(
            "{}{}{}",
            route.host.name(),
            route.path.text(),
            String::from_iter(conditions.chain(blocked))
        )
    };
    routes(&[&format!("routers.r.rule={rule}")])
        .http
        .iter()
        .map(describe)
        .collect()
}

#[test]
fn negations_and_the_templates_of_version_2_become_conditions() {
    assert_eq!(
        alternatives("Host(`a.test`) && !(Method(`get`, `HEAD`) && !PathPrefix(`/a`))"),
        [r#"a.test/ !Method("GET") !Method("HEAD")"#, "a.test/a"]
    );
    assert_eq!(
        alternatives("HostRegexp(`a.test`, `{sub:[a-z]{2}}.a.test`)"),
        [
            r#"*/ HostRegex("(?i)^a\\.test$")"#,
            r#"*/ HostRegex("(?i)^(?:[a-z]{2})\\.a\\.test$")"#
        ]
    );
    assert_eq!(
        alternatives(r#"PathPrefix("/a") && PathRegexp("\\.php$")"#),
        [r#"*/a PathRegex("\\.php$")"#]
    );
    for rule in [
        "!".repeat(100_000),
        "PathRegexp(`((a{99}){99}){99}`)".to_owned(),
        "Header(`a`)".to_owned(),
    ] {
        assert_eq!(alternatives(&format!("Host(`a.test`) && {rule}")), ["a.test/ 503"]);
    }
}

#[test]
fn a_pattern_of_hosts_needs_host_access_and_orders_no_certificate() {
    for rule in ["HostRegexp(`.+`)", "!Host(`b.test`)"] {
        let pattern = routes(&[&format!("routers.r.rule={rule}"), "routers.r.tls=true"]);
        assert_eq!(pattern.host_options().len(), 1);
        let with = |owner| {
            plan(
                &[("default/web", routes(&["a.test:80/http"])), (owner, pattern.clone())],
                &RouteRules::default(),
            )
        };
        let (granted, withheld) = (with("default/admin"), with("default/all"));
        assert_eq!(
            describe(&granted),
            [
                "https */ web Only",
                "http a.test/ web Number(80)",
                "https a.test/ web Only"
            ]
        );
        assert!(granted.http.iter().all(|one| !one.route.orders_certificate));
        assert!(withheld.http.iter().all(|one| one.route.matcher.is_none()));
        assert_eq!(describe(&withheld)[0], "http a.test/ web Number(80)");
        assert!(withheld.refusals.first().unwrap().message.contains("needs host access"));
    }
}

#[test]
fn a_guarded_pattern_also_holds_for_the_local_name() {
    let rules = RouteRules {
        is_local: true,
        ..RouteRules::default()
    };
    let set = routes(&[
        "a.test:80",
        "routers.r.rule=HostRegexp(`^a\\.test$`)",
        "routers.r.middlewares=missing",
    ]);
    let served = describe(&plan(&[("default/admin", set)], &rules));
    assert!(
        served.contains(&"both web.shop.localhost/ 503".to_owned()),
        "{served:?}"
    );
}

#[test]
fn until_the_upgrade_is_finished_the_plan_has_nothing_that_the_former_version_lacks() {
    let set = routes(&[
        "a.test:80",
        "b.test:80",
        "routers.post.rule=Host(`a.test`) && Method(`POST`)",
        "routers.zip.rule=Host(`b.test`) && Path(`/zip`)",
        "routers.zip.middlewares=zip",
        "middlewares.zip.compress=true",
    ]);
    let rules = RouteRules {
        is_upgrading: true,
        ..RouteRules::default()
    };
    let plan = plan(&[("default/shop", set.clone())], &rules);
    let expected = [
        "both a.test/ 503",
        "both a.test/ 503",
        "https b.test/ web Number(80)",
        "both b.test/zip 503",
    ];
    assert_eq!(describe(&plan), expected);
    assert!(plan.http.iter().all(|one| one.route.matcher.is_none()));
    let reasons = plan.http.iter().filter_map(|one| one.route.blocked());
    assert_eq!(reasons.filter(|reason| reason.contains("upgrade finish")).count(), 2);
    assert!(served(set).iter().all(|route| !route.ends_with("503")));
}

#[test]
fn a_guard_that_gains_a_condition_protects_less() {
    let guarded = |rule: &str| {
        let rule = format!("routers.r.rule={rule}");
        routes(&[
            &rule,
            "routers.r.middlewares=m",
            "middlewares.m.ipallowlist.sourcerange=::1",
        ])
    };
    let (all, posts) = (guarded("Host(`a.test`)"), guarded("Host(`a.test`) && Method(`POST`)"));
    let host = RouteHost::Name("a.test".to_owned());
    assert!(all.protects_more_than(&posts, &host, "web") && !posts.protects_more_than(&all, &host, "web"));
    assert!(!posts.protects_more_than(&posts, &host, "web"));
}

#[test]
fn harmless_stray_labels_close_nothing() {
    let set = routes(&[
        "routers.r.rule=Host(`a.test`)",
        "traefik.constraint-label-stack=shop",
        "traefik.backend=web",
    ]);
    assert_eq!(served(set), ["http a.test/ web Only"]);
}
