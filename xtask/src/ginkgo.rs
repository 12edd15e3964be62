//! The JSON report of ginkgo, the framework of Kubernetes' tests.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;

/// The outcome of a run.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct GinkgoReport {
    /// The number of tests that passed.
    pub passed: usize,
    /// The number of those that needed several attempts.
    pub retried: usize,
    /// The number of selected tests that skipped themselves, for instance because a driver lacks a capability.
    pub inapplicable: usize,
    /// The names of the tests that failed or were interrupted.
    pub failed: Vec<String>,
}

impl GinkgoReport {
    /// Reads a report. If there is none, the error refers to `log`.
    pub fn read(report: &Path, log: &Path) -> Result<Self> {
        let bytes = fs::read(report).with_context(|| format!("there is no report; see {}", log.display()))?;
        Ok(Self::count(
            &serde_json::from_slice(&bytes).context("the report is not JSON")?,
        ))
    }

    fn count(report: &Value) -> Self {
        let mut counted = Self::default();
        let suites = report.as_array().into_iter().flatten();
        for test in suites.flat_map(|suite| suite["SpecReports"].as_array().into_iter().flatten()) {
            match test["State"].as_str() {
                Some("passed") if test["LeafNodeType"] == "It" => {
                    counted.passed += 1;
                    counted.retried += usize::from(test["NumAttempts"].as_u64() > Some(1));
                }
                Some("skipped") if test["Failure"].is_object() => counted.inapplicable += 1,
                Some("passed" | "skipped" | "pending") => {}
                _ => counted.failed.push(name_of(test)),
            }
        }
        counted
    }
}

/// Returns the name of a test, or the kind of a step that has none, such as `SynchronizedBeforeSuite`.
fn name_of(test: &Value) -> String {
    let groups = test["ContainerHierarchyTexts"].as_array().into_iter().flatten();
    let leaf = if test["LeafNodeText"] == "" {
        "LeafNodeType"
    } else {
        "LeafNodeText"
    };
    let texts: Vec<&str> = groups.chain([&test[leaf]]).filter_map(Value::as_str).collect();
    texts.join(" ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_tests_that_ran_count_as_passed() {
        let report = json!([{"SpecReports": [
            {"State": "passed", "LeafNodeType": "SynchronizedBeforeSuite"},
            {"State": "passed", "LeafNodeType": "It", "NumAttempts": 2},
            {"State": "skipped", "LeafNodeType": "It"},
            {"State": "skipped", "LeafNodeType": "It", "Failure": {"Message": "no snapshots"}},
            {"State": "timedout", "LeafNodeType": "It", "ContainerHierarchyTexts": ["DNS"], "LeafNodeText": "answers"},
        ]}]);
        let expected = GinkgoReport {
            passed: 1,
            retried: 1,
            inapplicable: 1,
            failed: vec!["DNS answers".to_owned()],
        };
        assert_eq!(GinkgoReport::count(&report), expected);
    }
}
