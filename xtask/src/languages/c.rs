//! The client for C, whose library the clients for Go, Kotlin and Swift link, too.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::Subcommand;
use xshell::cmd;

use super::{LICENCE_FILES, Language, with_server};
use crate::checkout::{Checkout, same_content};
use crate::package::Release;
use crate::platform;
use crate::process::CmdExt as _;
use crate::setup::c23_compiler;

const HEADER: &str = "bindings/c/include/d_engine.h";
/// What only the Go client calls.
const PRIVATE_HEADER: &str = "bindings/c/include/d_engine_private.h";
const SWIFT_HEADER: &str = "swift/Sources/CDEngine/CDEngine.h";
/// The prefixes of the functions in those headers.
const EXPORTED: [&str; 3] = ["d_engine_", "uniffi_d_engine_", "ffi_d_engine_"];
/// What the static library needs from the system.
pub const SYSTEM_LIBRARIES: [&str; 3] = ["-lpthread", "-ldl", "-lm"];
/// Turns the guide for C, Kotlin, Java or Swift into one program, and checks what its blocks do.
pub const GUIDES: &str = "bindings/c/tests/guides.py";
const WARNINGS: [&str; 3] = ["-Wall", "-Wextra", "-Werror"];
/// How the project's own programs are compiled.
pub const C23: [&str; 4] = ["-std=c23", "-Wall", "-Wextra", "-Werror"];

#[derive(Subcommand)]
pub enum Task {
    /// Builds the libraries for PROFILE and TARGET, and puts them into a directory with the header and the licences
    Build { directory: PathBuf },
    /// Builds the libraries and installs them below DESTDIR and the prefix, with the header and d_engine.pc
    Install { prefix: PathBuf },
}

impl Task {
    pub fn run(self, x: &Checkout) -> Result<()> {
        match self {
            Self::Build { directory } => build(x, &x.caller.join(directory)),
            Self::Install { prefix } => install(x, &prefix),
        }
    }
}

pub fn build(x: &Checkout, to: &Path) -> Result<()> {
    assemble(x, &super::build_library(x, "d-engine-c", &super::profile(x))?, to)
}

/// Puts the libraries that cargo has built into a directory, with the header and the licences.
fn assemble(x: &Checkout, built: &Path, to: &Path) -> Result<()> {
    x.install_into(&[HEADER, PRIVATE_HEADER], to)?;
    x.remove_path(to.join("libd_engine.a"))?;
    if built.join("libd_engine.so").exists() {
        x.install(built.join("libd_engine.so"), to.join("libd_engine.so"), 0o755)?;
        hide_rust_symbols(x, &built.join("libd_engine.a"), &to.join("libd_engine.a"))?;
    } else {
        // For macOS, iOS or Windows.
        let libraries = ["libd_engine.a", "libd_engine.dylib", "libd_engine.dll.a", "d_engine.dll"];
        for library in libraries.into_iter().filter(|library| built.join(library).exists()) {
            x.copy_file(built.join(library), to)?;
        }
    }
    super::write_licences(x, "bindings/c", to)
}

/// Cargo's archive exports all of Rust's standard library, so it would not link beside another library that is written
/// in Rust. Linked into one object, it exports only the functions of the headers.
fn hide_rust_symbols(x: &Checkout, archive: &Path, to: &Path) -> Result<()> {
    let (linker, objcopy) = if x.setting("TARGET").is_some() {
        // Those of Rust know every processor.
        let rust = PathBuf::from(cmd!(x, "rustc --print sysroot").read()?);
        let linker = x.cmd(x.find(&rust, "lib/rustlib/*/bin/rust-lld")?).args(["-flavor", "gnu"]);
        (linker, x.cmd(x.find(&rust, "lib/rustlib/*/bin/rust-objcopy")?).env("LD_LIBRARY_PATH", rust.join("lib")))
    } else {
        (cmd!(x, "ld"), cmd!(x, "objcopy"))
    };
    let work = tempfile::tempdir()?;
    let object = work.path().join("d_engine.o");
    let headers = x.read_file(HEADER)? + &x.read_file(PRIVATE_HEADER)? + &x.read_file(SWIFT_HEADER)?;
    // Without groups: of those that two objects have, a linker keeps one, and the other object would miss its own.
    // `--gc-sections` is left to the application's link. Here, GNU ld would make weak references strong, and LLD would
    // drop the unwind tables.
    linker
        .args(["--relocatable", "--strip-debug", "--force-group-allocation"])
        .args(functions(&headers).iter().map(|function| format!("--undefined={function}")))
        .arg(archive)
        .arg("-o")
        .arg(&object)
        .run()?;
    // The bitcode in the standard library makes `ar` fail if the system has an older LLVM.
    objcopy
        .args(["--wildcard", "--remove-section=.llvmbc", "--remove-section=.llvmcmd"])
        .args(EXPORTED.map(|prefix| format!("--keep-global-symbol={prefix}*")))
        .arg(&object)
        .run()?;
    Ok(cmd!(x, "ar rcs {to} {object}").run()?)
}

