//! `simulate`: simulates years of failures of a declared cluster. Needs no cluster, and changes none.

mod drawing;

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use revoada::simulation::{
    Faults, Happening, NODES_MAX, Options, Report, Span, YEARS_MAX, YEARS_MIN, nodes_least, profiles, read_faults,
    simulate_with, timeline,
};
use revoada_core::declaration::{ClusterDeclaration, FindingSeverity};
use serde::Serialize;

use self::drawing::DrawingFile;
use super::{check, declaration_file};
use crate::commands::resources::files;
use crate::connect::CommandContext;
use crate::failure::{CliError, CommandExit, CommandOutcome};
use crate::output::{OutputDevice, TableCell, TextStyle, TextTable, note};

/// Number of nodes without `--nodes`: as many as `up` starts.
const NODES_DEFAULT: usize = 5;
/// Time after which a run shows its progress.
const SHOWN_AFTER: Duration = Duration::from_millis(500);

/// Simulates years of failures of a declared cluster
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  revoada simulate cluster.yaml               100 years of five nodes at home
  revoada simulate cluster.yaml --without-replacement
  revoada simulate cluster.yaml --against other.yaml --faults datacenter
  revoada simulate cluster.yaml --nodes 7 --zones 3    three failure domains
  revoada simulate cluster.yaml --faults rates.yaml --svg timeline.svg -o json

Failure rates (--faults):
  homelab      a few machines at home, without spare parts
  datacenter   servers in racks, with an operator on call
  harsh        extreme failure rates, as a stress test
  none         nothing fails
  FILE         your own rates, in YAML or JSON

In a file, omitted entries come from the profile in `extends`; without it, those
failures never occur. Set an entry to null to disable it:
  extends: homelab
  crashes:    { mtbf: 60d, mttr: 10m }         a machine crashes and restarts
  machines:   { mtbf: 5y, mttr: 3d }           hardware fails; the disk is kept
  disks:      { afr: 0.0157, mttr: 3d }        a disk fails; its data is lost
  reboots:    { every: 30d, downtime: 3m }     all machines reboot, one by one
  isolations: { perYear: 2, duration: 5m }     one machine is cut off
  splits:     { perYear: 1, duration: 5m }     up to half the nodes are cut off;
                                               in a small cluster, often none
  zones:      { perYear: 1, duration: 2h }     a zone fails; needs --zones

The policy, the roles and the topology are those of a real cluster. The same
seed always gives the same result, and compared declarations have the same
failures. docs/simulate.md lists the sources of the rates, and the limits of the
simulation.")]
pub struct SimulateArguments {
    /// Declaration in YAML, JSON or HCL, or - for stdin
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Failure rates: homelab, datacenter, harsh, none, or a file
    #[arg(long, value_name = "NAME|FILE", default_value = "homelab")]
    pub faults: PathBuf,
    /// Number of years
    #[arg(long, value_name = "Y", default_value = "100", value_parser = years, allow_negative_numbers = true)]
    pub years: f64,
    /// Seed of the random failures
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub seed: u64,
    /// Number of nodes [default: 5, or as many as the declaration needs]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=NODES_MAX as i64))]
    pub nodes: Option<u16>,
    /// Spreads the nodes over N zones (failure domains, such as racks); with 1, a zone outage stops all nodes
    /// [default: no zone fails]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=NODES_MAX as i64))]
    pub zones: Option<u16>,
    /// Second declaration, to compare under the same failures
    #[arg(long, value_name = "FILE")]
    pub against: Option<PathBuf>,
    /// Number of nodes of that cluster [default: --nodes]
    #[arg(long, value_name = "N", requires = "against", value_parser = clap::value_parser!(u16).range(1..=NODES_MAX as i64))]
    pub against_nodes: Option<u16>,
    /// Compares with the same cluster without replacement of failed voters, as with voters that are picked by hand
    #[arg(long)]
    pub without_replacement: bool,
    /// Draws a timeline of the run to this SVG file
    #[arg(long, value_name = "PATH")]
    pub svg: Option<PathBuf>,
}

