//! Reads the JUnit report of nextest.

use std::collections::BTreeSet;

use anyhow::Result;
use roxmltree::{Document, Node};

/// Describes a run: the slowest tests, what passing tests could not check, and one line for each failed test.
pub fn describe(xml: &str) -> Result<String> {
    let xml = without_invalid_characters(xml);
    let document = Document::parse(&xml)?;
    let mut tests: Vec<Node> = document.descendants().filter(|node| node.has_tag_name("testcase")).collect();
    let name = |test: Node| ["classname", "name"].map(|key| test.attribute(key).unwrap_or_default()).join(" ");
    let seconds = |test: &Node| test.attribute("time").and_then(|time| time.parse::<f64>().ok()).unwrap_or_default();
    tests.sort_by(|a, b| seconds(b).total_cmp(&seconds(a)));

    let mut lines = vec!["the slowest tests, in seconds:".to_owned()];
    lines.extend(tests.iter().take(10).map(|test| format!("{:7.1}  {}", seconds(test), name(*test))));
    let output = tests.iter().flat_map(Node::children).filter_map(|stream| stream.text()).flat_map(str::lines);
    let notices: BTreeSet<&str> = output.filter(|line| line.contains("not run: ")).map(str::trim).collect();
    lines.extend(notices.into_iter().map(str::to_owned));
    lines.extend(tests.iter().filter_map(|test| Some(format!("FAILED {}: {}", name(*test), failure(*test)?))));
    Ok(lines.join("\n"))
}

/// Tests may print characters that XML does not allow.
pub fn without_invalid_characters(xml: &str) -> String {
    xml.replace(|c| matches!(c, '\0'..='\x08' | '\x0b' | '\x0c' | '\x0e'..='\x1f' | '\u{fffe}' | '\u{ffff}'), "")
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
    fn failures_and_notices_are_found() {
        let xml = r#"<testsuites><testsuite name="calls">
            <testcase name="passes" classname="calls" time="0.5"><system-err>disks: not run: needs root</system-err></testcase>
            <testcase name="panics" classname="calls" time="2">
                <failure type="test failure">thread &apos;panics&apos; (7) panicked at a.rs:1:2:
1 &lt; 2
  left: 1
stack backtrace:
   0: main</failure>
            </testcase>
            <testcase name="hangs" classname="calls" time="1200"><failure type="test timeout"/></testcase>
        </testsuite></testsuites>"#;
        let expected = "the slowest tests, in seconds:\n 1200.0  calls hangs\n    2.0  calls panics\n    0.5  calls passes\n\
            disks: not run: needs root\nFAILED calls hangs: test timeout\nFAILED calls panics: a.rs:1:2: 1 < 2 left: 1";
        assert_eq!(super::describe(xml).unwrap(), expected);
    }
}