/// The names of the functions in the header.
fn functions(header: &str) -> BTreeSet<&str> {
    let before_parentheses = header.match_indices('(').map(|(at, _)| &header[..at]);
    let words = before_parentheses.filter_map(|text| text.rsplit(|c: char| !c.is_alphanumeric() && c != '_').next());
    words.filter(|word| EXPORTED.iter().any(|prefix| word.starts_with(prefix))).collect()
}

pub fn install(x: &Checkout, prefix: &Path) -> Result<()> {
    ensure!(prefix.is_absolute(), "PREFIX must be an absolute path, not {}", prefix.display());
    install_built(x, &super::build_library(x, "d-engine-c", &super::profile(x))?, prefix)
}

/// Installs the library that cargo has built into the directory `built`.
pub fn install_built(x: &Checkout, built: &Path, prefix: &Path) -> Result<()> {
    let work = tempfile::tempdir()?;
    assemble(x, built, work.path())?;
    install_from(x, work.path(), prefix)
}

/// Installs the directory of `build` or `test_library`.
pub fn install_from(x: &Checkout, library: &Path, prefix: &Path) -> Result<()> {
    let (version, to, built) = (x.version()?, x.destination(prefix), x.at(library));
    // An unchanged header keeps its modification time, so that its users are not compiled again.
    for header in ["d_engine.h", "d_engine_private.h"] {
        if !same_content(&built.path(header), &to.join("include").join(header)) {
            built.install_into(&[header], to.join("include"))?;
        }
    }
    built.install_into(&["libd_engine.a"], to.join("lib"))?;
    let mut private = SYSTEM_LIBRARIES.join(" ");
    if built.path_exists("libd_engine.dylib") {
        built.install("libd_engine.dylib", to.join("lib/libd_engine.dylib"), 0o755)?;
    } else if built.path_exists("d_engine.dll") {
        private = "-lbcrypt -lntdll -luserenv -lws2_32".to_owned();
        // Windows looks for it where the binaries are.
        built.install("d_engine.dll", to.join("bin/d_engine.dll"), 0o755)?;
        built.install_into(&["libd_engine.dll.a"], to.join("lib"))?;
    } else if built.path_exists("libd_engine.so") {
        private += " -Wl,--gc-sections";
        let file = format!("libd_engine.so.{version}");
        let soname = format!("libd_engine.so.{}", version.split('.').next().unwrap_or_default());
        built.install("libd_engine.so", to.join("lib").join(&file), 0o755)?;
        x.link(&file, to.join("lib").join(&soname))?;
        x.link(&soname, to.join("lib/libd_engine.so"))?;
    }
    let escaped_prefix = prefix.to_string_lossy().replace(' ', r"\ ");
    let template = x.read_file("bindings/c/d_engine.pc.in")?.replace("@PREFIX@", &escaped_prefix);
    let description = template.replace("@VERSION@", &version).replace("@PRIVATE@", &private);
    x.write_file(to.join("lib/pkgconfig/d_engine.pc"), description)?;
    x.install_into(&["LICENSE"], to.join("share/doc/d_engine"))?;
    built.install_into(&LICENCE_FILES, to.join("share/doc/d_engine"))?;
    eprintln!("installed the C library {version} in {}", to.display());
    Ok(())
}

/// The stage `c_client`.
pub fn test(x: &Checkout) -> Result<()> {
    let x = &super::for_tests(x);
    check_header(x)?;
    check(x, &test_library(x)?)?;
    check_guide(x)?;
    Language::C.check_program(x)
}

/// The tests are in C23, but applications include the header from older C and from C++.
fn check_header(x: &Checkout) -> Result<()> {
    for (compiler, language, standards) in
        [("cc", "c", ["c99", "c11", "c17"]), ("c++", "c++", ["c++11", "c++17", "c++23"])]
    {
        for standard in standards {
            cmd!(x, "{compiler} -x {language} -std={standard} -pedantic {WARNINGS...} -fsyntax-only {HEADER}").run()?;
        }
    }
    println!("the header compiles from C99 and C++11 on");
    Ok(())
}