fn years(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(years) if (YEARS_MIN..=YEARS_MAX).contains(&years) => Ok(years),
        _ => Err(format!("must be a number of years, from {YEARS_MIN} to {YEARS_MAX}")),
    }
}

/// One of the clusters that are compared.
struct SimulatedCluster {
    heading: &'static str,
    label: String,
    declaration: ClusterDeclaration,
    options: Options,
}

/// `simulate -o json`.
#[derive(Serialize)]
struct SimulationOutput<'a> {
    years: f64,
    seed: u64,
    zones: usize,
    faults: &'a Faults,
    runs: Vec<SimulationRun<'a>>,
}

#[derive(Serialize)]
struct SimulationRun<'a> {
    label: &'a str,
    #[serde(flatten)]
    report: &'a Report,
}

pub fn run(context: &CommandContext, arguments: &SimulateArguments) -> CommandOutcome {
    let faults = faults(&arguments.faults)?;
    if !faults.any(arguments.zones.unwrap_or(0).into()) && faults != Faults::none() {
        let message = format!("no failure can happen with the rates of {}", faults.name);
        let hint =
            "add rates (`revoada simulate --help` lists them), pass --zones N for failures of zones, or --faults none";
        return Err(CliError::invalid(message).hint(hint));
    }
    let subjects = subjects(arguments, &faults)?;
    // A path that cannot be written is reported before the work is done.
    let inputs = [
        Some(&arguments.file),
        arguments.against.as_ref(),
        Some(&arguments.faults),
    ];
    let inputs: Vec<&Path> = inputs.into_iter().flatten().map(PathBuf::as_path).collect();
    let drawing = arguments.svg.as_deref().map(|path| DrawingFile::at(path, &inputs));
    let drawing = drawing.transpose()?;
    let began = Instant::now();
    let mut reports = Vec::new();
    for (number, subject) in subjects.iter().enumerate() {
        let mut bar = SimulationProgress::new(format!("{} of {}", number + 1, subjects.len()));
        let report = simulate_with(&subject.declaration, &subject.options, &mut |share| bar.show(share));
        bar.end();
        reports.push(report.map_err(|error| CliError::because(error.kind(), "the simulation could not run", &error))?);
    }
    if let Some(drawing) = drawing {
        let runs: Vec<_> = subjects.iter().map(|one| one.label.clone()).zip(&reports).collect();
        drawing.write(&timeline(&title(arguments, &faults), &runs))?;
    }
    let answer = SimulationOutput {
        years: arguments.years,
        seed: arguments.seed,
        zones: arguments.zones.unwrap_or(0).into(),
        faults: &faults,
        runs: subjects
            .iter()
            .zip(&reports)
            .map(|(subject, report)| SimulationRun {
                label: &subject.label,
                report,
            })
            .collect(),
    };
    let device = context.out.device();
    context
        .out
        .value(&answer, || render(arguments, &faults, &subjects, &reports, device))?;
    if std::io::stderr().is_terminal() {
        note(format!("simulated in {:.1} s", began.elapsed().as_secs_f64()));
    }
    Ok(CommandExit::Done)
}

fn faults(name: &Path) -> Result<Faults, CliError> {
    if let Some(faults) = name.to_str().and_then(Faults::by_name) {
        return Ok(faults);
    }
    let looks_like_a_name = name.components().count() == 1 && name.extension().is_none() && name != Path::new("-");
    if looks_like_a_name && !name.exists() {
        let message = format!("there is no failure profile named {}", name.display());
        return Err(CliError::invalid(message).hint(format!("--faults {}, or a file with rates", profiles())));
    }
    let (called, text) = (files::name(name), files::read_text(name)?);
    read_faults(&called, &text)
        .map_err(|error| CliError::because(error.kind(), "the failure rates cannot be used", &error))
}

