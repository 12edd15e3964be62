//! The refusal of closed routes, and the middlewares that a namespace shares.

use std::collections::BTreeSet;

use revoada_core::FeatureLevel;
use revoada_routes::Middleware;

use super::ingress::settings;
use super::*;

const OFFICE: &str = "middlewares.auth.ipallowlist.sourcerange=10.0.0.0/8";
const HOME: &str = "middlewares.auth.ipallowlist.sourcerange=192.168.0.0/16";
const UNKNOWN: &str = "middlewares.auth.plugin.bouncer.enabled=true";
const USES_AUTH: &str = "routers.r.middlewares=auth";

fn cluster() -> SchedulerBench {
    let mut bench = SchedulerBench::new(1);
    bench.send(settings(true));
    bench
}

/// Makes a job with these labels below `traefik.http.`. If one is a router's, the router `r` has the host `ID.test`.
fn labelled(id: &str, labels: &[&str]) -> Value {
    let rule = format!("routers.r.rule=Host(`{id}.test`)");
    let has_router = labels.iter().any(|label| label.starts_with("routers.r."));
    let all = has_router.then_some(&*rule).into_iter().chain(labels.iter().copied());
    let pairs = all.map(|label| label.split_once('=').unwrap());
    let labels: StringMap = pairs
        .map(|(key, value)| (format!("traefik.http.{key}"), value.to_owned()))
        .collect();
    job_json(id, 1, &json!({"task": {"Config": {"labels": [labels]}}}))
}

fn deploy(id: &str, labels: &[&str]) -> WorkCommand {
    WorkCommand::Register(registration(labelled(id, labels)))
}

fn deploy_with(id: &str, labels: &[&str], route_checks: RouteChecks, has_host_access: bool) -> WorkCommand {
    WorkCommand::Register(JobRegistration {
        route_checks,
        has_host_access,
        ..registration(labelled(id, labels))
    })
}

fn file(name: &str, middlewares: &Value, checks: RouteChecks) -> WorkCommand {
    let file = MiddlewareFile::parse(key(name), &json!({"http": {"middlewares": middlewares}})).unwrap();
    WorkCommand::Ingress(IngressCommand::PutMiddlewares(file, checks))
}

impl SchedulerBench {
    /// Describes the guards of the first route of `ID.test`, which have to be the same for the next leader.
    fn guards(&mut self, id: &str) -> String {
        let plan = self.state.route_plan();
        self.change_leader();
        assert_eq!(plan, self.state.route_plan());
        let mut routes = plan.http.into_iter().map(|planned| planned.route);
        let route = routes.find(|route| route.host.name() == format!("{id}.test")).unwrap();
        let guards = route.middlewares.iter().filter_map(|step| match step {
            Middleware::AllowList(ranges) => Some(ranges.concat()),
            Middleware::ForwardAuth { server, .. } => Some(server.host.clone()),
            _ => None,
        });
        route.blocked().map_or_else(|| guards.collect(), |_| "503".to_owned())
    }

