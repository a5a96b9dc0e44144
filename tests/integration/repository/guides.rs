//! The guides of all languages teach the same tasks. The stage of each language runs their code.

use d_engine_tests::source::pages::{blocks, read};

/// The page of each guide, the name of its language, and the language of its code blocks.
const GUIDES: [(&str, &str, &str); 8] = [
    ("rust", "Rust", "rust"),
    ("python", "Python", "python"),
    ("go", "Go", "go"),
    ("node", "Node.js", "ts"),
    ("c", "C", "c"),
    ("kotlin", "Kotlin", "kotlin"),
    ("java", "Java", "java"),
    ("swift", "Swift", "swift"),
];

const TASKS: [&str; 9] = [
    "Install and connect",
    "Read, write and list",
    "Change a value safely",
    "Follow changes",
    "Register a service",
    "Hold a lock",
    "Lead",
    "Handle errors",
    "Test your application",
];

#[test]
fn every_guide_shows_each_task_in_code_and_ends_with_notes() {
    for (page, language, fence) in GUIDES {
        let path = format!("docs/guides/{page}.md");
        let (guide, notes) = (read(&path), format!("Notes for {language}"));
        let (headings, sections): (Vec<&str>, Vec<&str>) =
            guide.split("\n## ").skip(1).filter_map(|section| section.split_once('\n')).unzip();
        assert_eq!(headings, [&TASKS[..], &[notes.as_str()]].concat(), "the sections of {path}");
        for (task, section) in TASKS.iter().zip(sections) {
            let has_code = blocks(section, fence).iter().any(|code| !code.trim().is_empty());
            assert!(has_code, "{path}: the section \"{task}\" has no `{fence}` block");
        }
    }
}
