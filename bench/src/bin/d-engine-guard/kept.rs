//! The kept numbers, and the comparison of new ones with them.

use std::fmt;

use comfy_table::{Cell, CellAlignment, Table, presets};

/// How much every path may grow, in percent, if the tools differ from those that the numbers were counted with: another
/// compiler inlines and unrolls differently.
const ALLOWED_WITH_OTHER_TOOLS: u32 = 25;

const HEAD: &str = "\
# Instructions per operation of the hot paths: `scripts/xtask test guard` compares them.
# `scripts/xtask bench guard-update` counts them anew.
# See CONTRIBUTING.md, \"The instruction guard\".
";
const TOOLS: &str = "counted with: ";

/// What was counted on a path.
pub(crate) struct Count {
    pub(crate) path: String,
    /// Per operation.
    pub(crate) instructions: u64,
    /// How much more than the kept number it may be, in percent.
    pub(crate) allowed: u32,
}

/// Instructions per operation, and what they were counted with.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Kept {
    pub(crate) tools: String,
    pub(crate) paths: Vec<(String, u64)>,
}

impl fmt::Display for Kept {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{HEAD}{TOOLS}{}\n\n", self.tools)?;
        self.paths.iter().try_for_each(|(path, instructions)| writeln!(f, "{instructions:>7}  {path}"))
    }
}

impl Kept {
    /// What is to be kept of `counts`.
    pub(crate) fn of(tools: String, counts: &[Count]) -> Self {
        Self { tools, paths: counts.iter().map(|count| (count.path.clone(), count.instructions)).collect() }
    }

    /// The inverse of what is displayed.
    pub(crate) fn parse(text: &str) -> Self {
        let tools = text.lines().find_map(|line| line.strip_prefix(TOOLS)).unwrap_or_default();
        let path = |line: &str| {
            let (instructions, path) = line.trim().split_once("  ")?;
            Some((path.to_owned(), instructions.parse().ok()?))
        };
        Self { tools: tools.to_owned(), paths: text.lines().filter_map(path).collect() }
    }

    fn instructions(&self, path: &str) -> Option<u64> {
        self.paths.iter().find(|(name, _)| name == path).map(|(_, instructions)| *instructions)
    }
}

/// The result of the comparison.
pub(crate) struct Report {
    rows: Vec<Row>,
    /// The tools of the kept numbers and those of the new ones, if they differ.
    tools: Option<(String, String)>,
}

struct Row {
    path: String,
    kept: Option<u64>,
    now: Option<u64>,
    allowed: u32,
}

impl Row {
    fn change(&self) -> Option<f64> {
        let (now, kept) = (self.now? as f64, self.kept? as f64);
        Some((now - kept) * 100.0 / kept)
    }

    fn passed(&self) -> bool {
        self.change().is_some_and(|change| change <= f64::from(self.allowed))
    }

    /// `path: 412 -> 459 (+11.4 %)`, as far as it is known.
    fn summary(&self) -> String {
        match (self.kept, self.now, self.change()) {
            (Some(kept), Some(now), Some(change)) => format!("{}: {kept} -> {now} ({change:+.1} %)", self.path),
            (None, ..) => format!("{}: not kept", self.path),
            _ => format!("{}: not counted", self.path),
        }
    }

    fn verdict(&self) -> &'static str {
        match (self.kept, self.change()) {
            (None, _) => "NOT KEPT",
            (_, None) => "NOT COUNTED",
            (_, Some(change)) if change > f64::from(self.allowed) => "LONGER",
            (_, Some(change)) if change < -f64::from(self.allowed) => "shorter",
            _ => "",
        }
    }
}

/// Compares new counts with the kept ones.
pub(crate) fn compare(kept: &Kept, tools: &str, counts: &[Count]) -> Report {
    let other_tools = kept.tools != tools;
    let counted = counts.iter().map(|count| {
        let allowed = if other_tools { count.allowed.max(ALLOWED_WITH_OTHER_TOOLS) } else { count.allowed };
        let (path, kept) = (count.path.clone(), kept.instructions(&count.path));
        Row { path, kept, now: Some(count.instructions), allowed }
    });
    let gone = kept.paths.iter().filter(|(path, _)| counts.iter().all(|count| count.path != *path));
    let gone = gone.map(|(path, count)| Row { path: path.clone(), kept: Some(*count), now: None, allowed: 0 });
    let rows = counted.chain(gone).collect();
    Report { rows, tools: other_tools.then(|| (kept.tools.clone(), tools.to_owned())) }
}

