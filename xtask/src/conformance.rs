//! Runs the client of every language through one suite: see tests/conformance/README.md.

use anyhow::Result;
use xshell::Cmd;

use crate::checkout::Checkout;
use crate::languages::{self, c, go, kotlin, node, python, swift};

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
    Ok(command(x, &["--built".to_owned()])?.run()?)
}

/// Builds the suite and its drivers, and returns the command that runs it with these arguments.
pub fn command<'a>(x: &'a Checkout, args: &[String]) -> Result<Cmd<'a>> {
    let is_built = args.first().is_some_and(|first| first == "--built");
    let args = &args[usize::from(is_built)..];
    let named = named_languages(args);
    // `setup` does not install the compiler for Swift.
    let with_swift = named.contains(&"swift") || (named.is_empty() && !is_built && swift::is_installed(x));
    // A language has drivers such as `python` and `python_aio`.
    let is_wanted =
        |language: &str| named.is_empty() || named.iter().any(|name| name.split('_').next() == Some(language));
    let clients = || CLIENTS.iter().filter(|(languages, ..)| languages.iter().any(|language| is_wanted(language)));
    if !is_built {
        languages::build_for_clients(x)?;
        clients().try_for_each(|(_, prepare, _)| prepare(x))?;
        if with_swift {
            swift::build(x, &[])?;
        }
    }
    clients().try_for_each(|(.., write_drivers)| write_drivers(x))?;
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
