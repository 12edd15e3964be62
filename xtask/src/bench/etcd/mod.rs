//! Compares three nodes of revoada with three of etcd, on one machine and disk, under etcd's own load generator.
//!
//! The result is a ratio: both clusters run side by side, and each round measures one and then the other, so that other
//! work on the machine affects both. Rejected: measuring one after the other, which on a shared machine differ by more
//! than the two systems do.

mod cases;
mod growth;
mod kill;
mod load;
mod ratio;
mod sides;

use std::path::Path;
use std::{env, fs};

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use super::page::PromisedBound;
use super::{process, results};
use crate::{cargo, peers};
use cases::CASES;
pub use ratio::{MeasuredCase, RatioLine, median};
use sides::{ComparedPair, ComparedSide};

/// Fewer rounds give no idea of the spread.
const ROUNDS: usize = 5;

/// The cases to compare, and the number of rounds.
pub struct EtcdComparisonPlan {
    rounds: usize,
    only: Vec<String>,
    quick: bool,
    json: bool,
}

/// One measurement of one side: a number for each figure of the case, in their order.
type FigureSample = Vec<f64>;

/// All rounds of one case.
pub struct SamplesOfBothSides {
    /// The samples of revoada.
    pub ours: Vec<FigureSample>,
    /// The samples of etcd.
    pub etcds: Vec<FigureSample>,
    /// The command that made the load.
    pub command: String,
}

/// A load whose figures are compared. The two sides take turns, once in each round.
struct ComparisonCase {
    name: &'static str,
    /// The description on the page.
    what: &'static str,
    figures: &'static [ComparedFigure],
    measure: CaseMeasurement,
}

/// One round of a case on one side.
pub struct MeasuredRound {
    /// The measured figures.
    pub sample: FigureSample,
    /// The command that made the load.
    pub command: String,
}

/// The way to measure a case.
enum CaseMeasurement {
    /// On the pair that all cases share, one round of one side at a time. It gives the command too.
    Rounds(fn(&mut ComparedSide, &ComparisonSize) -> Result<MeasuredRound>),
    /// On pairs of its own: a sample of each side for every round.
    Whole(fn(&ComparisonSetting, &ComparisonSize) -> Result<SamplesOfBothSides>),
}

/// A number, and what it has to be.
struct ComparedFigure {
    name: &'static str,
    goal: FigureGoal,
}

/// The goal of a figure: for the median of the ratios of all rounds, or for the median of revoada alone.
#[derive(Debug, Clone, Copy)]
enum FigureGoal {
    Ratio(PromisedBound),
    Ours(PromisedBound),
    None,
}

/// The amount of work in a measurement.
#[derive(Clone, Copy)]
struct ComparisonSize {
    rounds: usize,
    /// Totals of requests are divided by this.
    part: usize,
    /// The number of keys in cases about many keys.
    keys: usize,
}

/// The programs of both sides, and the folder for their data.
struct ComparisonSetting<'a> {
    binary: &'a Path,
    tools: &'a Path,
    base: &'a Path,
}

impl EtcdComparisonPlan {
    /// Reads `[--rounds N] [--only NAME]… [--quick] [-o json]`; none where a word is none of these.
    pub fn parse(words: &[&str]) -> Option<Self> {
        let mut plan = Self::whole(false);
        let mut words = words.iter();
        while let Some(word) = words.next() {
            match *word {
                "--rounds" => plan.rounds = words.next()?.parse().ok().filter(|rounds| *rounds > 0)?,
                "--only" => {
                    let name = *words.next()?;
                    CASES.iter().find(|case| case.name.starts_with(name))?;
                    plan.only.push(name.to_owned());
                }
                "--quick" => plan.quick = true,
                "-o" if words.next() == Some(&"json") => plan.json = true,
                _ => return None,
            }
        }
        Some(plan)
    }

    /// Everything.
    pub fn whole(quick: bool) -> Self {
        Self {
            rounds: if quick { 2 } else { ROUNDS },
            only: Vec::new(),
            quick,
            json: false,
        }
    }

    fn has(&self, case: &ComparisonCase) -> bool {
        self.only.is_empty() || self.only.iter().any(|name| case.name.starts_with(name.as_str()))
    }

    fn size(&self) -> ComparisonSize {
        ComparisonSize {
            rounds: self.rounds,
            part: if self.quick { 10 } else { 1 },
            keys: if self.quick { 20_000 } else { 1_000_000 },
        }
    }
}

