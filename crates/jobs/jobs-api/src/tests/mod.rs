//! Tests of the API over the real scheduler, in memory.

mod cluster;
mod forecasts;
mod host_paths;
mod images;
mod masks;
mod middlewares;
mod permissions;
mod reports;
mod volumes;

use axum::http::StatusCode;
use revoada_scheduler::{AllocationState, ClientStatus, NodeFingerprint, ServiceInstance, WorkCommand};
use serde_json::{Value, json};

use self::cluster::{Fixture, NODE, job, next_line};

#[tokio::test]
async fn a_registered_job_is_read_back_with_its_evaluation_and_allocation() {
    let api = Fixture::start().await;
    let written = api.register(&api.root, job("web", "docker")).await;
    assert_eq!(written.json()["Changed"], "created");
    assert_eq!(written.header("x-nomad-index"), written.json()["Index"].to_string());
    let evaluation = format!("GET /v1/evaluation/{}", written.json()["EvalID"].as_str().unwrap());
    assert_eq!(api.get(&evaluation).await["Status"], "complete");
    let stub = &api.get(&format!("{evaluation}/allocations")).await[0];
    let whole = api
        .get(&format!("GET /v1/allocation/{}", stub["ID"].as_str().unwrap()))
        .await;
    assert_eq!(whole["Name"], "web.g[0]");
    assert_eq!(whole["Job"], api.get("GET /v1/job/web").await);
    assert_eq!(whole["TaskResources"]["t"]["MemoryMB"], 300);
    let again = api.register(&api.root, job("web", "docker")).await.json();
    assert_eq!(again["Changed"], "unchanged");
    let other = api.register(&api.root, job("web", "raw_exec")).await.json();
    assert_eq!(other["Changed"], "updated");
}

