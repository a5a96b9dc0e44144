//! Records the examples in a release's documentation. They link the server, so `released_programs.rs` of the test binary
//! `embedded` runs them.

use std::fmt::Write as _;
use std::fs;

use super::folder::{Release, files_below, repository};

const FILE: &str = "programs.rs";
/// Where the documentation of the crates that users depend on lies.
const SOURCES: [&str; 3] = ["src", "client-rust/src", "server/src"];

/// Copies every example out of the documentation of this checkout.
pub(crate) fn record(release: &Release) {
    let (mut text, mut all) = (String::new(), String::new());
    writeln!(text, "// Examples of a release's documentation, kept as they were.").unwrap();
    for source in SOURCES {
        let files = files_below(&repository().join(source)).into_iter();
        for file in files.filter(|file| file.extension().is_some_and(|found| found == "rs")) {
            let path = file.strip_prefix(repository()).unwrap().to_str().unwrap().to_owned();
            for (line, runs, code) in examples(&fs::read_to_string(&file).unwrap()) {
                let name = format!("{}_{line}", path.trim_end_matches(".rs").replace(['/', '-'], "_"));
                writeln!(text, "\n// {path}:{line}\npub mod {name} {{\n{code}}}").unwrap();
                if runs {
                    writeln!(all, "    (\"{name}\", || assert!(Ended::well({name}::main()))),").unwrap();
                }
            }
        }
    }
    writeln!(text, "\npub const ALL: &[(&str, fn())] = &[\n{all}];").unwrap();
    release.write(FILE, text);
}

/// The programs in the comments of a source file: their line, whether they are meant to be run, and the code.
fn examples(source: &str) -> Vec<(usize, bool, String)> {
    let mut found = Vec::new();
    let mut lines = source.lines().enumerate();
    while let Some((begin, line)) = lines.next() {
        let comment = ["//! ", "/// "].into_iter().find(|comment| line.trim_start().starts_with(comment));
        let uncommented = |line| uncommented(line, comment);
        let Some(kind) = uncommented(line).strip_prefix("```") else { continue };
        let code = lines.by_ref().map(|(_, line)| uncommented(line)).take_while(|line| !line.starts_with("```"));
        let code: Vec<&str> =
            code.map(|line| line.strip_prefix("# ").unwrap_or(if line == "#" { "" } else { line })).collect();
        // The block that runs the functions of the Rust guide is no example, and needs a file that another test writes.
        let runs_the_guide = code.iter().any(|line| line.contains("RUST_GUIDE_FUNCTIONS"));
        if ["", "no_run"].contains(&kind) && !runs_the_guide {
            let code = code.join("\n").replace(
                "include!(concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/tests/support/example.rs\"));",
                "use super::run;",
            );
            let code = match (code.contains("async fn main("), code.contains("fn main(")) {
                (true, _) => code.replacen("async fn main(", "pub async fn main(", 1),
                (_, true) => code.replacen("fn main(", "pub fn main(", 1),
                _ => format!("pub fn main() {{\n{code}\n}}"),
            };
            found.push((begin + 1, kind.is_empty(), format!("{code}\n")));
        }
    }
    found
}

/// A line without the mark of the comment it stands in.
fn uncommented<'a>(line: &'a str, comment: Option<&str>) -> &'a str {
    let Some(comment) = comment else { return line };
    let line = line.trim_start();
    line.strip_prefix(comment).or_else(|| line.strip_prefix(comment.trim_end())).unwrap_or(line)
}