/// Runs every block of docs/guides/c.md under AddressSanitizer.
fn check_guide(x: &Checkout) -> Result<()> {
    let (cc, library, directory) = (c23_compiler(x)?, test_library(x)?, tempfile::tempdir()?);
    let work = directory.path();
    cmd!(x, "python3 {GUIDES} write c {work}/guide.c").run()?;
    cmd!(
        x,
        "{cc} {C23...} -g -fsanitize=address -I{library} {work}/guide.c {library}/libd_engine.a
            {SYSTEM_LIBRARIES...} -o {work}/guide"
    )
    .run()?;
    let x = &x.with("ASAN_OPTIONS", "detect_leaks=0");
    with_server(x, |x| Ok(cmd!(x, "python3 {GUIDES} run c {work}/guide").run()?))
}

/// A directory like that of `build`, with the libraries of the stage `build`.
pub fn test_library(x: &Checkout) -> Result<PathBuf> {
    let archive = x.debug().join("libd_engine.a");
    let [header, private, swift, licences] = [HEADER, PRIVATE_HEADER, SWIFT_HEADER, "bindings/licences"].map(Path::new);
    let inputs = [archive.as_path(), header, private, swift, licences];
    super::cached(x, "c-library", &inputs, |to| assemble(x, &x.debug(), to))
}

/// Compiles the programs of `check` into `work`, in `bindings/c`.
fn compile_tests(x: &Checkout, library: &Path, work: &Path) -> Result<()> {
    let (cc, here) = (c23_compiler(x)?, x.current_dir());
    let compile = |name: &str, source: &str, flags: &[&str]| {
        cmd!(
            x,
            "{cc} {C23...} -D_GNU_SOURCE -g {flags...} -I{library} {here}/{source} {library}/libd_engine.a
                {SYSTEM_LIBRARIES...} -o {work}/{name}"
        )
        .run()
    };
    let sanitized = &["-fsanitize=address"];
    compile("lifecycle", "tests/lifecycle.c", sanitized)?;
    compile("closing", "tests/closing.c", sanitized)?;
    compile("codes", "tests/codes.c", sanitized)?;
    compile("transactions", "tests/transactions.c", sanitized)?;
    compile("resources", "tests/resources.c", sanitized)?;
    compile("checked", "examples/coordination.c", sanitized)?;
    compile("coordination", "examples/coordination.c", &[])?;

    // All of both libraries is linked, so that each symbol that both export is an error.
    cmd!(x, "rustc --crate-type staticlib --edition 2024 -o {work}/libsecond.a tests/second_library/lib.rs").run()?;
    let [second, ours] = [work.join("libsecond.a"), library.join("libd_engine.a")].map(|it| it.display().to_string());
    let both = ["-Wl,--whole-archive", &second, &ours, "-Wl,--no-whole-archive"];
    Ok(compile("second_library", "tests/second_library/main.c", &both)?)
}

fn check(x: &Checkout, library: &Path) -> Result<()> {
    // The client's runtime is never freed, which is no leak. Valgrind reports memory that nothing points to any more.
    let x = &x.at("bindings/c").with("ASAN_OPTIONS", "detect_leaks=0");
    let here = x.current_dir();
    let programs = super::cached(x, "c-tests", &[library, &here], |to| compile_tests(x, library, to))?;
    let run = |name: &str| with_server(x, |x| Ok(x.cmd(programs.join(name)).run()?));

    super::check_released_api(x, "c.txt", &cmd!(x, "{here}/declarations {library}/d_engine.h").read()?)?;
    println!("applications compiled with a released header run with this library");
    run("lifecycle")?;
    println!("forks, and use at the wrong time: AddressSanitizer: no errors");
    run("closing")?;
    println!("freeing all handles releases them, also while the process exits");
    run("codes")?;
    println!("the error code alone says whether a request was applied");
    run("transactions")?;
    println!("a transaction writes only under its conditions, and never after an invalid argument");
    run("resources")?;
    println!("observers, kept leases, snapshots, pages and the options of jobs work");
    run("second_library")?;
    println!("an application can use a second library that is written in Rust");

    let expected = x.read_file("examples/coordination.txt")?;
    with_server(x, |x| cmd!(x, "{programs}/checked").prints(&expected))?;
    with_server(x, |x| {
        cmd!(
            x,
            "valgrind --quiet --error-exitcode=9 --suppressions={here}/tests/valgrind.supp --leak-check=full
                --show-leak-kinds=definite --errors-for-leak-kinds=definite {programs}/coordination"
        )
        .prints(&expected)
    })?;
    println!("every function: AddressSanitizer and valgrind: no errors");
    Ok(())
}

