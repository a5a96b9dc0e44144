//! Programs that a release showed its users, the examples of its documentation, compile as they are and do what they did.

use std::fmt::Write as _;
use std::fs;
use std::process::Command;

use d_engine_tests::cluster::{Cluster, network};

use super::folder::{self, Release, files_below, repository};

const FILE: &str = "programs.rs";
/// Where the documentation of the crates that users depend on lies.
const SOURCES: [&str; 3] = ["src", "client-rust/src", "server/src"];
/// Names the servers to the programs.
const ENDPOINTS: &str = "D_ENGINE_ENDPOINTS";

/// A program's name tells where it stood, as file and line.
type Program = (&'static str, fn());

include!("../../../client-rust/tests/support/example.rs");

/// How a program ends.
trait Ended {
    fn well(self) -> bool;
}

impl Ended for () {
    fn well(self) -> bool {
        true
    }
}

impl<E: std::fmt::Debug> Ended for Result<(), E> {
    fn well(self) -> bool {
        self.inspect_err(|error| eprintln!("{error:?}")).is_ok()
    }
}

macro_rules! releases {
    ($($name:ident = $commit:literal),*) => {
        $(
            #[allow(unused, unreachable_pub, clippy::all, clippy::pedantic, reason = "kept as they were")]
            mod $name {
                use super::{Ended, run};
                include!(concat!("../../released/", $commit, "/programs.rs"));
            }
        )*
        const ALL: &[&[Program]] = &[$($name::ALL),*];
    };
}
releases!(
    v0_1 = "f600031",
    v0_2 = "dd2df5d3",
    v0_3 = "c2d6f1e9",
    v0_4 = "795dfbb8",
    v0_5 = "7b35e835",
    v0_6 = "4c327bcb"
);

/// Copies every example out of the documentation of this checkout that is not as it was in an earlier release.
pub(crate) fn record(release: &Release) {
    let known: Vec<String> = release.others().filter_map(|it| fs::read_to_string(it.path(FILE)).ok()).collect();
    let (mut text, mut all) = (String::new(), String::new());
    writeln!(text, "// Examples of a release's documentation. tidy: long because they are kept as they were").unwrap();
    for source in SOURCES {
        let files = files_below(&repository().join(source)).into_iter();
        for file in files.filter(|file| file.extension().is_some_and(|found| found == "rs")) {
            let path = file.strip_prefix(repository()).unwrap().to_str().unwrap().to_owned();
            let programs = examples(&fs::read_to_string(&file).unwrap()).into_iter();
            for (line, runs, code) in programs.filter(|(_, _, code)| !known.iter().any(|known| known.contains(code))) {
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
        if ["", "no_run"].contains(&kind) {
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

#[test]
fn programs_of_released_documentation_do_what_they_did() {
    network::inside(async || {
        let cluster = Cluster::start_stable(3).await;
        let this = module_path!().split_once("::").unwrap().1;
        let mut programs = Command::new(std::env::current_exe().unwrap());
        programs.args(["--ignored", "--exact", &format!("{this}::every_program"), "--nocapture"]);
        programs.env(ENDPOINTS, cluster.addresses().join(","));
        let said = tokio::task::spawn_blocking(move || folder::run(&mut programs)).await.unwrap();
        assert!(said.contains("1 passed"), "no program was run:\n{said}");
    });
}

#[test]
#[ignore = "started by the test above, which has the servers for it"]
fn every_program() {
    for (name, program) in ALL.iter().copied().flatten() {
        println!("{name}");
        program();
    }
}
