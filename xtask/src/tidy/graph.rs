//! The dependencies between the crates of the workspace: as decided, as built, and as printed in ARCHITECTURE.md.
//!
//! Two comparisons: no edge that was not decided, and no edge that the page does not print or the crates do not have.
//! Rejected: reading the decision from the page, which is edited more lightly than this table.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::TidyFinding;

const PAGE: &str = "ARCHITECTURE.md";
const TABLE: &str = "xtask/src/tidy/graph.rs";
const BLOCK: &str = "<!-- crate-graph -->";

/// The crates of the workspace and what each may depend on, in all kinds of dependencies. A new edge is a decision
/// about the design, and is taken there first.
const ALLOWED: &[(&str, &[&str])] = &[
    // Replaces a dependency of openraft by [patch.crates-io].
    ("base2histogram", &[]),
    ("revoada-attest", &[]),
    ("revoada-core", &["revoada-attest"]),
    ("revoada-store", &["revoada-core"]),
    (
        "revoada-scheduler",
        &["revoada-mirror", "revoada-routes", "revoada-core"],
    ),
    (
        "revoada-liveness",
        &["revoada-scheduler", "revoada-store", "revoada-core", "revoada-attest"],
    ),
    ("revoada-net", &[]),
    ("revoada-volumes", &[]),
    ("revoada-kubernetes-release", &["revoada-net"]),
    ("revoada-restic", &["revoada-supervise", "revoada-net", "revoada-core"]),
    ("revoada-supervise", &["test-machines", "revoada-net", "revoada-core"]),
    (
        "revoada-mesh",
        &["revoada-store", "revoada-net", "revoada-core", "revoada-attest"],
    ),
    (
        "revoada-rpc",
        &["revoada-mesh", "revoada-net", "revoada-core", "revoada-attest"],
    ),
    ("revoada-etcd-api", &[]),
    (
        "revoada-bridges",
        &[
            "test-machines",
            "revoada-etcd-api",
            "revoada-store",
            "revoada-net",
            "revoada-core",
        ],
    ),
    ("revoada-client", &["revoada-store", "revoada-net", "revoada-core"]),
    (
        "revoada-faces",
        &[
            "revoada-client",
            "revoada-etcd-api",
            "revoada-store",
            "revoada-net",
            "revoada-core",
        ],
    ),
    (
        "revoada-node",
        &[
            "revoada-rpc",
            "revoada-mesh",
            "revoada-store",
            "revoada-core",
            "revoada-attest",
        ],
    ),
    (
        "revoada-kubernetes",
        &[
            "revoada-kubernetes-release",
            "revoada-node",
            "revoada-supervise",
            "revoada-mesh",
            "revoada-store",
            "revoada-net",
            "revoada-core",
            "revoada-attest",
        ],
    ),
    (
        "revoada-jobspec",
        &["revoada-routes", "revoada-scheduler", "revoada-core"],
    ),
    (
        "revoada-agent",
        &[
            "test-machines",
            "revoada-mirror-engine",
            "revoada-switch",
            "revoada-liveness",
            "revoada-scheduler",
            "revoada-supervise",
            "revoada-volumes",
            "revoada-restic",
            "revoada-net",
            "revoada-core",
        ],
    ),
    (
        "revoada-nomad",
        &[
            "revoada-client",
            "revoada-scheduler",
            "revoada-jobspec",
            "revoada-store",
            "revoada-net",
            "revoada-core",
        ],
    ),
    (
        "revoada-jobs",
        &[
            "revoada-routes",
            "revoada-liveness",
            "revoada-rpc",
            "revoada-scheduler",
            "revoada-agent",
            "revoada-nomad",
            "revoada-jobspec",
            "revoada-mesh",
            "revoada-store",
            "revoada-net",
            "revoada-core",
            "revoada-attest",
        ],
    ),
    (
        "revoada-content",
        &[
            "revoada-mesh",
            "revoada-store",
            "revoada-net",
            "revoada-core",
            "revoada-attest",
        ],
    ),
    (
        "revoada-registry",
        &[
            "test-machines",
            "revoada-content",
            "revoada-store",
            "revoada-net",
            "revoada-core",
        ],
    ),
    (
        "revoada-web",
        &[
            "revoada-scheduler",
            "revoada-sim",
            "revoada-client",
            "revoada-store",
            "revoada-net",
            "revoada-core",
            // Only the tests use these two: for keys and blocks, and as the API behind the page.
            "revoada-attest",
            "revoada-faces",
        ],
    ),
    (
        "revoada-backup",
        &[
            "revoada-content",
            "revoada-jobs",
            "revoada-node",
            "revoada-restic",
            "revoada-rpc",
            "revoada-scheduler",
            "revoada-store",
            "revoada-net",
            "revoada-core",
            "revoada-attest",
        ],
    ),
    (
        "revoada-host",
        &[
            "revoada-scheduler",
            "revoada-ingress",
            "revoada-network",
            "revoada-floating",
            "revoada-backup",
            "revoada-rpc",
            "revoada-registry",
            "revoada-content",
            "revoada-jobs",
            "revoada-kubernetes",
            "revoada-node",
            "revoada-supervise",
            "revoada-mesh",
            "revoada-store",
            "revoada-net",
            "revoada-core",
            "revoada-attest",
        ],
    ),
    (
        "revoada-sim",
        &[
            "mirror-model",
            "revoada-mirror",
            "revoada-liveness",
            "revoada-scheduler",
            "revoada-node",
            "revoada-mesh",
            "revoada-faces",
            "revoada-store",
            "revoada-core",
            "revoada-attest",
        ],
    ),
    (
        "revoada",
        &[
            "test-machines",
            "revoada-kubernetes-release",
            "revoada-ingress",
            "revoada-certificates",
            "revoada-routes",
            "revoada-floating",
            "revoada-proxy",
            "revoada-scheduler",
            "revoada-host",
            "revoada-web",
            "revoada-backup",
            "revoada-volumes",
            "revoada-content",
            "revoada-agent",
            "revoada-jobspec",
            "revoada-sim",
            "revoada-faces",
            "revoada-client",
            "revoada-bridges",
            "revoada-mesh",
            "revoada-store",
            "revoada-net",
            "revoada-core",
            "revoada-attest",
            // Only the tests use it, as clients of the etcd API.
            "revoada-etcd-api",
        ],
    ),
    ("revoada-switch", &["test-machines", "revoada-net"]),
    ("revoada-proxy", &["test-machines", "revoada-net"]),
    ("revoada-floating", &["test-machines", "revoada-net"]),
    ("revoada-routes", &[]),
    ("revoada-mirror", &[]),
    ("revoada-mirror-engine", &["revoada-mirror", "revoada-net"]),
    (
        "mirror-lab",
        &[
            "test-machines",
            "revoada-mirror-engine",
            "revoada-mirror",
            "revoada-net",
        ],
    ),
    ("mirror-model", &["revoada-mirror"]),
    (
        "revoada-certificates",
        &["test-machines", "revoada-core", "revoada-net"],
    ),
    (
        "revoada-network",
        &[
            "revoada-node",
            "revoada-client",
            "revoada-rpc",
            "revoada-scheduler",
            "revoada-store",
            "revoada-core",
            "revoada-switch",
            "revoada-net",
            "revoada-attest",
        ],
    ),
    (
        "revoada-ingress",
        &[
            "test-machines",
            "revoada-jobs",
            "revoada-agent",
            "revoada-node",
            "revoada-rpc",
            "revoada-mesh",
            "revoada-scheduler",
            "revoada-store",
            "revoada-certificates",
            "revoada-core",
            "revoada-routes",
            "revoada-floating",
            "revoada-proxy",
            "revoada-net",
            "revoada-attest",
        ],
    ),
    // For tests, benchmarks and xtask. The other crates have it as a dev-dependency.
    ("test-machines", &[]),
    ("xtask", &["test-machines"]),
];