/// Measures and prints the plan's cases, and keeps the results unless the plan is quick. Tells whether every goal was
/// reached. A quick run is too short to judge speed, so it only has to measure.
pub fn run(plan: &EtcdComparisonPlan) -> Result<bool> {
    let target = cargo::target()?;
    let binary = cargo::binary(&target, cargo::Profile::Dist)?;
    let EtcdComparisonResults { compared, broken } = compare(plan, &binary, &target.join("xtask"))?;
    if plan.json {
        println!("{}", reported(&compared, &broken));
    } else if !broken.is_empty() {
        println!("not measured: {}", broken.join(", "));
    }
    let lines: Vec<RatioLine> = compared.iter().flat_map(MeasuredCase::lines).collect();
    let reached = plan.quick || lines.iter().all(|line| line.is_reached());
    if !plan.quick {
        let kept = results::keep(&[], &lines)?;
        eprintln!("saved to {}", kept.display());
    }
    Ok(reached && broken.is_empty())
}

/// The results of a comparison with etcd.
pub struct EtcdComparisonResults {
    /// The cases that were measured.
    pub compared: Vec<MeasuredCase>,
    /// The names of the cases that could not be measured.
    pub broken: Vec<&'static str>,
}

/// Compares the cases of the plan.
pub fn compare(plan: &EtcdComparisonPlan, binary: &Path, base: &Path) -> Result<EtcdComparisonResults> {
    let tools = match env::var_os("REVOADA_PEERS") {
        Some(given) => given.into(),
        None => peers::build(&["etcd", peers::ETCD_BENCHMARK, "etcd-clients"])?,
    };
    let base = base.join(format!("beside-etcd-{}", std::process::id()));
    fs::create_dir_all(&base).with_context(|| format!("cannot create {}", base.display()))?;
    let setting = ComparisonSetting {
        binary,
        tools: &tools,
        base: &base,
    };
    let size = plan.size();
    let mut pair = None;
    let mut compared = Vec::new();
    let mut broken = Vec::new();
    for case in CASES.iter().filter(|case| plan.has(case)) {
        match measure(case, &setting, &size, &mut pair) {
            Ok(measured) => {
                if !plan.json {
                    measured.lines().for_each(|line| println!("{line}"));
                }
                compared.push(measured);
            }
            Err(error) => {
                eprintln!("cannot measure {}: {error:#}", case.name);
                broken.push(case.name);
                // What is left of it may disturb the next.
                pair = None;
            }
        }
    }
    drop(pair);
    fs::remove_dir_all(&base).with_context(|| format!("cannot remove {}", base.display()))?;
    if compared.is_empty() && broken.is_empty() {
        bail!("no case matches --only");
    }
    Ok(EtcdComparisonResults { compared, broken })
}

fn measure(
    case: &'static ComparisonCase,
    setting: &ComparisonSetting,
    size: &ComparisonSize,
    pair: &mut Option<ComparedPair>,
) -> Result<MeasuredCase> {
    let SamplesOfBothSides { ours, etcds, command } = match case.measure {
        CaseMeasurement::Whole(whole) => {
            // Nothing else is to run beside it.
            *pair = None;
            whole(setting, size)?
        }
        CaseMeasurement::Rounds(round) => {
            let pair = match pair {
                Some(pair) => pair,
                none => none.insert(ComparedPair::start(setting, "shared")?),
            };
            let (mut ours, mut etcds, mut command) = (Vec::new(), Vec::new(), String::new());
            for _ in 0..size.rounds {
                for (side, samples) in [(&mut pair.ours, &mut ours), (&mut pair.etcd, &mut etcds)] {
                    let MeasuredRound { sample, command: line } = round(side, size)?;
                    samples.push(sample);
                    command = line;
                    // The history of one case is not the next one's burden.
                    side.compact()?;
                }
            }
            SamplesOfBothSides { ours, etcds, command }
        }
    };
    Ok(MeasuredCase {
        case: case.name,
        what: case.what,
        figures: case.figures,
        ours,
        etcds,
        command,
    })
}

fn reported(compared: &[MeasuredCase], broken: &[&str]) -> Value {
    let lines = compared.iter().flat_map(MeasuredCase::lines).map(|line| line.entry());
    json!({ "lines": lines.collect::<Vec<_>>(), "not_measured": broken })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_takes_names_of_cases_and_nothing_else() {
        let plan = EtcdComparisonPlan::parse(&["--only", "put-256", "--rounds", "7"]).unwrap();
        let chosen: Vec<_> = CASES
            .iter()
            .filter(|case| plan.has(case))
            .map(|case| case.name)
            .collect();
        assert_eq!(chosen, ["put-256-clients-256", "put-256-clients-1024"]);
        assert_eq!(plan.size().rounds, 7);
        for wrong in [&["--only", "nothing"][..], &["--rounds", "0"], &["--rounds"], &["puts"]] {
            assert!(EtcdComparisonPlan::parse(wrong).is_none(), "{wrong:?}");
        }
    }
}
