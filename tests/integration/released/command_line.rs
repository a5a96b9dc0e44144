//! Scripts that were written for a release work as before: no command, argument, flag, value or environment variable of
//! `d-engine` and `d-engine-lead` is gone, and none has become obligatory.

use std::collections::BTreeSet;
use std::process::Command;

use d_engine_tests::cluster::process::built;

use super::folder::{promised, run};

const PROGRAMS: [&str; 2] = ["d-engine", "d-engine-lead"];
const OPTIONAL: &str = "may be left out";

#[test]
pub(crate) fn every_released_command_and_flag_is_there() {
    promised("command-line.txt", &PROGRAMS.into_iter().flat_map(describe).collect());
}

/// What `--help` says of all commands of a program, a fact a line. What every command takes is said once.
fn describe(program: &str) -> BTreeSet<String> {
    let mut facts = BTreeSet::new();
    let mut common = BTreeSet::new();
    let mut commands = vec![String::new()];
    while let Some(command) = commands.pop() {
        let help = run(Command::new(built(program)).args(command.split_whitespace()).arg("--help"));
        let mut own = BTreeSet::new();
        for (subject, text) in subjects(&help) {
            match subject {
                Subject::Command(name) if name == "help" => {}
                Subject::Command(name) => commands.push(format!("{command} {name}").trim().to_owned()),
                subject => {
                    own.extend(notes(&text).into_iter().map(|note| format!("{} {note}", subject.name())));
                    own.insert(subject.name());
                }
            }
        }
        if command.is_empty() {
            common.clone_from(&own);
        } else {
            own.retain(|fact| !common.contains(fact));
        }
        facts.extend(own.into_iter().map(|fact| format!("{program} {command}: {fact}")));
        facts.insert(format!("{program} {command}"));
    }
    facts
}

enum Subject {
    Command(String),
    Argument { place: usize },
    Flag { name: String, takes_value: bool },
}

impl Subject {
    fn name(&self) -> String {
        match self {
            Self::Command(name) => name.clone(),
            Self::Argument { place } => format!("argument {place}"),
            Self::Flag { name, takes_value: true } => format!("{name} VALUE"),
            Self::Flag { name, takes_value: false } => name.clone(),
        }
    }
}

/// What a help text lists, each with all that it says of it.
fn subjects(help: &str) -> Vec<(Subject, String)> {
    let mut found: Vec<(Subject, String)> = Vec::new();
    let (mut heading, mut arguments) = ("", 0);
    for line in help.lines().filter(|line| !line.is_empty()) {
        let text = line.trim_start();
        let indent = line.len() - text.len();
        if indent == 0 {
            heading = line;
            continue;
        }
        let (term, rest) = text.split_once("  ").unwrap_or((text, ""));
        let subject = match heading {
            "Commands:" if indent == 2 => Subject::Command(term.to_owned()),
            "Arguments:" if indent == 2 => {
                arguments += 1;
                let optional = if term.starts_with('[') { OPTIONAL } else { "" };
                found.push((Subject::Argument { place: arguments }, format!("{rest}\n{optional}\n")));
                continue;
            }
            heading if heading.starts_with("Options") && indent <= 6 && term.starts_with('-') => {
                let takes_value = term.contains('<');
                let mut names = term
                    .split([' ', '='])
                    .filter(|word| word.starts_with('-'))
                    .map(|name| Subject::Flag { name: name.trim_end_matches(',').to_owned(), takes_value });
                // What is said holds for the last: the long one.
                let last = names.next_back().unwrap();
                found.extend(names.map(|short| (short, String::new())));
                last
            }
            heading if heading.starts_with("Options") || heading == "Arguments:" => {
                if let Some((_, said)) = found.last_mut() {
                    *said = format!("{said} {text}\n");
                }
                continue;
            }
            _ => continue,
        };
        found.push((subject, format!("{rest}\n")));
    }
    found
}

/// What scripts rely on beside names: environment variables, values to choose from, and what holds without the flag.
fn notes(text: &str) -> Vec<String> {
    let note = |line: &str| {
        let line = line.trim();
        if line == OPTIONAL {
            return Some(line.to_owned());
        }
        let inside = |begin| line.split_once(begin)?.1.strip_suffix(']');
        if let Some(variable) = inside("[env: ") {
            return Some(format!("from {}", variable.split('=').next()?));
        }
        let value = || Some(line.strip_prefix("- ")?.split_once(':')?.0);
        inside("[default: ").map(|value| format!("is {value}")).or_else(|| Some(format!("may be {}", value()?)))
    };
    text.lines().filter_map(note).collect()
}
