//! Reads the JUnit report of nextest.

use anyhow::Result;
use roxmltree::{Document, Node};

/// What a test prints, with the reason, if it cannot run on this machine. Rust has no other way to skip a running test.
pub const NOT_RUN: &str = "not run: ";

/// How many tests have passed, have failed and were skipped.
pub type Counts = [usize; 3];

pub fn format_counts([passed, failed, skipped]: Counts) -> String {
    format!("tests: {passed} passed, {failed} failed, {skipped} skipped")
}

/// Reads a line of [`format_counts`].
pub fn parse_counts(line: &str) -> Option<Counts> {
    let numbers = line.strip_prefix("tests: ")?.split(' ').filter_map(|word| word.parse().ok());
    numbers.collect::<Vec<_>>().try_into().ok()
}

/// Describes a run: the slowest tests, one line for each skipped and each failed test, and the counts.
pub fn describe(xml: &str) -> Result<String> {
    let xml = without_invalid_characters(xml);
    let document = Document::parse(&xml)?;
    let mut tests: Vec<Node> = document.descendants().filter(|node| node.has_tag_name("testcase")).collect();
    let name = |test: Node| ["classname", "name"].map(|key| test.attribute(key).unwrap_or_default()).join(" ");
    let seconds = |test: &Node| test.attribute("time").and_then(|time| time.parse::<f64>().ok()).unwrap_or_default();
    tests.sort_by(|a, b| seconds(b).total_cmp(&seconds(a)));

    let mut lines = vec!["the slowest tests, in seconds:".to_owned()];
    lines.extend(tests.iter().take(10).map(|test| format!("{:7.1}  {}", seconds(test), name(*test))));
    let skipped: Vec<_> =
        tests.iter().filter_map(|&test| Some(format!("SKIPPED {}: {}", name(test), skip(test)?))).collect();
    let failed: Vec<_> =
        tests.iter().filter_map(|&test| Some(format!("FAILED {}: {}", name(test), failure(test)?))).collect();
    let counts = [tests.len() - failed.len() - skipped.len(), failed.len(), skipped.len()];
    lines.extend(skipped.into_iter().chain(failed).chain([format_counts(counts)]));
    Ok(lines.join("\n"))
}

/// Tests may print characters that XML does not allow.
pub fn without_invalid_characters(xml: &str) -> String {
    xml.replace(|c| matches!(c, '\0'..='\x08' | '\x0b' | '\x0c' | '\x0e'..='\x1f' | '\u{fffe}' | '\u{ffff}'), "")
}

/// Why a test that did not fail has not run.
fn skip<'a>(test: Node<'a, '_>) -> Option<&'a str> {
    let mut output = test.children().filter_map(|stream| stream.text()).flat_map(str::lines);
    output.find(|line| line.contains(NOT_RUN)).map(str::trim).filter(|_| failure(test).is_none())
}

/// Why a test failed, in one line: its panic, or else how its process ended.
fn failure(test: Node) -> Option<String> {
    let failure = test.children().find(|node| node.has_tag_name("failure") || node.has_tag_name("error"))?;
    let kind = failure.attribute("type").unwrap_or("failed");
    let stderr = test.children().find(|node| node.has_tag_name("system-err")).and_then(|node| node.text());
    let panic = [failure.text(), stderr].into_iter().flatten().find_map(|text| text.split_once(" panicked at "));
    let Some((_, panic)) = panic else {
        return Some(format!("{kind} {}", failure.text().unwrap_or_default().replace('\n', " ")).trim_end().to_owned());
    };
    let message = panic.lines().take_while(|line| !line.starts_with("stack backtrace") && !line.starts_with("note: "));
    Some(message.take(20).flat_map(str::split_whitespace).collect::<Vec<_>>().join(" "))
}

#[cfg(test)]
mod tests {
    #[test]
    fn test_that_did_not_run_is_skipped_and_not_passed() {
        let xml = r#"<testsuites><testsuite name="calls">
            <testcase name="mounts" classname="calls" time="0.5"><system-err>disks: not run: needs root</system-err></testcase>
            <testcase name="panics" classname="calls" time="2">
                <failure type="test failure">thread &apos;panics&apos; (7) panicked at a.rs:1:2:
1 &lt; 2
  left: 1
stack backtrace:
   0: main</failure>
            </testcase>
            <testcase name="hangs" classname="calls" time="1200"><failure type="test timeout"/></testcase>
        </testsuite></testsuites>"#;
        let expected = "the slowest tests, in seconds:\n 1200.0  calls hangs\n    2.0  calls panics\n    0.5  calls mounts\n\
            SKIPPED calls mounts: disks: not run: needs root\nFAILED calls hangs: test timeout\n\
            FAILED calls panics: a.rs:1:2: 1 < 2 left: 1\ntests: 0 passed, 2 failed, 1 skipped";
        assert_eq!(super::describe(xml).unwrap(), expected);
    }
}
