//! Runs the client of every language through one suite: see tests/conformance/README.md.

use anyhow::Result;
use xshell::Cmd;

use crate::checkout::Checkout;
use crate::languages::{self, c, go, kotlin, node, python, rust, swift};

/// The stage `conformance`, which uses what earlier stages have built.
pub fn test(x: &Checkout) -> Result<()> {
    Ok(command(x, &["--built".to_owned()])?.run()?)
}

/// Builds the suite and its drivers, and returns the command that runs it with these arguments.
pub fn command<'a>(x: &'a Checkout, args: &[String]) -> Result<Cmd<'a>> {
    let is_built = args.first().is_some_and(|first| first == "--built");
    let args = &args[usize::from(is_built)..];
    let named = named_languages(args);
    // `setup` does not install the compiler for Swift.
    let with_swift = named.contains(&"swift") || (named.is_empty() && !is_built && swift::is_installed(x));
    if !is_built {
        rust::build_binaries(x, &["d-engine-faulty", "d-engine-conformance", "d-engine-driver-rust"])?;
        languages::build_test_libraries(x)?;
        go::prepare_tests(x)?;
        python::prepare_tests(x)?;
        node::prepare_tests(x)?;
        kotlin::prepare_tests(x)?;
        if with_swift {
            swift::build(x, &[])?;
        }
    }
    c::write_drivers(x)?;
    go::write_driver(x)?;
    python::write_drivers(x)?;
    node::write_driver(x)?;
    kotlin::write_driver(x)?;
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