fn subjects(arguments: &SimulateArguments, faults: &Faults) -> Result<Vec<SimulatedCluster>, CliError> {
    let stdin = |file: &Path| file == Path::new("-");
    let read_twice = [
        Some(&arguments.file),
        arguments.against.as_ref(),
        Some(&arguments.faults),
    ];
    if read_twice.into_iter().flatten().filter(|file| stdin(file)).count() > 1 {
        return Err(CliError::invalid("stdin can be read only once: pass `-` once"));
    }
    let subject = |file: &Path, nodes: Option<u16>, heading| {
        let label = files::name(file);
        let verdict = check::read_existing(file)?;
        if verdict
            .findings
            .iter()
            .any(|finding| finding.severity == FindingSeverity::Warning)
        {
            note(format!("{label}:"));
        }
        let declaration = declaration_file::accept(verdict).map_err(|mut error| {
            error.failure.message = format!("{label} is invalid: it cannot be simulated");
            error
        })?;
        let least = nodes_least(&declaration);
        let nodes = nodes.map_or(NODES_DEFAULT.max(least), usize::from);
        if nodes < least {
            let message = format!("{} needs at least {least} nodes, not {nodes}", declaration.id());
            return Err(CliError::invalid(message));
        }
        Ok(SimulatedCluster {
            heading,
            label,
            declaration,
            options: Options {
                faults: faults.clone(),
                years: arguments.years,
                seed: arguments.seed,
                nodes: Some(nodes),
                zones: arguments.zones.unwrap_or(0).into(),
                replacement: true,
            },
        })
    };
    let first = subject(&arguments.file, arguments.nodes, "DECLARED")?;
    let mut subjects = Vec::new();
    if arguments.without_replacement {
        subjects.push(SimulatedCluster {
            heading: "WITHOUT REPLACEMENT",
            label: format!("{}, without replacement", first.label),
            declaration: first.declaration.clone(),
            options: Options {
                replacement: false,
                ..first.options.clone()
            },
        });
    }
    if let Some(against) = &arguments.against {
        let nodes = arguments.against_nodes.or(arguments.nodes);
        subjects.push(subject(against, nodes, "AGAINST")?);
    }
    subjects.insert(0, first);
    Ok(subjects)
}

fn title(arguments: &SimulateArguments, faults: &Faults) -> String {
    let SimulateArguments { years, seed, .. } = arguments;
    let unit = if *years == 1.0 { "year" } else { "years" };
    let zones = match arguments.zones {
        None => String::new(),
        Some(1) => ", 1 zone".to_owned(),
        Some(zones) => format!(", {zones} zones"),
    };
    format!("{years} {unit} of {}, seed {seed}{zones}", faults.name)
}