type DependencyGraph = BTreeMap<String, BTreeSet<String>>;

/// Compares `metadata` with the decision, and `page` with `metadata`.
pub fn check(metadata: &Value, page: &str) -> Vec<TidyFinding> {
    let built = built(metadata);
    let mut findings = undecided(&built);
    match printed(page) {
        Ok(printed) => findings.extend(differences(&built, &printed)),
        Err(what) => findings.push(TidyFinding::of(PAGE, what)),
    }
    findings
}

fn undecided(built: &DependencyGraph) -> Vec<TidyFinding> {
    let allowed: BTreeMap<&str, &[&str]> = ALLOWED.iter().copied().collect();
    let mut findings = Vec::new();
    for (name, edges) in built {
        let Some(may) = allowed.get(name.as_str()) else {
            findings.push(TidyFinding::of(
                TABLE,
                format!("the crate {name} is not in the table of allowed edges"),
            ));
            continue;
        };
        for edge in edges.iter().filter(|edge| !may.contains(&edge.as_str())) {
            findings.push(TidyFinding::of(
                format!("{name}/Cargo.toml"),
                format!("{name} must not depend on {edge}"),
            ));
        }
    }
    for name in allowed.keys().filter(|name| !built.contains_key(**name)) {
        findings.push(TidyFinding::of(
            TABLE,
            format!("the table of allowed edges has {name}, which is not a crate"),
        ));
    }
    findings
}