    #[track_caller]
    fn refuses(&mut self, command: WorkCommand, expected: &str) {
        let refusal = self.refusal_of(command);
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[test]
fn a_deploy_that_closes_a_route_or_adds_a_closed_one_is_refused() {
    let mut bench = cluster();
    bench.refuses(deploy("shop", &[USES_AUTH]), "router r: the route would answer 503");
    bench.send(deploy("shop", &[USES_AUTH, OFFICE]));
    bench.refuses(deploy("shop", &[USES_AUTH, UNKNOWN]), "kind of middleware that is not");
    let unreadable = "routers.x.rule=Host(`shop.test`) && Unknown(`a`)";
    bench.refuses(deploy("other", &[unreadable]), "shop.test/ of the job \"shop\"");
    assert_eq!(bench.guards("shop"), "10.0.0.0/8");
}

#[test]
fn a_route_that_is_closed_already_refuses_no_deploy_and_no_rollback() {
    let mut bench = SchedulerBench::new(1);
    let open = "routers.api.rule=Host(`shop.test`) && PathPrefix(`/api`)";
    bench.send(deploy("shop", &[USES_AUTH, open]));
    bench.send(settings(true));
    bench.send(deploy("shop", &[USES_AUTH, open, UNKNOWN]));
    // With this priority it would take the requests of the open route.
    bench.refuses(deploy("shop", &[USES_AUTH, open, "routers.r.priority=999"]), "503");
    bench.send(stop("shop", false));
    bench.send(deploy("shop", &[USES_AUTH, open]));
    bench.send(deploy("shop", &[USES_AUTH, OFFICE]));
    bench.send(WorkCommand::Revert {
        job: key("shop"),
        version: 0,
        enforce_prior_version: None,
        keeps_migrated: false,
        untouched: BTreeSet::new(),
        author: String::new(),
    });
    assert_eq!(bench.guards("shop"), "503");
}

#[test]
fn ignored_labels_make_no_route_and_refuse_nothing() {
    let mut bench = cluster();
    for part in ["", "/TaskGroups/0", "/TaskGroups/0/Tasks/0"] {
        let mut job = labelled("shop", &[USES_AUTH]);
        MetaEntry::IgnoresLabels.write_to(job.pointer_mut(part).unwrap());
        bench.send(WorkCommand::Register(registration(job)));
        assert_eq!(bench.state.route_plan().http, []);
    }
}

#[test]
fn an_ingress_needs_host_access_for_an_outside_authentication() {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let annotations = json!({"nginx.ingress.kubernetes.io/auth-url": "https://sso.test/verify"});
    let document = json!({"metadata": {"annotations": annotations}, "spec": {"defaultBackend": backend}});
    for has_host_access in [false, true] {
        let ingress = AppliedIngress {
            document: document.clone().into(),
            has_host_access,
            ..AppliedIngress::default()
        };
        let tried = cluster()
            .state
            .clone()
            .try_ingress(&key("a"), ingress, RouteChecks::All, 1);
        assert_eq!(tried.is_ok(), has_host_access);
    }
}

#[test]
fn an_ingress_with_an_unknown_annotation_is_refused_unless_it_is_a_rollback() {
    let backend = json!({"service": {"name": "missing", "port": {"number": 80}}});
    let rule = json!({"host": "a.test", "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}});
    let tried = |annotations: Value, checks| {
        let document = json!({"metadata": {"annotations": annotations}, "spec": {"rules": [rule]}});
        let ingress = AppliedIngress {
            document: document.into(),
            ..AppliedIngress::default()
        };
        cluster()
            .state
            .clone()
            .try_ingress(&key("a"), ingress, checks, 1)
            .is_ok()
    };
    let unknown = || json!({"nginx.ingress.kubernetes.io/server-snippet": "deny all;"});
    assert!(tried(json!({}), RouteChecks::All) && tried(unknown(), RouteChecks::None));
    assert!(!tried(unknown(), RouteChecks::All));
}

#[test]
fn a_job_borrows_from_the_only_job_that_defines_a_middleware_and_stays_bound() {
    let mut bench = cluster();
    bench.send(deploy("login", &[OFFICE]));
    bench.send(deploy("shop", &[USES_AUTH]));
    bench.send(deploy("own", &[USES_AUTH, HOME]));
    bench.send(deploy("shop", &["routers.r.middlewares=auth@docker"]));
    assert_eq!(
        [bench.guards("shop"), bench.guards("own")],
        ["10.0.0.0/8", "192.168.0.0/16"]
    );
    bench.refuses(deploy("late", &[USES_AUTH]), "\"login\" and \"own\" both define it");
    let mut foreign = registration(merged(labelled("far", &[USES_AUTH]), &json!({"Namespace": "other"})));
    foreign.create_namespace = true;
    bench.refuses(WorkCommand::Register(foreign), "no job of this namespace defines it");
    bench.send(deploy("login", &["middlewares.auth.ipallowlist.sourcerange=::1"]));
    assert_eq!(bench.guards("shop"), "::1");
    let listed = bench.state.shared_middlewares();
    assert_eq!(
        (listed[0].job.as_deref(), &listed[0].used_by[..]),
        (Some("login"), &["shop".to_owned()][..])
    );
}

#[test]
fn a_borrowed_chain_keeps_the_members_of_its_lender() {
    let mut bench = cluster();
    let chain = "middlewares.secured.chain.middlewares=auth";
    bench.send(deploy("login", &[chain, OFFICE]));
    bench.send(deploy("shop", &["routers.r.middlewares=secured", HOME]));
    assert_eq!(bench.guards("shop"), "10.0.0.0/8");
    bench.refuses(deploy("login", &[chain]), "would no longer define auth");
}

#[test]
fn a_definition_in_use_is_removed_only_with_consent_and_then_closes_its_routes() {
    let mut bench = cluster();
    bench.send(deploy("login", &[OFFICE]));
    bench.send(deploy("shop", &[USES_AUTH]));
    bench.send(deploy("own", &[USES_AUTH, HOME]));
    bench.refuses(deploy("login", &[]), CLOSE_ROUTES_ADVICE);
    let broken = deploy_with("login", &[UNKNOWN], RouteChecks::AllowRemoval, false);
    bench.refuses(broken, "shop.test/ of the job \"shop\"");
    assert!(bench.state.require_no_borrowers(&key("login")).is_err());
    assert!(bench.state.require_no_borrowers(&key("own")).is_ok());
    let removal = deploy_with("login", &[], RouteChecks::AllowRemoval, false);
    for removal in [removal, stop("login", false), stop("login", true)] {
        bench.send(removal);
        assert_eq!(bench.guards("shop"), "503");
        bench.send(deploy("login", &[OFFICE]));
        assert_eq!(bench.guards("shop"), "10.0.0.0/8");
    }
}

#[test]
fn a_borrowed_server_needs_the_host_access_of_its_lender_alone() {
    let mut bench = cluster();
    let outside = "middlewares.auth.forwardauth.address=http://sso.test/verify";
    let submit = |id, labels: &[&str], has_host_access| deploy_with(id, labels, RouteChecks::All, has_host_access);
    bench.send(submit("login", &[outside], false));
    bench.refuses(submit("shop", &[USES_AUTH], true), "needs host access");
    bench.send(submit("login", &[outside], true));
    bench.send(submit("shop", &[USES_AUTH], false));
    assert_eq!(bench.guards("shop"), "sso.test");
    bench.refuses(
        submit("login", &[&format!("{outside}/other")], false),
        "needs host access",
    );
    let own = "middlewares.own.forwardauth.address=http://sso.test/other";
    let both = ["routers.r.middlewares=auth,own", own];
    bench.refuses(submit("shop", &both, false), "permission for host access");
    bench.send(submit("shop", &both, true));
    assert_eq!(bench.guards("shop"), "sso.testsso.test");
}

#[test]
fn a_file_defines_the_names_with_its_provider() {
    let mut bench = cluster();
    let all = json!({
        "secured": {"chain": {"middlewares": ["near", "auth@docker"]}},
        "near": {"ipAllowList": {"sourceRange": ["::1"]}},
    });
    bench.send(deploy("login", &[OFFICE]));
    bench.send(file("dynamic", &all, RouteChecks::All));
    bench.refuses(deploy("shop", &["routers.r.middlewares=secured"]), "no job of this");
    bench.send(deploy("shop", &["routers.r.middlewares=secured@file"]));
    assert_eq!(bench.guards("shop"), "::110.0.0.0/8");
    bench.refuses(file("second", &all, RouteChecks::All), "\"dynamic\" defines");
    let broken = merged(all, &json!({"near": {"ipAllowList": {"sourceRange": ["nowhere"]}}}));
    bench.refuses(file("dynamic", &broken, RouteChecks::AllowRemoval), "would answer 503");
    bench.refuses(
        file("dynamic", &json!({}), RouteChecks::All),
        "near@file and secured@file",
    );
    bench.send(file("dynamic", &json!({}), RouteChecks::AllowRemoval));
    assert_eq!(bench.guards("shop"), "503");
    assert_eq!(bench.state.all::<MiddlewareFile>().len(), 0);
}

#[test]
fn nothing_is_shared_before_an_upgrade_is_finished() {
    let mut bench = cluster();
    bench.state.set_feature_level(FeatureLevel::OLDEST_SERVED);
    bench.send(deploy("login", &[OFFICE]));
    bench.refuses(deploy("shop", &[USES_AUTH]), "upgrade finish");
    bench.refuses(
        file("a", &json!({"a": {"compress": {}}}), RouteChecks::All),
        "upgrade finish",
    );
}

#[test]
fn a_traefik_on_the_ports_of_the_ingress_is_told_what_to_do() {
    let mut bench = cluster();
    let published = json!({"Meta": {META_GROUP_NAMES: "true"}, "group": {"Ingress": {"Ports": ["80:80/tcp"]}}});
    let on_host = json!({"group": {"Networks": [{"ReservedPorts": [{"Label": "p", "Value": 443}]}]}});
    for (changes, expected) in [(published, "`mode: host`"), (on_host, "revoada.labels")] {
        for (image, is_advised) in [("docker.io/library/traefik:v3", true), ("traefik/whoami", false)] {
            let refusal = bench.refusal_of(WorkCommand::Register(JobRegistration {
                has_host_access: true,
                ..registration(job_json("proxy", 1, &with_image(&changes, image)))
            }));
            let has_advice = refusal.contains("g is a Traefik") && refusal.contains(expected);
            assert_eq!(has_advice, is_advised, "{refusal}");
        }
    }
}

#[test]
fn a_stopped_job_gets_its_https_back_with_a_rollback() {
    let mut bench = cluster();
    bench.send(deploy("shop", &[USES_AUTH, OFFICE]));
    bench.send(stop("shop", false));
    bench.send(WorkCommand::Revert {
        job: key("shop"),
        version: 0,
        enforce_prior_version: None,
        keeps_migrated: false,
        untouched: BTreeSet::new(),
        author: String::new(),
    });
    assert!(bench.state.route_plan().http.iter().any(|planned| planned.route.https));
    bench.send(stop("shop", true));
    assert_eq!(bench.state.all::<RouteRecord>().len(), 0);
}
