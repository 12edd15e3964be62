//! The details of failures, short enough for the end of a report.
//!
//! CI keeps only the end of a log. Each failure gets its share of a fixed number of lines, from its beginning, where the
//! message is. Rejected: all of the first failures, since one test that prints the logs of its nodes would hide the others.

/// The most lines of all failures together, and the fewest that are worth showing of one.
const LINES_MAX: usize = 100;
const SHARE_MIN: usize = 4;
const LINE_CHARS_MAX: usize = 400;

/// Returns the lines to print for `failures`, each of which has its title in the first line.
pub fn excerpt(failures: &[String]) -> Vec<String> {
    let shown = &failures[..failures.len().min(LINES_MAX / SHARE_MIN)];
    let with_share = |share: usize| {
        let lines = shown
            .iter()
            .map(|failure| failure.lines().filter(|line| !line.is_empty()));
        lines.flat_map(move |lines| lines.take(share))
    };
    // Short failures leave their lines to long ones.
    let share = (SHARE_MIN..=LINES_MAX).rfind(|share| with_share(*share).count() <= LINES_MAX);
    let mut lines: Vec<String> = with_share(share.unwrap_or(SHARE_MIN))
        .map(|line| line.chars().take(LINE_CHARS_MAX).collect())
        .collect();
    if shown.len() < failures.len() {
        lines.push(format!("and {} more failures", failures.len() - shown.len()));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_failure_hides_no_other() {
        let long = format!("long\n{}", "log\n".repeat(500));
        let lines = excerpt(&[long.clone(), "short\n\nreason".to_owned()]);
        assert_eq!((lines.len(), lines[0].as_str()), (LINES_MAX, "long"));
        assert_eq!(lines[LINES_MAX - 2..], ["short", "reason"]);
        assert_eq!(excerpt(&vec![long; 30])[LINES_MAX..], ["and 5 more failures"]);
        assert!(excerpt(&[]).is_empty());
    }
}