pub fn run_program(x: &Checkout, work: &Path) -> Result<()> {
    let (cc, library) = (c23_compiler(x)?, test_library(x)?);
    super::write_program(x, "c", work.join("greeting.c"))?;
    cmd!(x, "{cc} {C23...} -I{library} {work}/greeting.c {library}/libd_engine.a {SYSTEM_LIBRARIES...}")
        .arg("-o")
        .arg(work.join("greeting"))
        .run()?;
    with_server(x, |x| cmd!(x, "{work}/greeting").prints("hello"))
}

/// Writes the conformance drivers.
pub fn write_drivers(x: &Checkout) -> Result<()> {
    let (library, sources) = (test_library(x)?, x.path("bindings/c/tests"));
    let built = super::cached(x, "c-driver", &[&library, &sources], |to| {
        let json = cmd!(x, "pkg-config --cflags --libs jansson").read()?;
        let (cc, json) = (c23_compiler(x)?, json.split_whitespace());
        let compile = cmd!(
            x,
            "{cc} {C23...} -D_GNU_SOURCE -O1 -I{library} {sources}/conformance.c
                {sources}/conformance_blocking.c {library}/libd_engine.a {json...} {SYSTEM_LIBRARIES...} -o {to}/driver"
        );
        Ok(compile.run()?)
    })?;
    let driver = built.join("driver");
    x.write_launcher(&x.debug().join("d-engine-driver-c"), &[], &[&driver])?;
    x.write_launcher(&x.debug().join("d-engine-driver-c_blocking"), &[], &[&driver, &"blocking"])
}

/// Installs the library into `release.prefix()` and links programs with it, then builds an archive for each platform.
pub fn release(x: &Checkout, release: &Release) -> Result<()> {
    let Release { work, packages, version, .. } = release;
    let (prefix, source, expected) = (release.prefix(), "bindings/c/examples/version.c", format!("d-engine {version}"));
    install(x, &prefix)?;
    cmd!(x, "pkg-config --modversion d_engine").prints(version)?;
    let flags = cmd!(x, "pkg-config --cflags --libs d_engine").read()?;
    cmd!(x, "cc {WARNINGS...} {source} -o {work}/shared").args(flags.split_whitespace()).run()?;
    cmd!(x, "{work}/shared").env("LD_LIBRARY_PATH", prefix.join("lib")).prints(&expected)?;
    let flags =
        cmd!(x, "pkg-config --static --cflags --libs d_engine").read()?.replace("-ld_engine", "-l:libd_engine.a");
    cmd!(x, "cc {source} -o {work}/static").args(flags.split_whitespace()).run()?;
    cmd!(x, "{work}/static").prints(&expected)?;
    super::check_licences(x, &prefix.join("share/doc/d_engine/LICENSES-linked"))?;
    println!("C: the shared and the static library, by pkg-config");

    for target in release.platforms.iter().chain(&release.windows) {
        let root = work.join(target);
        install(&x.with("TARGET", target).with("DESTDIR", &root), Path::new("/usr/local"))?;
        cmd!(x, "tar --create --gzip --owner=0 --group=0 --directory {root} --file")
            .arg(packages.join(format!("d_engine-{version}-{target}.tar.gz")))
            .arg("usr")
            .run()?;
        // Where it cannot run here, it links at least.
        let system = if target.contains("-apple-") {
            format!("{}-macos", platform::processor(target))
        } else {
            target.replace("-unknown", "").replace("-pc", "")
        };
        let description = x.read_file(root.join("usr/local/lib/pkgconfig/d_engine.pc"))?;
        let private = description.lines().filter_map(|line| line.strip_prefix("Libs.private: "));
        let private = private.flat_map(str::split_whitespace);
        cmd!(
            x,
            "zig cc -target {system} -I{root}/usr/local/include {source} {root}/usr/local/lib/libd_engine.a {private...}
                -lunwind -o {work}/version-{target}"
        )
        .run()?;
        println!("C: an application for {target}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn functions_are_found_in_the_header() {
        let header =
            "d_engine_code d_engine_put(d_engine_client *c);\nchar *d_engine_version(void);\nint my_d_engine_x();";
        assert_eq!(Vec::from_iter(super::functions(header)), ["d_engine_put", "d_engine_version"]);
    }
}
