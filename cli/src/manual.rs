//! What is generated from the definition of the command line: shell completion, man pages, and `docs/reference/cli.md`.

use std::path::PathBuf;

use clap::builder::StyledStr;
use clap::{Arg, Command, Subcommand};
use clap_complete::Shell;
use d_engine_common::text;

use crate::args::path;
use crate::failure::Failure;
use crate::output;

const INTRODUCTION: &str = "\
<!-- Generated from the help texts in cli/src. Do not edit; run: d-engine reference > docs/reference/cli.md -->

# CLI reference

This page lists every command and option of the `d-engine` binary, as `d-engine help COMMAND` does. For examples, see
[the command-line guide](../guides/command-line.md). The options of `d-engine` itself are global: they are accepted
before or after any command.
";

#[derive(Debug, Subcommand)]
pub(crate) enum ManualCommand {
    /// Write man pages for all commands into a directory
    Man {
        /// Directory to write to, such as /usr/local/share/man/man1; it is created if necessary
        #[arg(value_parser = path())]
        directory: PathBuf,
    },
    /// Print the reference of all commands as Markdown
    #[command(hide = true)]
    Reference,
}

pub(crate) fn run(command: &ManualCommand, root: Command) -> Result<(), Failure> {
    match command {
        ManualCommand::Man { directory } => std::fs::create_dir_all(directory)
            .and_then(|()| clap_mangen::generate_to(root, directory))
            .map_err(Failure::io(format!("cannot write man pages to {}", text::path(directory)))),
        ManualCommand::Reference => output::bytes(markdown(root).as_bytes()),
    }
}

pub(crate) fn print_completion(shell: Shell, mut root: Command) -> Result<(), Failure> {
    // For bash, clap_complete 4.6 spells a hyphen in the binary's name in two ways, so that no subcommand matches. The
    // script is generated for a name without one, and then registered for the real name.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut root, if shell == Shell::Bash { "d_engine" } else { "d-engine" }, &mut script);
    output::bytes(String::from_utf8_lossy(&script).replace("-o default d_engine", "-o default d-engine").as_bytes())
}

fn markdown(root: Command) -> String {
    let mut root = root.disable_help_subcommand(true);
    root.build();
    let mut blocks = vec![INTRODUCTION.trim_end().to_owned()];
    describe(&root, "d-engine", &mut blocks);
    blocks.join("\n\n") + "\n"
}

/// Appends the sections of a command and of its subcommands. `path` is the command as it is typed.
fn describe(command: &Command, path: &str, blocks: &mut Vec<String>) {
    let depth = path.split(' ').count();
    let subcommands: Vec<_> = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()).collect();
    blocks.push(format!("{} {path}", "#".repeat(depth.max(2))));
    blocks.push(paragraphs(command.get_long_about().or(command.get_about())).join("\n\n"));
    blocks.push(format!("```text\n{}\n```", command.clone().render_usage()));
    let link = |subcommand: &&Command| {
        let name = subcommand.get_name();
        let anchor = format!("{path} {name}").replace(' ', "-");
        format!("[`{name}`](#{anchor})")
    };
    if depth == 1 {
        let row = |subcommand: &&Command| (link(subcommand), paragraphs(subcommand.get_about()).join(" "));
        blocks.extend(table("Command", subcommands.iter().map(row)));
    } else if !subcommands.is_empty() {
        // A table would repeat the first line of each section that follows.
        let links: Vec<_> = subcommands.iter().map(link).collect();
        blocks.push(format!("Commands: {}.", links.join(", ")));
    }
    let is_listed = |arg: &&Arg| !arg.is_hide_set() && (depth == 1 || !(arg.is_global_set() || arg.get_id() == "help"));
    blocks.extend(table("Argument", command.get_arguments().filter(is_listed).map(argument)));
    // Groups of commands only repeat the exit codes.
    let epilogue = command.get_after_long_help().or(command.get_after_help());
    if let Some(epilogue) = epilogue.filter(|_| depth == 1 || subcommands.is_empty()) {
        // Indented lines are laid out by hand; the paragraphs before the first of them are prose.
        let epilogue = epilogue.to_string();
        let parts: Vec<_> = epilogue.split("\n\n").collect();
        let (prose, laid_out) = parts.split_at(parts.iter().take_while(|part| !part.contains('\n')).count());
        blocks.extend(prose.iter().map(|part| escaped(part)));
        blocks.extend((!laid_out.is_empty()).then(|| format!("```text\n{}\n```", laid_out.join("\n\n"))));
    }
    for subcommand in subcommands {
        describe(subcommand, &format!("{path} {}", subcommand.get_name()), blocks);
    }
}

fn argument(arg: &Arg) -> (String, String) {
    let mut sentences = paragraphs(arg.get_long_help().or(arg.get_help()));
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values().into_iter().map(|value| match value.get_help() {
            Some(help) => format!("<br>`{}`: {}", value.get_name(), sentence(&help.to_string())),
            None => format!("<br>`{}`", value.get_name()),
        });
        if let Some(default) = arg.get_default_values().first().filter(|_| !arg.is_hide_default_value_set()) {
            sentences.push(format!("Default: `{}`.", default.to_string_lossy()));
        }
        sentences.extend(values.filter(|_| !arg.is_hide_possible_values_set()));
    }
    sentences.extend(arg.get_env().map(|name| format!("Environment variable: `{}`.", name.to_string_lossy())));
    let short = arg.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    (format!("{short}`{arg}`"), sentences.join(" "))
}

/// A table of names and descriptions; `None` without rows.
fn table(heading: &str, rows: impl Iterator<Item = (String, String)>) -> Option<String> {
    let cell = |text: String| text.replace('|', "\\|");
    let rows: Vec<_> = rows.map(|(name, description)| format!("| {} | {} |", cell(name), cell(description))).collect();
    (!rows.is_empty()).then(|| format!("| {heading} | Description |\n| --- | --- |\n{}", rows.join("\n")))
}

fn paragraphs(help: Option<&StyledStr>) -> Vec<String> {
    help.map(ToString::to_string).unwrap_or_default().split("\n\n").map(sentence).collect()
}

/// A paragraph of help as one line of Markdown that ends with a full stop.
fn sentence(text: &str) -> String {
    format!("{}.", escaped(text.replace('\n', " ").trim_end_matches('.')))
}

/// Escapes what Markdown would interpret outside code spans, and puts flags into code spans, where `--` is not turned
/// into a dash.
fn escaped(text: &str) -> String {
    let word = |word: &str| {
        let flag = word.trim_end_matches([',', '.', ';', ':', ')']);
        match flag.starts_with("--") {
            true => format!("`{flag}`{}", &word[flag.len()..]),
            false => word.replace('\\', "\\\\").replace('*', "\\*").replace('<', "&lt;").replace("__", "\\_\\_"),
        }
    };
    let parts = text.split('`').enumerate().map(|(index, part)| match index % 2 {
        0 => part.split(' ').map(word).collect::<Vec<_>>().join(" "),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`")
}
