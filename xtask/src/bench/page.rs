//! docs/benchmarks.md: its tables are rendered from the kept results, and its text is written by hand.

use std::fmt;

use serde_json::{Value, json};

use super::daily;
use super::results::{COMPARED, LONG_TESTS, OWN};

/// The goal of a number.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum PromisedBound {
    AtMost(f64),
    AtLeast(f64),
    /// Measured to compare with.
    None,
}

/// One measured number.
#[derive(Debug, Clone)]
pub struct BenchmarkRow {
    what: String,
    promise: PromisedBound,
    measured: f64,
    command: String,
}

impl PromisedBound {
    /// True if `measured` reaches the goal.
    pub fn is_kept_by(&self, measured: f64) -> bool {
        match *self {
            Self::AtMost(limit) => measured <= limit,
            Self::AtLeast(limit) => measured >= limit,
            Self::None => true,
        }
    }
}

impl BenchmarkRow {
    /// `what`, with its unit, measured by `command`.
    pub fn new(what: impl Into<String>, promise: PromisedBound, measured: f64, command: impl Into<String>) -> Self {
        Self {
            what: what.into(),
            promise,
            measured,
            command: command.into(),
        }
    }

    /// True if the figure reaches its goal, or has none.
    pub fn is_kept(&self) -> bool {
        self.promise.is_kept_by(self.measured)
    }

    /// True if the figure counts something that must never happen, such as a lost write, and it happened.
    pub fn is_fault(&self) -> bool {
        self.promise == PromisedBound::AtMost(0.0) && !self.is_kept()
    }

    /// The figure as it is kept, but for its day. `part` is the part of the benchmark that measures it.
    pub fn entry(&self, part: &str) -> Value {
        json!({
            "part": part,
            "figure": self.what,
            "goal": self.promise.to_string(),
            "reached": self.is_kept(),
            "measured": rounded(self.measured),
            "command": self.command,
        })
    }
}

impl fmt::Display for PromisedBound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtMost(0.0) => write!(f, "0"),
            Self::AtMost(limit) => write!(f, "≤ {}", digits(*limit)),
            Self::AtLeast(limit) => write!(f, "≥ {}", digits(*limit)),
            Self::None => Ok(()),
        }
    }
}

impl fmt::Display for BenchmarkRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kept = if self.is_kept() { "" } else { "  MISSED" };
        write!(
            f,
            "  {:<72} {:>10}  {}{kept}",
            self.what,
            digits(self.measured),
            self.promise
        )
    }
}

/// The path of the page from the root of the repository.
pub const PAGE: &str = "docs/benchmarks.md";

/// The longest command that the page shows; for a longer one it names the part of the benchmark.
const COMMAND_MAX: usize = 80;

/// Replaces each paragraph of the page that begins with `<!-- figures: NAMES -->`. The names are parts of the benchmark,
/// one of the other lists of the results, or `machine`.
pub fn render(page: &str, results: &Value) -> String {
    let paragraphs = page.trim_end().split("\n\n").map(|paragraph| {
        let marker = paragraph.lines().next().unwrap_or_default();
        let names = marker.strip_prefix("<!-- figures: ");
        let figures = match names.and_then(|rest| rest.strip_suffix(" -->")) {
            None => return paragraph.to_owned(),
            Some("machine") => machine(&results["newest_run"]),
            Some(COMPARED) => compared_table(entries(&results[COMPARED])),
            Some(LONG_TESTS) => long_tests_table(entries(&results[LONG_TESTS])),
            Some(daily::PART) => daily_table(&of_parts(results, daily::PART)),
            Some(parts) => own_table(&of_parts(results, parts)),
        };
        format!("{marker}\n{}", figures.trim_end())
    });
    paragraphs.collect::<Vec<_>>().join("\n\n") + "\n"
}

fn entries(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the figures of the parts that `names` lists, in that order.
fn of_parts<'a>(results: &'a Value, names: &str) -> Vec<&'a Value> {
    let of_part = |name| entries(&results[OWN]).iter().filter(move |entry| entry["part"] == name);
    names.split(' ').flat_map(of_part).collect()
}