fn render(
    arguments: &SimulateArguments,
    faults: &Faults,
    subjects: &[SimulatedCluster],
    reports: &[Report],
    device: OutputDevice,
) -> String {
    let mut headings = vec!["METRIC"];
    headings.extend(subjects.iter().map(|subject| subject.heading));
    let mut table = TextTable::new(&headings);
    let mut row = |what: &str, cell: &dyn Fn(&Report) -> TableCell| {
        table.row(std::iter::once(TableCell::from(what)).chain(reports.iter().map(cell)));
    };
    row("nodes", &|report| {
        let Report {
            nodes, voters_declared, ..
        } = report;
        let may = report.survives_declared;
        TableCell::from(format!("{nodes}, {voters_declared} vote, {may} may fail"))
    });
    row("availability", &|report| {
        TableCell::styled(availability(report), TextStyle::Bold)
    });
    if reports.iter().any(|report| report.nines.is_some()) {
        row("", &|report| {
            report
                .nines
                .map(|nines| format!("{nines:.1} nines"))
                .unwrap_or_default()
                .into()
        });
    }
    row("downtime per year", &|report| {
        length(report.downtime.per_year_ms).into()
    });
    let mut periods = |what: &str, of: &dyn Fn(&Report) -> &Span, style: TextStyle| {
        row(what, &|report| {
            let style = if of(report).count > 0 { style } else { TextStyle::Plain };
            TableCell::styled(span(of(report)), style)
        });
        if reports.iter().any(|report| of(report).count > 1) {
            row("", &|report| longest(of(report)).into());
        }
    };
    periods("downtime", &|report| &report.downtime.span, TextStyle::Plain);
    periods("  leader election", &|report| &report.elections, TextStyle::Plain);
    periods("  quorum loss", &|report| &report.quorum_losses.span, TextStyle::Bad);
    periods(
        "fewer voters than declared",
        &|report| &report.reduced_redundancy,
        TextStyle::Plain,
    );
    periods("no redundancy", &|report| &report.no_loss_survived, TextStyle::Plain);
    let kinds = |of: &dyn Fn(&Report) -> &BTreeMap<&'static str, u64>| -> BTreeSet<&'static str> {
        reports.iter().flat_map(|report| of(report).keys().copied()).collect()
    };
    // `admit` records that a node joined, which is no change of its role.
    for kind in kinds(&|report| &report.transitions)
        .into_iter()
        .filter(|kind| *kind != "admit")
    {
        row(&format!("transitions: {kind}"), &|report| {
            count(&report.transitions, kind).into()
        });
    }
    for kind in kinds(&|report| &report.failures) {
        row(&format!("failures: {kind}"), &|report| {
            count(&report.failures, kind).into()
        });
    }
    if reports.iter().any(|report| report.recoveries > 0) {
        row("manual recovery", &|report| {
            TableCell::styled(times(report.recoveries), TextStyle::Bad)
        });
    }
    if reports.iter().any(|report| report.everything_lost > 0) {
        row("total data loss", &|report| {
            TableCell::styled(times(report.everything_lost), TextStyle::Bad)
        });
    }
    let declarations = subjects
        .iter()
        .zip(reports)
        .map(|(subject, report)| format!("{}: {}\n", subject.label, report.id));
    format!(
        "{}\n{}{}{}",
        title(arguments, faults),
        declarations.collect::<Vec<_>>().concat(),
        table.render(device),
        left_out(arguments, faults)
    )
}

/// Names the declared failures that the run left out: without this, a single site would seem never to lose power.
fn left_out(arguments: &SimulateArguments, faults: &Faults) -> String {
    match (arguments.zones, faults.zones) {
        (None, Some(Happening { per_year, duration })) => format!(
            "\nNot counted: zones that fail as a whole ({per_year} a year, {}), as in a\n\
             power outage. --zones 1 puts all nodes into one, --zones 3 into three.\n",
            length(duration.as_millis() as f64)
        ),
        (Some(_), None) => "\nNo zone fails as a whole: the failure rates have no `zones`.\n".to_owned(),
        _ => String::new(),
    }
}

/// Two digits beyond the nines.
fn availability(report: &Report) -> String {
    match report.nines {
        None => "100 %".to_owned(),
        Some(nines) => {
            let digits = nines.floor().clamp(0.0, 12.0) as usize;
            format!("{:.digits$} %", report.availability * 100.0)
        }
    }
}

fn span(span: &Span) -> String {
    let (times, total) = (times(span.count), length(span.total_ms as f64));
    match span.count {
        0 => times,
        _ => format!("{times}, {total}"),
    }
}

/// Returns the longest of several periods, and nothing for fewer. It has its own row, so that two columns fit a terminal.
fn longest(span: &Span) -> String {
    match span.count {
        0 | 1 => String::new(),
        _ => format!("at most {}", length(span.longest_ms as f64)),
    }
}

fn times(count: u64) -> String {
    match count {
        0 => "never".to_owned(),
        1 => "once".to_owned(),
        count => format!("{count} times"),
    }
}

