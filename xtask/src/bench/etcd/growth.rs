//! Measures the cost of keys: memory, disk, and puts among few keys and among many.
//!
//! The cost of a put is its duration, and also the leader's processor time, which other work on the machine changes
//! less.

use anyhow::Result;

use super::cases::{load, put};
use super::sides::{ComparedPair, ComparedSide};
use super::{
    ComparedFigure, ComparisonSetting, ComparisonSize, FigureGoal, FigureSample, MeasuredRound, SamplesOfBothSides,
    process,
};
use crate::bench::page::PromisedBound::AtMost;

const FEW: usize = 1_000;
/// Clients of the puts that are compared, and how many those are.
const CLIENTS: usize = 64;
const PUTS: usize = 20_000;

pub const FIGURES: &[ComparedFigure] = &[
    ComparedFigure {
        name: "memory of the largest member, MB",
        goal: FigureGoal::Ratio(AtMost(1.0)),
    },
    ComparedFigure {
        name: "of that not shared with files, MB",
        goal: FigureGoal::None,
    },
    ComparedFigure {
        name: "puts per second",
        goal: FigureGoal::None,
    },
    ComparedFigure {
        name: "time of a put, relative to 1,000 keys",
        goal: FigureGoal::Ours(AtMost(1.3)),
    },
    ComparedFigure {
        name: "leader's processor time of a put, relative to 1,000 keys",
        goal: FigureGoal::Ours(AtMost(1.3)),
    },
];

/// Both grow on a pair of their own. Memory is looked at before each round, when all keys are there.
pub fn measure(setting: &ComparisonSetting, size: &ComparisonSize) -> Result<SamplesOfBothSides> {
    let mut pair = ComparedPair::start(setting, "growth")?;
    let (few, _, _) = compared(&mut pair, size, FEW)?;
    let (many, memory, command) = compared(&mut pair, size, size.keys)?;
    let of_side = |which: usize| -> Vec<FigureSample> {
        let rounds = few[which].iter().zip(&many[which]).zip(&memory[which]);
        rounds
            .map(|((few, many), (whole, own))| {
                let [few_rate, few_us, many_rate, many_us] = [few[0], few[3], many[0], many[3]];
                vec![
                    whole / 1e6,
                    own / 1e6,
                    many_rate,
                    few_rate / many_rate,
                    many_us / few_us,
                ]
            })
            .collect()
    };
    Ok(SamplesOfBothSides {
        ours: of_side(0),
        etcds: of_side(1),
        command,
    })
}

/// Puts among so many keys: each of the sides has them. For each round a sample, and the memory of either's largest
/// member before it (all of it, and what is its own); and the commands.
type GrowthSamples = ([Vec<FigureSample>; 2], [Vec<(f64, f64)>; 2], String);

fn compared(pair: &mut ComparedPair, size: &ComparisonSize, keys: usize) -> Result<GrowthSamples> {
    let mut samples = [Vec::new(), Vec::new()];
    let mut memory = [Vec::new(), Vec::new()];
    let mut command = String::new();
    let space = format!("--key-size=16 --val-size=256 --key-space-size={keys}");
    let every = ComparisonSize { part: 1, ..*size };
    for side in [&mut pair.ours, &mut pair.etcd] {
        command = load(side, &every, 256, keys, &format!("put --sequential-keys {space}"))?.command;
    }
    for _ in 0..size.rounds {
        for (which, side) in [&mut pair.ours, &mut pair.etcd].into_iter().enumerate() {
            memory[which].push((largest(side, "VmRSS")?, largest(side, "RssAnon")?));
            let MeasuredRound { sample, command: line } = load(side, size, CLIENTS, PUTS, &format!("put {space}"))?;
            samples[which].push(sample);
            if !command.ends_with(&line) {
                command = format!("{command}; {line}");
            }
        }
    }
    Ok((samples, memory, command))
}

fn largest(side: &ComparedSide, field: &str) -> Result<f64> {
    let mut largest: f64 = 0.0;
    for member in 0..side.endpoints.len() {
        largest = largest.max(process::memory_bytes(side.pid(member)?, field)?);
    }
    Ok(largest)
}

/// Measures the bytes that all members write to disk for each put.
pub fn disk(side: &mut ComparedSide, size: &ComparisonSize) -> Result<MeasuredRound> {
    let written = |side: &ComparedSide| -> Result<f64> {
        let members = 0..side.endpoints.len();
        members.map(|member| process::written_bytes(side.pid(member)?)).sum()
    };
    let before = written(side)?;
    let command = put(side, size, CLIENTS, 256, PUTS)?.command;
    let bytes = written(side)? - before;
    let total = (PUTS / size.part).max(CLIENTS);
    Ok(MeasuredRound {
        sample: vec![bytes / total as f64],
        command,
    })
}