fn machine(run: &Value) -> String {
    let [day, cores, processor, kernel, rustc, commit] =
        ["day", "cores", "processor", "kernel", "rustc", "commit"].map(|name| cell(&run[name]));
    let rustc = rustc.split(" (").next().unwrap_or_default();
    format!("The newest figures are of {day}: {cores} cores of {processor}, {kernel}, {rustc}, commit {commit}.")
}

/// Returns a row for each figure. The column of methods is left out if it would only name the parts.
fn own_table(entries: &[&Value]) -> String {
    let of_part = |entry: &Value| format!("cargo xtask bench {}", cell(&entry["part"]));
    let has_methods = entries.iter().any(|entry| entry["command"] != of_part(entry));
    let row = |entry: &&Value| {
        let [figure, goal, measured, command] =
            ["figure", "goal", "measured", "command"].map(|name| cell(&entry[name]));
        let cells = format!("| {figure} | {goal} | {} |", marked(entry, measured));
        match has_methods {
            false => format!("{cells}\n"),
            true if command.len() <= COMMAND_MAX => format!("{cells} `{command}` |\n"),
            true => format!("{cells} `{}` |\n", of_part(entry)),
        }
    };
    let head = match has_methods {
        true => "| figure | goal | measured | method |\n|---|---|---|---|\n",
        false => "| figure | goal | measured |\n|---|---|---|\n",
    };
    head.to_owned() + &entries.iter().map(row).collect::<String>()
}

/// Returns a row for each figure that has a goal, and for the first one of each case that has no goal at all.
fn compared_table(entries: &[Value]) -> String {
    let has_goal = |entry: &Value| entry["goal"] != "";
    let is_shown = |entry: &&Value| {
        let mut siblings = entries.iter().filter(|other| other["case"] == entry["case"]);
        has_goal(entry) || siblings.clone().next() == Some(entry) && !siblings.any(has_goal)
    };
    let row = |entry: &Value| {
        let [median, min, max] = ["median", "min", "max"].map(|name| fixed(&entry["ratio"][name]));
        let ratio = marked(entry, median);
        let [figure, goal, ours, etcds, case] =
            ["figure", "goal", "revoada", "etcd", "case"].map(|name| cell(&entry[name]));
        format!("| {figure} | {goal} | {ratio} ({min}–{max}) | {ours} | {etcds} | `{case}` |\n")
    };
    let rows: String = entries.iter().filter(is_shown).map(row).collect();
    format!("| figure | goal | ratio | revoada | etcd | case |\n|---|---|---|---|---|---|\n{rows}")
}

/// Returns a row for each command and size, with a column for each way to run it.
fn daily_table(entries: &[&Value]) -> String {
    let figures = entries
        .iter()
        .filter_map(|entry| entry["figure"].as_str()?.rsplit_once(": "));
    let mut commands: Vec<&str> = figures.map(|(command, _)| command).collect();
    commands.dedup();
    let row = |command: &&str| {
        let cells = daily::WAYS.map(|way| {
            let entry = entries
                .iter()
                .find(|entry| entry["figure"] == format!("{command}: {way}"));
            entry.map_or_else(String::new, |entry| {
                match (marked(entry, cell(&entry["measured"])), cell(&entry["goal"])) {
                    (measured, goal) if goal.is_empty() => measured,
                    (measured, goal) => format!("{measured} (goal: {goal})"),
                }
            })
        });
        format!("| {command} | {} |\n", cells.join(" | "))
    };
    let rows: String = commands.iter().map(row).collect();
    format!(
        "| command | {} |\n|---|---|---|---|---|\n{rows}",
        daily::WAYS.join(" | ")
    )
}

fn long_tests_table(entries: &[Value]) -> String {
    let row = |entry: &Value| {
        let [figure, goal, method, command] = ["figure", "goal", "method", "command"].map(|name| cell(&entry[name]));
        let measured = marked(entry, cell(&entry["measured"]));
        format!("| {figure} | {goal} | {measured} | {method} | `{command}` |\n")
    };
    let rows: String = entries.iter().map(row).collect();
    format!("| figure | goal | measured | method | command |\n|---|---|---|---|---|\n{rows}")
}