fn differences(built: &DependencyGraph, printed: &DependencyGraph) -> Vec<TidyFinding> {
    let names: BTreeSet<&String> = built.keys().chain(printed.keys()).collect();
    let none = BTreeSet::new();
    let mut findings = Vec::new();
    for name in names {
        if built.contains_key(name) != printed.contains_key(name) {
            let what = if built.contains_key(name) {
                "omits the crate"
            } else {
                "lists the unknown crate"
            };
            findings.push(TidyFinding::of(PAGE, format!("{what} {name}")));
            continue;
        }
        let (built, printed) = (built.get(name).unwrap_or(&none), printed.get(name).unwrap_or(&none));
        for edge in built.difference(printed) {
            findings.push(TidyFinding::of(PAGE, format!("omits {name} → {edge}")));
        }
        for edge in printed.difference(built) {
            findings.push(TidyFinding::of(
                PAGE,
                format!("lists {name} → {edge}, which does not exist"),
            ));
        }
    }
    findings
}

fn built(metadata: &Value) -> DependencyGraph {
    let packages = metadata["packages"].as_array().map_or(&[][..], Vec::as_slice);
    let name = |value: &Value| value["name"].as_str().unwrap_or_default().to_owned();
    let ours: BTreeSet<String> = packages.iter().map(name).collect();
    let edges = |package: &Value| -> BTreeSet<String> {
        let dependencies = package["dependencies"].as_array().map_or(&[][..], Vec::as_slice);
        dependencies
            .iter()
            .map(name)
            .filter(|dependency| ours.contains(dependency))
            .collect()
    };
    packages.iter().map(|package| (name(package), edges(package))).collect()
}

/// The block after [`BLOCK`]: lines of `crate → crate, crate`, `nothing of ours` for none.
fn printed(page: &str) -> Result<DependencyGraph, String> {
    let after = page
        .split_once(BLOCK)
        .ok_or_else(|| format!("has no block marked {BLOCK}"))?
        .1;
    let block = after
        .split("```")
        .nth(1)
        .ok_or_else(|| format!("has no fenced block after {BLOCK}"))?;
    let mut graph = DependencyGraph::new();
    for line in block.lines().skip(1).filter(|line| !line.trim().is_empty()) {
        let (name, edges) = line
            .split_once('→')
            .ok_or_else(|| format!("has a line without → in its graph: {line}"))?;
        let edges = edges
            .split(',')
            .map(str::trim)
            .filter(|edge| !edge.is_empty() && *edge != "nothing of ours");
        graph.insert(name.trim().to_owned(), edges.map(str::to_owned).collect());
    }
    Ok(graph)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn metadata(edges: &[&str]) -> Value {
        let mut packages: Vec<Value> = ALLOWED
            .iter()
            .map(|(name, edges)| {
                let edges: Vec<Value> = edges.iter().map(|edge| json!({"name": edge})).collect();
                json!({"name": name, "dependencies": edges})
            })
            .collect();
        let attest: Vec<Value> = edges.iter().map(|edge| json!({"name": edge})).collect();
        let position = ALLOWED.iter().position(|(name, _)| *name == "revoada-attest").unwrap();
        packages[position]["dependencies"] = json!(attest);
        json!({"packages": packages})
    }

    fn page(attest: &str) -> String {
        let mut page = format!("text\n{BLOCK}\n```text\n");
        for (name, edges) in ALLOWED {
            let edges = if *name == "revoada-attest" {
                attest.to_owned()
            } else {
                edges.join(", ")
            };
            page.push_str(&format!("{name} → {edges}\n"));
        }
        page + "```\n"
    }

    fn check_text(metadata: &Value, page: &str, expected: &[&str]) {
        let found: Vec<String> = check(metadata, page).iter().map(ToString::to_string).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn the_decided_graph_passes() {
        check_text(&metadata(&["blake3"]), &page("nothing of ours"), &[]);
    }

    #[test]
    fn an_undecided_edge_is_found_also_when_the_page_prints_it() {
        check_text(
            &metadata(&["revoada-core"]),
            &page("revoada-core"),
            &["revoada-attest/Cargo.toml: revoada-attest must not depend on revoada-core"],
        );
    }

    #[test]
    fn a_page_that_prints_another_graph_is_found() {
        check_text(
            &metadata(&[]),
            &page("revoada-core"),
            &["ARCHITECTURE.md: lists revoada-attest → revoada-core, which does not exist"],
        );
        check_text(
            &metadata(&[]),
            "",
            &["ARCHITECTURE.md: has no block marked <!-- crate-graph -->"],
        );
    }
}