fn count(counts: &BTreeMap<&'static str, u64>, kind: &str) -> String {
    counts.get(kind).copied().unwrap_or(0).to_string()
}

/// A length of time in the unit that suits it.
fn length(ms: f64) -> String {
    const UNITS: [(f64, &str); 4] = [(86_400e3, "d"), (3_600e3, "h"), (60e3, "min"), (1e3, "s")];
    match UNITS.into_iter().find(|(unit_ms, _)| ms >= *unit_ms) {
        Some((unit_ms, unit)) => format!("{:.1} {unit}", ms / unit_ms),
        None => format!("{ms:.0} ms"),
    }
}

/// The progress of a run, on a terminal, once it takes longer than [`SHOWN_AFTER`].
struct SimulationProgress {
    began: Instant,
    name: String,
    bar: Option<ProgressBar>,
}

impl SimulationProgress {
    fn new(name: String) -> Self {
        Self {
            began: Instant::now(),
            name,
            bar: None,
        }
    }

    fn show(&mut self, share: f64) {
        if self.bar.is_none() && self.began.elapsed() < SHOWN_AFTER {
            return;
        }
        let bar = self.bar.get_or_insert_with(|| {
            let bar = ProgressBar::new(100);
            let style = ProgressStyle::with_template("{prefix} [{bar:40}] {percent} % {eta}");
            bar.set_style(
                style
                    .unwrap_or_else(|_| ProgressStyle::default_bar())
                    .progress_chars("=> "),
            );
            bar.set_prefix(self.name.clone());
            bar
        });
        bar.set_position((share * 100.0) as u64);
    }

    fn end(self) {
        if let Some(bar) = self.bar {
            bar.finish_and_clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches as _};
    use revoada_core::declaration::prescribed_for;

    use super::*;
    use crate::output::assert_fits;

    #[test]
    fn the_number_of_years_is_positive_and_bounded() {
        for text in ["0", "-1", "NaN", "inf", "1e9", "ten", ""] {
            assert!(years(text).is_err(), "{text}");
        }
        assert_eq!((years("0.5"), years("1000")), (Ok(0.5), Ok(1000.0)));
    }

    #[test]
    fn a_length_has_the_unit_that_suits_it() {
        let lengths = [0.0, 340.0, 32_300.0, 1_111_750.0, 370_023_043.0].map(length);
        assert_eq!(lengths, ["0 ms", "340 ms", "32.3 s", "18.5 min", "4.3 d"]);
    }

    #[test]
    fn a_comparison_of_two_clusters_fits_a_terminal() {
        let command = SimulateArguments::augment_args(Command::new("simulate"));
        let matches = command.get_matches_from(["simulate", "cluster.yaml", "--years", "1"]);
        let arguments = SimulateArguments::from_arg_matches(&matches).unwrap();
        let faults = Faults::by_name("homelab").unwrap();
        let subjects =
            [("DECLARED", true), ("WITHOUT REPLACEMENT", false)].map(|(heading, replacement)| SimulatedCluster {
                heading,
                label: "cluster.yaml".to_owned(),
                declaration: ClusterDeclaration::validate(prescribed_for("quorum-3m", 5).unwrap()).unwrap(),
                options: Options {
                    faults: faults.clone(),
                    years: arguments.years,
                    seed: arguments.seed,
                    nodes: Some(5),
                    zones: 0,
                    replacement,
                },
            });
        let reports = subjects.each_ref().map(|subject| {
            let mut report = simulate_with(&subject.declaration, &subject.options, &mut |_| {}).unwrap();
            // As in a hundred years.
            report.reduced_redundancy.count = 7_126;
            report.reduced_redundancy.total_ms = 24_000_000_000;
            report
        });
        assert_fits(&render(&arguments, &faults, &subjects, &reports, OutputDevice::PLAIN));
    }
}
