//! docs/benchmarks.json: every figure as it was last measured, with its day and command.
//!
//! The tables of docs/benchmarks.md are rendered from it. Rejected: reading the last figures from the page, which then has to
//! show all of them, and loses what it rounds.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::etcd::RatioLine;
use super::page::{self, BenchmarkRow};
use crate::cargo;

/// The path of the results from the root of the repository.
pub const RESULTS: &str = "docs/benchmarks.json";

/// The lists of the results, whose entries have unique names in `figure`.
pub const OWN: &str = "revoada";
pub const COMPARED: &str = "compared_with_etcd";
/// The list of figures that are copied from the output of long tests. After an edit, this module's tests render the page
/// with `UPDATE_EXPECT=1`.
pub const LONG_TESTS: &str = "long_tests";

/// The rows that one part of the benchmark measured.
pub struct MeasuredPart {
    pub name: &'static str,
    pub rows: Vec<BenchmarkRow>,
}

/// Replaces the figures that were measured again, adds new ones, and renders the page. Returns the path of the page.
pub fn keep(parts: &[MeasuredPart], compared: &[RatioLine]) -> Result<PathBuf> {
    let file = cargo::root().join(RESULTS);
    let text = fs::read(&file).with_context(|| format!("cannot read {RESULTS}"))?;
    let mut results: Value = serde_json::from_slice(&text).with_context(|| format!("{RESULTS} is not JSON"))?;
    let day = output_of("date", &["-u", "+%F"])?;
    results["newest_run"] = newest_run(&day)?;
    let dated = |mut entry: Value| {
        entry["day"] = json!(day);
        entry
    };
    for part in parts {
        merge(
            &mut results[OWN],
            part.rows.iter().map(|row| dated(row.entry(part.name))),
        );
    }
    merge(&mut results[COMPARED], compared.iter().map(|line| dated(line.entry())));
    fs::write(&file, written(&results)).with_context(|| format!("cannot write {RESULTS}"))?;
    let page = cargo::root().join(page::PAGE);
    let text = fs::read_to_string(&page).with_context(|| format!("cannot read {}", page::PAGE))?;
    fs::write(&page, page::render(&text, &results)).with_context(|| format!("cannot write {}", page::PAGE))?;
    Ok(page)
}

/// Puts `fresh` entries in the place of those of the same name, or behind all others.
fn merge(list: &mut Value, fresh: impl Iterator<Item = Value>) {
    let mut entries = list.as_array().cloned().unwrap_or_default();
    for entry in fresh {
        match entries.iter_mut().find(|known| known["figure"] == entry["figure"]) {
            Some(known) => *known = entry,
            None => entries.push(entry),
        }
    }
    *list = Value::Array(entries);
}

/// The results as text, with one line for each figure, so that a diff shows which have changed.
fn written(results: &Value) -> String {
    let list = |name: &str| {
        let entries = results[name].as_array().into_iter().flatten();
        let entries: Vec<String> = entries.map(|entry| format!("    {entry}")).collect();
        format!("  \"{name}\": [\n{}\n  ]", entries.join(",\n"))
    };
    let newest = &results["newest_run"];
    format!(
        "{{\n  \"newest_run\": {newest},\n{},\n{},\n{}\n}}\n",
        list(OWN),
        list(COMPARED),
        list(LONG_TESTS)
    )
}

/// Describes the machine and the build.
fn newest_run(day: &str) -> Result<Value> {
    let cores = std::thread::available_parallelism().context("the number of cores is unknown")?;
    let processors = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let mut models = processors.lines().filter_map(|line| line.strip_prefix("model name"));
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    Ok(json!({
        "day": day,
        "cores": cores.get(),
        "processor": models.next().map(|rest| rest.trim_start_matches([' ', '\t', ':'])),
        "kernel": format!("Linux {}", kernel.trim()),
        "rustc": output_of("rustc", &["--version"])?,
        "commit": output_of("git", &["rev-parse", "--short", "HEAD"]).ok(),
    }))
}

fn output_of(program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program)
        .args(arguments)
        .current_dir(cargo::root())
        .output();
    let output = output.with_context(|| format!("cannot start {program}"))?;
    anyhow::ensure!(output.status.success(), "{program} exited with {}", output.status);
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_that_were_not_measured_again_stay_in_their_place() {
        let entry = |name: &str, measured: u64| json!({"figure": name, "measured": measured});
        let mut list = json!([entry("a", 1), entry("b", 1)]);
        merge(&mut list, [entry("c", 2), entry("a", 2)].into_iter());
        assert_eq!(list, json!([entry("a", 2), entry("b", 1), entry("c", 2)]));
    }

    #[test]
    fn the_page_in_the_repository_is_made_of_the_results_in_it() {
        let text = fs::read_to_string(cargo::root().join(RESULTS)).unwrap();
        let results: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(written(&results), text);
        let file = cargo::root().join(page::PAGE);
        let rendered = page::render(&fs::read_to_string(&file).unwrap(), &results);
        if std::env::var_os("UPDATE_EXPECT").is_some() {
            fs::write(&file, &rendered).unwrap();
        }
        let is_same = fs::read_to_string(file).unwrap() == rendered;
        assert!(is_same, "run this test once with UPDATE_EXPECT=1");
    }
}
