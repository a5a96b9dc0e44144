//! Runs the client of every language through one suite: see tests/conformance/README.md.

use anyhow::Result;
use xshell::Cmd;

use crate::checkout::Checkout;
use crate::languages::{self, c, go, kotlin, node, python, swift};
use crate::process::CmdExt as _;

type Step = fn(&Checkout) -> Result<()>;

/// The languages of a client, how it is built, and how its drivers are written.
const CLIENTS: [(&[&str], Step, Step); 5] = [
    (&["c"], |_| Ok(()), c::write_drivers),
    (&["go"], go::prepare_tests, go::write_driver),
    (&["python"], python::prepare_tests, python::write_drivers),
    (&["node"], node::prepare_tests, node::write_driver),
    (&["kotlin", "java"], kotlin::prepare_tests, kotlin::write_driver),
];

/// The stage `conformance`, which uses what the stage `build` has built.
pub fn test(x: &Checkout) -> Result<()> {
    CLIENTS.iter().try_for_each(|(_, prepare, _)| prepare(x))?;
    Ok(command(x, &[], false)?.run()?)
}

/// Runs the suite on these drivers, whose client its stage has built.
pub fn test_drivers(x: &Checkout, drivers: &[&str]) -> Result<()> {
    let args: Vec<String> = drivers.iter().map(|name| format!("--language={name}")).collect();
    Ok(command(x, &args, drivers.contains(&"swift"))?.run()?)
}

/// Builds the suite and the clients, and runs it with these arguments.
pub fn run(x: &Checkout, args: &[String]) -> Result<()> {
    let named = named_languages(args);
    // `setup` does not install the compiler for Swift.
    let with_swift = named.contains(&"swift") || (named.is_empty() && swift::is_installed(x));
    languages::build_for_clients(x)?;
    clients(&named).try_for_each(|(_, prepare, _)| prepare(x))?;
    if with_swift {
        swift::build(x, &[])?;
    }
    command(x, args, with_swift)?.exec()
}

/// The clients of these drivers, such as `python_aio`. If none is named, all clients.
fn clients(drivers: &[&str]) -> impl Iterator<Item = (&'static [&'static str], Step, Step)> {
    let is_wanted = |language: &&str| drivers.iter().any(|name| name.split('_').next() == Some(*language));
    CLIENTS.into_iter().filter(move |(languages, ..)| drivers.is_empty() || languages.iter().any(is_wanted))
}

/// Writes the drivers, and returns the command that runs the suite with these arguments.
fn command<'a>(x: &'a Checkout, args: &[String], with_swift: bool) -> Result<Cmd<'a>> {
    let named = named_languages(args);
    clients(&named).try_for_each(|(.., write_drivers)| write_drivers(x))?;
    let mut suite = x.cmd(x.debug().join("d-engine-conformance"));
    if with_swift {
        swift::write_driver(x)?;
    } else if named.is_empty() {
        eprintln!("Swift is left out: `make test-all` tests it, and so does `--language swift`");
        let list = x.read_file("tests/conformance/languages.yaml")?;
        let names = list.lines().filter_map(|line| line.strip_suffix(':')).filter(|name| !name.starts_with([' ', '#']));
        suite = suite.args(names.filter(|name| *name != "swift").map(|name| format!("--language={name}")));
    }
    Ok(suite.args(args))
}

/// The values of `--language`.
fn named_languages(args: &[String]) -> Vec<&str> {
    let separate = args.windows(2).filter(|pair| pair[0] == "--language").map(|pair| pair[1].as_str());
    separate.chain(args.iter().filter_map(|arg| arg.strip_prefix("--language="))).collect()
}