/// Bold, if the figure misses its goal.
fn marked(entry: &Value, text: String) -> String {
    if entry["reached"] == false {
        format!("**{text}**")
    } else {
        text
    }
}

fn cell(value: &Value) -> String {
    match value {
        Value::Number(number) => digits(number.as_f64().unwrap_or(f64::NAN)),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn fixed(value: &Value) -> String {
    format!("{:.2}", value.as_f64().unwrap_or(f64::NAN))
}

/// A number without digits that measuring does not give.
pub fn rounded(number: f64) -> f64 {
    (number * 1000.0).round() / 1000.0
}

/// A number with as many digits as it is worth, and commas between thousands.
pub fn digits(number: f64) -> String {
    if number.fract() != 0.0 && number < 100.0 {
        let text = format!("{number:.*}", if number < 10.0 { 2 } else { 1 });
        return text.trim_end_matches('0').trim_end_matches('.').to_owned();
    }
    let mut text = format!("{number:.0}");
    let mut at = text.len();
    while number.is_finite() && at > 3 {
        at -= 3;
        text.insert(at, ',');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_the_digits_that_they_are_worth() {
        for (number, text) in [
            (0.0, "0"),
            (0.604, "0.6"),
            (17.84, "17.8"),
            (9.998, "10"),
            (142.3, "142"),
            (1_854_241.0, "1,854,241"),
        ] {
            assert_eq!(digits(number), text);
        }
    }

    #[test]
    fn a_lost_write_is_a_fault_and_a_slow_one_is_not() {
        let is_fault = |limit, measured| BenchmarkRow::new("", PromisedBound::AtMost(limit), measured, "").is_fault();
        assert!(is_fault(0.0, 1.0));
        assert!(!is_fault(0.0, 0.0) && !is_fault(400.0, 407.0));
    }

    #[test]
    fn a_daily_command_has_one_row_with_all_its_figures() {
        let entry = |figure: &str, goal, measured| BenchmarkRow::new(figure, goal, measured, "").entry(daily::PART);
        let list = json!([
            entry("5 services, `ps`: on the server, ms", PromisedBound::None, 30.0),
            entry("5 services, `ps`: Docker Compose, ms", PromisedBound::None, 20.0),
            entry(
                "5 services, `ps`: on the server, relative to Docker Compose",
                PromisedBound::AtMost(1.0),
                1.5
            ),
        ]);
        let page = render("<!-- figures: daily -->", &json!({ OWN: list }));
        let rows: Vec<&str> = page.lines().filter(|line| line.contains("`ps`")).collect();
        assert_eq!(rows, ["| 5 services, `ps` | 30 |  | 20 | **1.5** (goal: ≤ 1) |"]);
    }

    #[test]
    fn only_marked_paragraphs_change_and_they_have_the_figures_of_their_parts() {
        let entry = |part, command| BenchmarkRow::new(part, PromisedBound::AtMost(2.0), 1500.0, command).entry(part);
        let list = json!([entry("a", "x y"), entry("b", "cargo xtask bench b"), entry("c", "x y")]);
        let page = "Text.\n\n<!-- figures: b -->\n| old |\n\n| kept |\n\n<!-- figures: a -->\n";
        let expected = "\
Text.

<!-- figures: b -->
| figure | goal | measured |
|---|---|---|
| b | ≤ 2 | **1,500** |

| kept |

<!-- figures: a -->
| figure | goal | measured | method |
|---|---|---|---|
| a | ≤ 2 | **1,500** | `x y` |
";
        assert_eq!(render(page, &json!({ OWN: list })), expected);
    }

    #[test]
    fn a_case_of_etcd_shows_its_goals_or_else_its_first_figure() {
        let entry = |case: &str, figure: &str, goal: &str| json!({"case": case, "figure": figure, "goal": goal});
        let table = compared_table(&[
            entry("a", "a1", ""),
            entry("a", "a2", "≤ 2"),
            entry("b", "b1", ""),
            entry("b", "b2", ""),
        ]);
        let figures = table.lines().skip(2).filter_map(|line| line.split(' ').nth(1));
        assert_eq!(figures.collect::<Vec<_>>(), ["a2", "b1"]);
    }
}
