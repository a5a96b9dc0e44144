//! Reads the reports of test runners, and compares them with the list of exceptions.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum as _;
use roxmltree::{Document, Node};
use serde_json::Value;

use super::Suite;
use crate::suite::junit;

/// A test that ran. Skipped tests have none.
#[derive(Debug, PartialEq)]
pub struct Test {
    pub name: String,
    pub has_passed: bool,
}

/// A released test that need not pass, or a file of the release that today's replaces.
pub struct Exception<'a> {
    suite: Suite,
    name: &'a str,
    /// Whether it expects what was changed on purpose. Otherwise it relies on something undocumented, and its result does
    /// not count.
    must_fail: bool,
}

impl<'a> Exception<'a> {
    pub fn parse_all(list: &'a str) -> Result<Vec<Self>> {
        let lines = list.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let expected =
            "expected `changed`, `corrected` or `undocumented`, a suite, a test and a reason, separated by ` | `";
        lines.map(|line| Self::parse(line).with_context(|| format!("{expected}: {line}"))).collect()
    }

    fn parse(line: &'a str) -> Option<Self> {
        let fields: Vec<&str> = line.trim().splitn(4, " | ").collect();
        let [kind @ ("changed" | "corrected" | "undocumented"), suite, name, _reason] = fields[..] else { return None };
        Some(Self { suite: Suite::from_str(suite, true).ok()?, name, must_fail: kind != "undocumented" })
    }

    /// The path of the file that it names instead of a test. A test that does not compile cannot fail on its own.
    pub fn file(&self) -> Option<&'a str> {
        let extension = Path::new(self.name).extension()?;
        ["go", "md", "mts", "py", "rs", "ts"].iter().any(|known| extension == *known).then_some(self.name)
    }

    /// A name without pytest's `[parameters]` covers all of them.
    fn covers(&self, test: &Test) -> bool {
        test.name.strip_prefix(self.name).is_some_and(|rest| rest.is_empty() || rest.starts_with('['))
    }
}

/// Describes each result of a suite that the exceptions do not allow.
pub fn compare(suite: Suite, tests: &[Test], exceptions: &[Exception]) -> Vec<String> {
    let exceptions = || exceptions.iter().filter(|exception| exception.suite == suite && exception.file().is_none());
    let wrong = tests.iter().filter_map(|test| {
        let problem = match exceptions().find(|exception| exception.covers(test)) {
            None if !test.has_passed => "fails: restore the released behaviour, or list the intended break",
            Some(exception) if exception.must_fail && test.has_passed => "passes, but is listed as a break",
            _ => return None,
        };
        Some(format!("`{}` {problem}", test.name))
    });
    let stale = exceptions().filter(|exception| !tests.iter().any(|test| exception.covers(test)));
    let stale = stale.map(|exception| format!("`{}` is listed, but did not run", exception.name));
    wrong.chain(stale).chain(tests.is_empty().then(|| "no test ran".to_owned())).collect()
}

pub fn from_junit(xml: &str) -> Result<Vec<Test>> {
    let xml = junit::without_invalid_characters(xml);
    let document = Document::parse(&xml).context("cannot parse the JUnit report")?;
    let has = |test: Node, tag: &str| test.children().any(|child| child.has_tag_name(tag));
    let tests = document.descendants().filter(|node| node.has_tag_name("testcase") && !has(*node, "skipped"));
    let result = |test: Node| Test {
        name: test.attribute("name").unwrap_or_default().to_owned(),
        has_passed: !has(test, "failure") && !has(test, "error"),
    };
    Ok(tests.map(result).collect())
}

/// Reads the output of `go test -json`, and prints what the compiler and the failed tests wrote.
pub fn from_go(output: &str) -> Result<Vec<Test>> {
    let events: Vec<Value> = output.lines().map(str::parse).collect::<Result<_, _>>().context(output.to_owned())?;
    ensure!(!events.is_empty(), "`go test` did not start");
    let failures: Vec<&Value> = events.iter().filter(|event| event["Action"] == "fail").collect();
    for event in &events {
        let has_failed = failures.iter().any(|it| it["Package"] == event["Package"] && it["Test"] == event["Test"]);
        if has_failed || event["Action"] == "build-output" {
            print!("{}", event["Output"].as_str().unwrap_or_default());
        }
    }
    for package in failures.iter().map(|failure| &failure["Package"]) {
        // Only a complete run prints this line. A panic, even in a listed test, leaves the later tests out.
        let is_complete = events.iter().any(|event| event["Package"] == *package && event["Output"] == "FAIL\n");
        ensure!(is_complete, "the tests of {package} did not compile, or crashed");
    }
    let ends = events.iter().filter(|event| event["Action"] == "pass" || event["Action"] == "fail");
    let result =
        |end: &Value| Some(Test { name: end["Test"].as_str()?.to_owned(), has_passed: end["Action"] == "pass" });
    Ok(ends.filter_map(result).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_tests_may_fail_and_intended_breaks_must() {
        let list = "corrected | cli | fixed | why\nchanged | cli | passes | why\ncorrected | cli | skipped | why\n\
            undocumented | cli | private | why\nundocumented | go | fixed_not | why\nchanged | cli | cli/a.rs | why";
        let xml = r#"<testsuite>
            <testcase name="good"/><testcase name="passes"/><testcase name="skipped"><skipped/></testcase>
            <testcase name="fixed"><failure/></testcase><testcase name="fixed_not"><error/></testcase>
            <testcase name="private[a]"/><testcase name="private[b]"><failure/></testcase>
        </testsuite>"#;
        let expected = [
            "`passes` passes, but is listed as a break",
            "`fixed_not` fails: restore the released behaviour, or list the intended break",
            "`skipped` is listed, but did not run",
        ];
        assert_eq!(compare(Suite::Cli, &from_junit(xml).unwrap(), &Exception::parse_all(list).unwrap()), expected);
        assert_eq!(compare(Suite::Cli, &[], &[]), ["no test ran"]);
    }

    #[test]
    fn an_exception_needs_a_kind_a_suite_and_a_reason() {
        for line in ["corrected | go | a", "corrected | go | a |  ", "flaky | go | a | why", "changed | c | a | why"] {
            assert!(Exception::parse_all(line).is_err(), "{line}");
        }
    }

    #[test]
    fn a_crash_in_go_does_not_count_as_one_failed_test() {
        let test = r#"{"Action":"fail","Package":"p","Test":"TestA"}"#;
        let end = r#"{"Action":"output","Package":"p","Output":"FAIL\n"}"#;
        let package = r#"{"Action":"fail","Package":"p"}"#;
        let failed = Test { name: "TestA".to_owned(), has_passed: false };
        assert_eq!(from_go(&[test, end, package].join("\n")).unwrap(), [failed]);
        assert!(from_go(&[test, package].join("\n")).is_err());
    }
}
