//! Prepares `compare languages`, which measures every feature through every interface.

mod libraries;

use anyhow::{Result, anyhow};
use clap::ValueEnum;
use serde_json::{Value, json};
use xshell::Cmd;

use super::Compare;
use crate::checkout::Checkout;
use crate::languages::swift;

/// A value in LANGUAGES.
#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Selection {
    Cli,
    Rust,
    Go,
    C,
    Python,
    Node,
    Java,
    Kotlin,
    Swift,
}

/// Builds the programs of the languages in LANGUAGES, and returns the command that measures them.
pub fn command<'a>(x: &Checkout, compare: &Compare<'a>) -> Result<Cmd<'a>> {
    let selected = selected(x)?;
    // A profile-guided library is trained against the server.
    let x = &x.with("D_ENGINE_PROGRAM", &compare.server);
    let builder = libraries::Builder::new(x, compare)?;
    let mut interfaces = Vec::new();
    for selection in selected {
        let built = match selection {
            Selection::Cli => builder.cli(),
            Selection::Rust => builder.rust(),
            Selection::Go => builder.go(),
            Selection::C => builder.c(),
            Selection::Python => builder.python(),
            Selection::Node => builder.node(),
            Selection::Java => builder.java(),
            Selection::Kotlin => builder.kotlin(),
            Selection::Swift => builder.swift(),
        }?;
        interfaces.extend(built.into_iter().map(|(name, libraries)| json!({ "name": name, "libraries": libraries })));
    }
    let file = builder.directory.join("interfaces.json");
    x.write_file(&file, format!("{:#}\n", Value::from(interfaces)))?;
    let command = compare.run("languages").arg("-zookeeper").arg(super::zookeeper(x)?).arg("-interfaces").arg(file);
    Ok(command.env("PYTHONPATH", x.path("python")))
}

fn selected(x: &Checkout) -> Result<Vec<Selection>> {
    let mut all = Selection::value_variants().to_vec();
    let Some(names) = x.setting("LANGUAGES").filter(|names| !names.trim().is_empty()) else {
        if !swift::is_installed(x) {
            eprintln!("Swift is left out: there is no compiler; `scripts/xtask setup swift` installs one");
            all.retain(|selection| *selection != Selection::Swift);
        }
        return Ok(all);
    };
    let parse = |name| {
        Selection::from_str(name, true).map_err(|_| {
            let known = all.iter().filter_map(|it| Some(it.to_possible_value()?.get_name().to_owned()));
            anyhow!("LANGUAGES has {name:?}: choose from {}", Vec::from_iter(known).join(" "))
        })
    };
    names.split_whitespace().map(parse).collect()
}