impl Report {
    /// Whether no path has grown more than allowed, and each one has a kept number.
    pub(crate) fn passed(&self) -> bool {
        self.rows.iter().all(Row::passed)
    }

    /// What to do about it, if anything.
    pub(crate) fn advice(&self) -> String {
        let failed: Vec<_> = self.rows.iter().filter(|row| !row.passed()).map(Row::summary).collect();
        if !failed.is_empty() {
            format!(
                "guard: FAILED: {}.\n\
                 A path that takes more instructions than before, and was not meant to, got a copy, an allocation, a lock or a \
                 second encoding: `git diff` shows it, or callgrind_annotate as in CONTRIBUTING.md. If it was meant, or the \
                 path is new or gone, run `scripts/xtask bench guard-update` and commit bench/instructions.txt with \
                 the reason.\n",
                failed.join("; ")
            )
        } else if self.rows.iter().any(|row| row.verdict() == "shorter") {
            "guard: passed; `scripts/xtask bench guard-update` keeps what was won where a path is shorter.\n".to_owned()
        } else {
            String::new()
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = Table::new();
        table.load_style(presets::UTF8_FULL_CONDENSED);
        table.set_header(["instructions per operation", "kept", "now", "change", "allowed", ""]);
        let number = |text: Option<String>| Cell::new(text.unwrap_or_default()).set_alignment(CellAlignment::Right);
        let count = |count: Option<u64>| number(count.map(|count| count.to_string()));
        for row in &self.rows {
            let change = number(row.change().map(|change| format!("{change:+.1} %")));
            let allowed = number(Some(format!("{:+} %", row.allowed)));
            table.add_row([
                Cell::new(&row.path),
                count(row.kept),
                count(row.now),
                change,
                allowed,
                Cell::new(row.verdict()),
            ]);
        }
        writeln!(f, "{table}")?;
        if let Some((kept, now)) = &self.tools {
            writeln!(
                f,
                "The kept numbers were counted with {kept}; here are {now}, so more is allowed. If that is all that \
                 changed, `scripts/xtask bench guard-update` on a tree without other changes makes the guard as \
                 strict as it was."
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(paths: &[(&str, u64)]) -> Kept {
        let paths = paths.iter().map(|(path, count)| ((*path).to_owned(), *count)).collect();
        Kept { tools: "rustc 1, glibc 2".to_owned(), paths }
    }

    /// Each may be 5 % longer.
    fn report(kept: &Kept, tools: &str, paths: &[(&str, u64)]) -> Report {
        let count = |(path, instructions): &(&str, u64)| Count {
            path: (*path).to_owned(),
            instructions: *instructions,
            allowed: 5,
        };
        compare(kept, tools, &paths.iter().map(count).collect::<Vec<_>>())
    }

    #[test]
    fn kept_counts_are_read_as_they_were_written() {
        let kept = kept(&[("get, embedded", 412), ("put", 1_234_567_890)]);
        assert_eq!(Kept::parse(&kept.to_string()), kept);
    }

    #[test]
    fn a_longer_path_fails_and_is_named_and_a_shorter_one_passes() {
        let kept = kept(&[("get", 1000), ("put", 1000)]);
        assert!(report(&kept, &kept.tools, &[("get", 1050), ("put", 500)]).passed());
        let report = report(&kept, &kept.tools, &[("get", 1051), ("put", 500)]);
        assert!(!report.passed());
        let marked: Vec<_> = report.rows.iter().map(|row| (row.path.as_str(), row.verdict())).collect();
        assert_eq!(marked, [("get", "LONGER"), ("put", "shorter")]);
        assert!(report.advice().starts_with("guard: FAILED: get: 1000 -> 1051 (+5.1 %).\n"), "{}", report.advice());
    }

    #[test]
    fn other_tools_are_allowed_more_and_not_everything() {
        let kept = kept(&[("get", 1000)]);
        assert!(report(&kept, "rustc 2, glibc 2", &[("get", 1250)]).passed());
        assert!(!report(&kept, "rustc 2, glibc 2", &[("get", 1251)]).passed());
    }

    #[test]
    fn a_path_that_only_one_side_has_fails() {
        let (one, two) = (kept(&[("get", 1)]), kept(&[("get", 1), ("put", 1)]));
        assert!(!report(&one, &one.tools, &[("get", 1), ("put", 1)]).passed());
        assert!(!report(&two, &two.tools, &[("get", 1)]).passed());
    }
}
