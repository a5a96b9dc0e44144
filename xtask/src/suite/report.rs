//! The summary of a run. Continuous integration may show only its last 25 lines, so these name the failed tests.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::Result;

use super::junit::{self, Counts, NOT_RUN};

/// The lines that the failures of all stages share.
const FAILURE_LINES: usize = 20;
const LINE_CHARACTERS: usize = 400;

/// How a line that names a failed test begins, and how many of the following lines belong to its message.
const FAILED_TEST: [(&str, usize); 7] = [
    // From pytest, and from this program for nextest.
    ("FAILED ", 0),
    // From nextest while it runs.
    ("FAIL [", 0),
    ("--- FAIL: ", 3),
    ("✖ ", 3),
    ("[ERROR]   ", 0),
    ("thread '", 3),
    ("error[E", 1),
];

/// The word for an outcome in the report.
#[derive(Clone, Copy, PartialEq)]
enum Verdict {
    Passed,
    Failed,
    /// Nothing failed, but this machine cannot run some of the stage's tests.
    RunInPart,
    /// This machine cannot run the stage.
    NotRun,
    /// CI had no reason or no time to run it.
    LeftOut,
}

impl Verdict {
    fn name(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Failed => "failed",
            Self::RunInPart => "run in part",
            Self::NotRun => "not run",
            Self::LeftOut => "left out",
        }
    }
}

/// The line that says why a whole stage has not run.
pub fn not_run(stage: &str, reason: &str) -> String {
    format!("{stage}: {NOT_RUN}{reason}")
}

/// How a stage ended.
pub struct Outcome {
    pub stage: String,
    /// None if the stage was left out.
    seconds: Option<u64>,
    /// Of its tests in Rust.
    counts: Counts,
    /// What the stage could not check on this machine.
    notices: Vec<String>,
    /// One line for each failed test.
    tests: Vec<String>,
    /// The last lines of the output. Empty if the stage passed.
    ending: Vec<String>,
}

impl Outcome {
    pub fn new(stage: &str, seconds: u64, passed: bool, output: &str) -> Self {
        let lines: Vec<&str> = output.lines().filter(|line| !line.trim().is_empty()).collect();
        let notices = lines.iter().filter(|line| line.contains(NOT_RUN));
        let notices = notices.map(|line| line.trim().to_owned()).collect();
        let counts = lines.iter().rev().find_map(|line| junit::parse_counts(line)).unwrap_or_default();
        let mut outcome = Self {
            stage: stage.to_owned(),
            seconds: Some(seconds),
            counts,
            notices,
            tests: Vec::new(),
            ending: Vec::new(),
        };
        if !passed {
            outcome.tests = failed_tests(&lines);
            outcome.ending =
                lines[lines.len().saturating_sub(FAILURE_LINES)..].iter().map(|&it| it.to_owned()).collect();
            if outcome.ending.is_empty() {
                outcome.ending.push("no output".to_owned());
            }
        }
        outcome
    }

    pub fn left_out(stage: &str, reason: &str) -> Self {
        let notice = not_run(stage, &format!("{reason}; `scripts/xtask test {stage}` runs it"));
        Self { seconds: None, ..Self::new(stage, 0, true, &notice) }
    }

    fn verdict(&self) -> Verdict {
        match self.seconds {
            None => Verdict::LeftOut,
            Some(_) if !self.ending.is_empty() => Verdict::Failed,
            Some(_) if self.notices.is_empty() => Verdict::Passed,
            Some(_) if self.notices.iter().any(|it| it.starts_with(&not_run(&self.stage, ""))) => Verdict::NotRun,
            Some(_) => Verdict::RunInPart,
        }
    }

    /// Whether the stage passed and skipped nothing.
    pub fn passed(&self) -> bool {
        self.verdict() == Verdict::Passed
    }

    pub fn failed(&self) -> bool {
        self.verdict() == Verdict::Failed
    }

    /// The progress line.
    pub fn line(&self) -> String {
        let result = if self.failed() { "FAILED" } else { self.verdict().name() };
        let time = self.seconds.map(|seconds| format!(" {seconds:>5} s")).unwrap_or_default();
        format!("{:<16} {result}{time}", self.stage)
    }

    /// At most `count` lines on the failure: the failed tests, or else the end of the output.
    fn digest(&self, count: usize) -> Vec<String> {
        if self.tests.is_empty() {
            return self.ending[self.ending.len().saturating_sub(count)..].to_vec();
        }
        let mut lines = self.tests.clone();
        if lines.len() > count {
            let rest = lines.split_off(count - 1);
            let names: Vec<&str> = rest.iter().filter_map(|line| line.split(": ").next()).collect();
            lines.push(if count == 1 {
                rest.join("; ")
            } else {
                format!("and {} more: {}", rest.len(), names.join("; "))
            });
        } else if lines.len() < count {
            // Says which command failed, or that the stage hung.
            lines.extend(self.ending.last().cloned());
        }
        lines
    }
}

pub fn names_failed_test(output: &str) -> bool {
    !failed_tests(&output.lines().collect::<Vec<_>>()).is_empty()
}