#[tokio::test]
async fn a_job_needs_a_pool_that_exists_unless_it_is_there_already() {
    let (api, mut web) = (Fixture::start().await, job("web", "docker"));
    web["NodePool"] = "gpu".into();
    for request in ["PUT /v1/jobs", "PUT /v1/job/web/plan"] {
        let refused = api.ask(&api.root, request, &json!({"Job": web}).to_string()).await;
        assert!(
            refused
                .text
                .starts_with(r#"job "web" is in nonexistent node pool "gpu""#)
        );
    }
    for pool in ["gpu", "default"] {
        let registration = WorkCommand::RegisterNode {
            node: NODE,
            name: "node-1".to_owned(),
            trusted: true,
            fingerprint: NodeFingerprint {
                pool: pool.to_owned(),
                ..NodeFingerprint::default()
            },
        };
        api.cluster.apply(registration).unwrap();
        assert_eq!(api.register(&api.root, web.clone()).await.status, StatusCode::OK);
    }
}

#[tokio::test]
async fn an_allocation_of_a_purged_job_still_has_a_job() {
    let api = Fixture::start().await;
    let id = api.run(job("web", "docker")).await;
    api.get("DELETE /v1/job/web?purge=True").await;
    let whole = api.get(&format!("GET /v1/allocation/{id}")).await;
    assert_eq!(whole["Job"]["TaskGroups"][0]["Tasks"][0]["Name"], "t");
}

#[tokio::test]
async fn a_one_off_command_copies_an_ended_allocation_only_while_its_task_is_current() {
    let api = Fixture::start().await;
    let id = api.run(job("web", "docker")).await;
    api.get("DELETE /v1/job/web").await;
    let ended = AllocationState {
        status: ClientStatus::Complete,
        ..AllocationState::default()
    };
    let states = [(id.parse().unwrap(), ended)].into();
    api.cluster.apply(WorkCommand::Report { node: NODE, states }).unwrap();
    let run = format!("GET /v1/client/allocation/{id}/run");
    assert_eq!(api.ask(&api.root, &run, "").await.status, StatusCode::OK);
    let mut changed = job("web", "docker");
    changed["TaskGroups"][0]["Tasks"][0]["Config"]["image"] = "httpd".into();
    api.register(&api.root, changed).await.json();
    let refused = api.ask(&api.root, &run, "").await.describe();
    assert!(
        refused.contains("has ended, and the job has changed since"),
        "{refused}"
    );
}

#[tokio::test]
async fn the_slash_in_the_id_of_a_child_comes_plain_or_encoded() {
    let api = Fixture::start().await;
    let mut parent = job("convert", "docker");
    (parent["Type"], parent["ParameterizedJob"]) = ("batch".into(), json!({"Payload": "optional"}));
    api.register(&api.root, parent).await.json();
    let child = api.get("POST /v1/job/convert/dispatch").await["DispatchedJobID"].clone();
    let id = child.as_str().unwrap();
    for id in [id, &id.replace('/', "%2F")] {
        assert_eq!(api.get(&format!("GET /v1/job/{id}")).await["ID"], child);
        assert_eq!(api.get(&format!("GET /v1/job/{id}/summary")).await["JobID"], child);
    }
}

#[tokio::test]
async fn refusals_have_the_status_and_the_text_of_nomad() {
    let api = Fixture::start().await;
    let web = json!({"Job": job("web", "docker")}).to_string();
    let enforced = json!({"Job": job("web", "docker"), "EnforceIndex": true, "JobModifyIndex": 7}).to_string();
    let (huge, deep) = (" ".repeat(4 << 20), "[".repeat(100_000));
    let cases = [
        ("GET /v1/job/none", "", "404 not-found job not found"),
        ("GET /v1/var/a/b", "", "404 not-found variable not found"),
        ("GET /v1/jobs?index=x", "", "400 invalid Invalid index"),
        ("GET /v1/jobs?index=1&wait=2000", "", "400 invalid Invalid wait time"),
        ("GET /v1/jobs?filter=ID", "", "400 invalid failed to read filter"),
        ("GET /v1/jobs?region=mars", "", "500 invalid No path to region"),
        ("DELETE /v1/jobs", "", "405 invalid Invalid method"),
        ("DELETE /v1/job/web?namespace=*", "", "400 invalid can not target"),
        (
            "PUT /v1/job/web/evaluate?namespace=*",
            "{}",
            "400 invalid can not target",
        ),
        ("GET /v1/system/gc", "", "405 invalid Invalid method"),
        ("GET /v1/agent/pprof/heap", "", "404 not-found"),
        ("GET /v1/quotas", "", "501 unsupported Nomad Enterprise only endpoint"),
        ("GET /v1/acl/policies", "", "400 unsupported ACL support disabled"),
        ("PUT /v1/validate/job", "{}", "400 invalid Job must be specified"),
        ("PUT /v1/job/other", &web, "400 invalid Job ID does not match"),
        ("PUT /v1/jobs", r#"{"Job":{"ID":"a"}}"#, "500 invalid "),
        ("PUT /v1/jobs", &enforced, "500 conflict Enforcing job modify index 7"),
        ("PUT /v1/jobs", &huge, "413 invalid the request body is larger"),
        ("PUT /v1/jobs", &deep, "400 invalid the request body is not JSON"),
        (
            "PUT /v1/jobs/parse",
            r#"{"JobHCL":"job {"}"#,
            "400 invalid Failed to parse job",
        ),
        ("PUT /v1/var/a", r#"{"Items":{"a":1}}"#, "400 invalid the values of"),
    ];
    for (request, body, expected) in cases {
        let found = api.ask(&api.root, request, body).await.describe();
        assert!(found.starts_with(expected), "{request}: {found}");
    }
    api.cluster.lose_next_outcome();
    let unknown = api.ask(&api.root, "PUT /v1/jobs", &web).await.describe();
    assert!(unknown.starts_with("500 outcome-unknown"), "{unknown}");
}

#[tokio::test(start_paused = true)]
async fn a_blocking_query_waits_for_its_own_table_or_its_time() {
    let api = Fixture::start().await;
    let put = async |path: &str| {
        let request = format!("PUT /v1/var/{path}");
        api.ask(&api.root, &request, r#"{"Items":{"a":"b"}}"#).await
    };
    let index = put("a").await.header("x-nomad-index");
    let request = format!("GET /v1/vars?index={index}&wait=5s");
    let began = tokio::time::Instant::now();
    let (idle, _) = tokio::join!(api.ask(&api.root, &request, ""), api.run(job("web", "docker")));
    assert_eq!((idle.header("x-nomad-index"), began.elapsed().as_secs()), (index, 5));
    let (woken, written) = tokio::join!(api.ask(&api.root, &request, ""), put("b"));
    assert_eq!(woken.header("x-nomad-index"), written.header("x-nomad-index"));
    assert_eq!(began.elapsed().as_secs(), 5);

    let conflict = put("a?cas=0").await;
    assert_eq!(conflict.status, StatusCode::CONFLICT);
    assert!(conflict.text.contains(r#""Items":{"a":"b"}"#));
}

#[tokio::test]
async fn a_read_of_one_job_keeps_its_index_while_other_jobs_change() {
    let api = Fixture::start().await;
    api.run(job("web", "raw_exec")).await;
    let index = async |request| api.ask(&api.root, request, "").await.header("x-nomad-index");
    let before = index("GET /v1/job/web").await;
    api.run(job("other", "raw_exec")).await;
    assert_eq!(index("GET /v1/job/web").await, before);
    assert_eq!(
        api.get("GET /v1/job/web/evaluations").await[0]["WaitUntil"],
        Value::Null
    );
    index("DELETE /v1/job/web?purge=true").await;
    assert!(index("GET /v1/job/web").await.parse::<u64>().unwrap() > before.parse().unwrap());
}

#[tokio::test]
async fn pages_follow_each_other_in_both_directions_behind_the_filter() {
    let api = Fixture::start().await;
    for (id, driver) in [("a", "docker"), ("b", "raw_exec"), ("é%41", "docker"), ("d", "docker")] {
        api.run(job(id, driver)).await;
    }
    for (reverse, expected) in [(false, ["a", "d", "é%41"]), (true, ["é%41", "d", "a"])] {
        let mut token = String::new();
        for id in expected {
            let filter = "TaskGroups.0.Tasks.0.Driver+==+docker";
            let request = format!("GET /v1/jobs?per_page=1&reverse={reverse}&filter={filter}&next_token={token}");
            let page = api.ask(&api.root, &request, "").await;
            assert_eq!(page.json()[0]["ID"], id);
            token = page.header("x-nomad-nexttoken").replace('%', "%25");
        }
        assert_eq!(token, "");
    }
}

#[tokio::test]
async fn a_stream_has_the_buffered_and_the_new_events_of_its_topics() {
    let api = Fixture::start().await;
    api.run(job("other", "docker")).await;
    let mut web = job("web", "docker");
    web["TaskGroups"][0]["Services"] = json!([{"Name": "front", "Provider": "nomad"}]);
    let id = api.run(web).await;
    let request = "GET /v1/event/stream?topic=Job:web&topic=Service";
    let mut stream = api.open(&api.root, request, "").await.into_body();
    let mut next = async || {
        let line = next_line(&mut stream).await.unwrap();
        let kinds = line["Events"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|event| &event["Type"]);
        kinds.cloned().collect::<Value>().to_string()
    };
    assert_eq!([next().await, next().await], ["[]", r#"["JobRegistered"]"#]);

    let running = AllocationState {
        status: ClientStatus::Running,
        services: vec![ServiceInstance {
            name: "front".to_owned(),
            healthy: true,
            ..ServiceInstance::default()
        }],
        ..AllocationState::default()
    };
    let states = [(id.parse().unwrap(), running)].into();
    api.cluster.apply(WorkCommand::Report { node: NODE, states }).unwrap();
    assert!(next().await.ends_with(r#""ServiceRegistration"]"#));
    assert_eq!(api.get("GET /v1/service/front").await[0]["AllocID"], id);
    api.get("DELETE /v1/job/web").await;
    assert_eq!(next().await, r#"["JobDeregistered","ServiceDeregistration"]"#);
}

#[tokio::test]
async fn a_listener_that_misses_events_loses_its_stream() {
    let api = Fixture::start().await;
    let mut stream = api.open(&api.root, "GET /v1/event/stream", "").await.into_body();
    assert_eq!(next_line(&mut stream).await, Some(json!({})));
    for round in 0..crate::limits::EVENT_BATCHES_KEPT + 2 {
        let (node, eligible) = (NODE, round % 2 == 1);
        api.cluster.apply(WorkCommand::SetEligible { node, eligible }).unwrap();
        tokio::task::yield_now().await;
    }
    assert_eq!(next_line(&mut stream).await, None);
}

#[tokio::test]
async fn an_agent_gets_only_known_routes_and_returns_no_headers() {
    let api = Fixture::start().await;
    let id = api.run(job("web", "docker")).await;
    let request = format!("GET /v1/client/fs/cat/{}?path=a%2Fb", id.to_uppercase());
    let answer = api.ask(&api.root, &request, "").await;
    assert_eq!(answer.text, format!("GET /v1/client/fs/cat/{id}?path=a%2Fb {{}}"));
    assert_eq!(answer.header("content-type"), "text/plain; charset=utf-8");
    assert_eq!(answer.header("set-cookie"), "");
    for path in ["connect", "stats/../connect", "stats%2F..%2Fconnect", "snapshot"] {
        let request = format!("GET /v1/client/allocation/{id}/{path}");
        assert_eq!(api.ask(&api.root, &request, "").await.status, StatusCode::NOT_FOUND);
    }
    let stats = api.ask(&api.root, "GET /v1/client/stats", "").await;
    assert_eq!(stats.text, "GET /v1/client/stats {}");
}