fn failed_tests(lines: &[&str]) -> Vec<String> {
    let marker = |line: &str| FAILED_TEST.iter().position(|(prefix, _)| line.trim_start().starts_with(prefix));
    // The output of a failed test may contain other markers, so only the first kind that occurs counts.
    let Some(kind) = lines.iter().filter_map(|line| marker(line)).min() else { return Vec::new() };
    let mut tests = Vec::new();
    for (index, line) in lines.iter().enumerate().filter(|(_, line)| marker(line) == Some(kind)) {
        let message = lines[index + 1..].iter().take(FAILED_TEST[kind].1).take_while(|line| marker(line).is_none());
        let test = [line].into_iter().chain(message).map(|line| line.trim()).collect::<Vec<_>>().join(" ");
        if !tests.contains(&test) {
            tests.push(test);
        }
    }
    tests
}

/// The text that ends a run.
pub fn summary(outcomes: &[Outcome], seed_line: &str) -> String {
    let notices: BTreeSet<&String> = outcomes.iter().flat_map(|outcome| &outcome.notices).collect();
    let mut lines: Vec<String> = notices.into_iter().cloned().collect();
    lines.push(seed_line.to_owned());
    let failed: Vec<&Outcome> = outcomes.iter().filter(|outcome| outcome.failed()).collect();
    for outcome in &failed {
        let digest = outcome.digest((FAILURE_LINES / failed.len()).max(1));
        lines.extend(digest.iter().map(|line| format!("{}: {line}", outcome.stage)));
    }
    let verdicts = [Verdict::Passed, Verdict::Failed, Verdict::RunInPart, Verdict::NotRun, Verdict::LeftOut];
    let tallies: Vec<String> = verdicts.into_iter().filter_map(|verdict| tally(outcomes, verdict)).collect();
    lines.push(format!("stages: {}", tallies.join(", ")));
    let counts = std::array::from_fn(|kind| outcomes.iter().map(|outcome| outcome.counts[kind]).sum());
    lines.extend((counts != Counts::default()).then(|| junit::format_counts(counts)));
    lines.iter().flat_map(|line| line.chars().take(LINE_CHARACTERS).chain(['\n'])).collect()
}

/// How many stages have this verdict, with the names of those that need attention.
fn tally(outcomes: &[Outcome], verdict: Verdict) -> Option<String> {
    let names: Vec<&str> = outcomes.iter().filter(|it| it.verdict() == verdict).map(|it| it.stage.as_str()).collect();
    let count = format!("{} {}", names.len(), verdict.name());
    match verdict {
        _ if names.is_empty() => matches!(verdict, Verdict::Passed | Verdict::Failed).then_some(count),
        Verdict::Passed | Verdict::LeftOut => Some(count),
        _ => Some(format!("{count} ({})", names.join(" "))),
    }
}

pub fn save(path: &Path, outcomes: &[Outcome]) -> Result<()> {
    let rows: Vec<_> =
        outcomes.iter().map(|it| (&it.stage, it.seconds, it.counts, &it.notices, &it.tests, &it.ending)).collect();
    Ok(fs::write(path, serde_json::to_vec(&rows)?)?)
}

/// The outcomes of the last run, or none if it did not finish.
pub fn load(path: &Path) -> Vec<Outcome> {
    let rows: Vec<_> = serde_json::from_slice(&fs::read(path).unwrap_or_default()).unwrap_or_default();
    let outcome =
        |(stage, seconds, counts, notices, tests, ending)| Outcome { stage, seconds, counts, notices, tests, ending };
    rows.into_iter().map(outcome).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_names_the_failed_tests_of_every_stage_in_25_lines() {
        let noise = "noise\n".repeat(100);
        let many: String = (0..50).map(|n| format!("FAILED calls test_{n}: wrong value\n")).collect();
        let outcomes = [
            Outcome::new("advisories", 1, true, "advisories: not run: the database is unreachable"),
            Outcome::new(
                "tests",
                1,
                false,
                &format!("thread 'x' panicked\n{many}tests: 7 passed, 50 failed, 1 skipped"),
            ),
            Outcome::new("go_client", 1, false, &format!("--- FAIL: TestPut (1s)\n    put_test.go:7: got 2\n{noise}")),
            Outcome::new("faults", 1, false, &format!("{noise}a write was lost")),
            Outcome::new("swift", 1, false, ""),
        ];
        let file = tempfile::NamedTempFile::new().unwrap();
        save(file.path(), &outcomes).unwrap();
        let summary = summary(&load(file.path()), "seed 7");
        assert!(summary.lines().count() <= 25, "{summary}");
        for expected in [
            "advisories: not run",
            "tests: FAILED calls test_0: wrong value\n",
            "tests: and 46 more: FAILED calls test_4; ",
            "go_client: --- FAIL: TestPut (1s) put_test.go:7: got 2",
            "faults: a write was lost\n",
            "stages: 0 passed, 4 failed (tests go_client faults swift), 1 not run (advisories)\n",
            "\ntests: 7 passed, 50 failed, 1 skipped\n",
        ] {
            assert!(summary.contains(expected), "{expected} is not in:\n{summary}");
        }
    }
}
