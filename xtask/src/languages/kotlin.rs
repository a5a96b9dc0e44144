//! The client for Kotlin and Java.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use clap::Subcommand;
use xshell::cmd;

use super::c::GUIDES;
use super::{Language, with_server};
use crate::checkout::Checkout;
use crate::package::{Release, central};
use crate::process::{self, CmdExt as _};
use crate::{lint, platform};

/// A JVM that does little work starts faster with only the first compiler and one thread for garbage collection.
const QUICK_JVM: [&str; 2] = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"];

/// The build directory of the profile `stage` in kotlin/pom.xml.
const TESTED: &str = "kotlin/target/stage";

/// The oldest supported line of Spring Boot, which replaces the versions of Kotlin's libraries with its own.
const SPRING_BOOT: &str = "<parent><groupId>org.springframework.boot</groupId>\
    <artifactId>spring-boot-starter-parent</artifactId><version>4.0.11</version></parent>";

/// Puts and gets work with any coroutines. Watches and leader work fail with older ones than the client was built with.
const WATCH_AND_LEAD: &str = r#"
import module java.base;

public class WatchAndLead {
    public static void main(String[] none) throws InterruptedException {
        var seen = new CompletableFuture<Object>().orTimeout(60, TimeUnit.SECONDS);
        try (var client = dengine.javaapi.DEngineClient.create();
                var _ = client.watch(dengine.Keys.prefix("led"), it -> seen.complete(it.getEvents().get(0).getKey()))) {
            client.lead("election", "candidate", _ -> client.put("led", "yes"));
            seen.join();
        }
        IO.println(seen.join());
    }
}"#;

const START_CLUSTER: &str =
    "class Packaged { public static void main(String[] none) { new dengine.testing.DEngineCluster().close(); } }";

#[derive(Subcommand)]
pub enum Task {
    /// Builds the native library for PROFILE and TARGET into kotlin/lib, which becomes part of the jar. Maven runs this
    Build,
    /// Signs the client's jar with your default GPG key, and bundles it for Maven Central. Uploads nothing
    Bundle {
        /// The directory that `make packages` has filled
        packages: PathBuf,
        /// The ZIP file to write
        to: PathBuf,
    },
}

impl Task {
    pub fn run(self, x: &Checkout) -> Result<()> {
        match self {
            Self::Build => build(x),
            Self::Bundle { packages, to } => central::bundle(x, &x.caller.join(packages), &x.caller.join(to)),
        }
    }
}

fn build(x: &Checkout) -> Result<()> {
    let built = super::build_library(x, "d-engine-c", &super::profile(x))?;
    write_resources(x, &built, &x.path("kotlin/lib"))
}

/// Puts the library that cargo has built, and its licences, among the resources of the jar.
fn write_resources(x: &Checkout, built: &Path, resources: &Path) -> Result<()> {
    // JNA's names of the platforms; it has none for musl.
    let target = platform::selected(x)?;
    let (system, library) = match &target {
        target if target.contains("-apple-") => ("darwin", "libd_engine.dylib"),
        target if target.contains("-windows-") => ("win32", "d_engine.dll"),
        target if target.ends_with("-musl") => ("linux-musl", "libd_engine.so"),
        _ => ("linux", "libd_engine.so"),
    };
    let processor = platform::processor(&target).replace("x86_64", "x86-64");
    let to = x.create_dir(resources.join(format!("{system}-{processor}")))?;
    if x.setting("TARGET").is_some() {
        x.install(built.join(library), to.join(library), 0o755)?;
    } else {
        // Replaced in one step, because a process may have the old one loaded.
        cmd!(x, "strip -S -o {to}/{library}.new {built}/{library}").run()?;
        fs::rename(to.join(format!("{library}.new")), to.join(library))?;
    }
    let licences = resources.join("META-INF");
    x.remove_path(&licences)?;
    x.install_into(&["LICENSE"], &licences)?;
    super::write_licences(x, "bindings/c", &licences)
}

/// Runs Maven in `kotlin/`, which prints only problems. Only one runs at a time, because it builds in place.
pub fn maven(x: &Checkout, args: &[&str]) -> Result<()> {
    let x = x.at("kotlin");
    let _lock = x.lock("target/maven.lock")?;
    Ok(cmd!(x, "mvn --batch-mode --quiet -Dstyle.color=never {args...}").run()?)
}

/// Runs Maven with the library of the stage `build`.
pub fn maven_for_tests(x: &Checkout, args: &[&str]) -> Result<()> {
    // Incremental compilation records absolute paths. In a copy of a checkout, it would compile the sources of both.
    let (marker, root) = (x.path(TESTED).join("checkout"), x.root.display().to_string());
    if !x.read_file(&marker).is_ok_and(|built_in| built_in == root) {
        x.remove_path(TESTED)?;
        x.write_file(marker, root)?;
    }
    // Cargo writes the archive together with the shared library, and it has the same name on every system.
    let inputs = [&x.debug().join("libd_engine.a"), Path::new("bindings/licences")];
    let resources = super::cached(x, "kotlin-library", &inputs, |to| write_resources(x, &x.debug(), to))?;
    let library = format!("-Dnative.directory={}", resources.display());
    maven(x, &[&["--activate-profiles=stage", library.as_str()][..], args].concat())
}

/// Compiles the client, its tests and the conformance driver.
pub fn prepare_tests(x: &Checkout) -> Result<()> {
    maven_for_tests(x, &["process-test-classes"])
}

/// The stage `uniffi`: fails if the generated code through which Kotlin and Swift call the library is stale.
pub fn check_generated(x: &Checkout) -> Result<()> {
    Ok(cmd!(x, "cargo test --quiet --manifest-path bindings/uniffi/generate/Cargo.toml").run()?)
}

/// The stage `kotlin`.
pub fn test(x: &Checkout) -> Result<()> {
    let x = &super::for_tests(x);
    maven_for_tests(x, &["package"])?;
    process::run_all(&[
        ("javac's warnings", &|| lint::java(x, &test_class_path(x)?)),
        ("the first program", &|| Language::Kotlin.check_program(x)),
        ("the guides", &|| check_guides(x)),
        ("the module", &|| check_module(x)),
    ])
}

/// Runs every block of docs/guides/kotlin.md and java.md.
fn check_guides(x: &Checkout) -> Result<()> {
    let libraries = libraries(x)?;
    let inputs = ["docs/guides/java.md", GUIDES, "kotlin/pom.xml", "kotlin/src/main"].map(Path::new);
    let java = super::cached(x, "java-guide", &inputs, |to| {
        cmd!(x, "python3 {GUIDES} write java {to}/Guide.java").run()?;
        Ok(cmd!(x, "javac -proc:none -Xlint:all -Werror -cp {libraries} -d {to} {to}/Guide.java").run()?)
    })?;
    for (language, classes, main) in [("kotlin", programs(x)?, "GuideKt"), ("java", java, "guide.Guide")] {
        with_server(x, |x| {
            Ok(cmd!(x, "python3 {GUIDES} run {language} java {QUICK_JVM...} -cp {classes}:{libraries} {main}").run()?)
        })?;
    }
    Ok(())
}

/// Runs the Java program with the jar on the module path, and the modules that the guide says to require.
fn check_module(x: &Checkout) -> Result<()> {
    let mut modules = vec![x.path(TESTED).join("d-engine.jar")];
    for library in ["jna", "kotlin-stdlib", "kotlinx-coroutines"] {
        modules.extend(x.glob(TESTED, &format!("dependency/{library}-*.jar"))?);
    }
    let (modules, program) = (env::join_paths(modules)?, x.path(TESTED).join("Greeting.java"));
    super::write_program(x, "java", &program)?;
    let roots = "d.engine,kotlinx.coroutines.core,com.sun.jna";
    with_server(x, |x| cmd!(x, "java {QUICK_JVM...} -p {modules} --add-modules {roots} {program}").prints("hello"))
}

pub fn run_program(x: &Checkout) -> Result<()> {
    let (classes, libraries) = (programs(x)?, libraries(x)?);
    with_server(x, |x| cmd!(x, "java {QUICK_JVM...} -cp {classes}:{libraries} GreetingKt").prints("hello"))
}

/// The class path of the client and the dependencies of its tests.
fn libraries(x: &Checkout) -> Result<OsString> {
    Ok(env::join_paths([vec![x.path(TESTED).join("classes")], x.glob(TESTED, "dependency/*.jar")?].concat())?)
}

/// The same class path, with the classes of the tests.
fn test_class_path(x: &Checkout) -> Result<OsString> {
    Ok(env::join_paths(["test-classes", "classes", "dependency/*"].map(|it| x.path(TESTED).join(it)))?)
}

/// The classes of the first program and of the Kotlin guide, which share one start of the compiler.
fn programs(x: &Checkout) -> Result<PathBuf> {
    let inputs = ["docs/guides/kotlin.md", GUIDES, "kotlin/pom.xml", "kotlin/src/main"];
    super::cached(x, "kotlin-program", &inputs.map(Path::new), |to| compile_programs(x, &libraries(x)?, to))
}

/// Calls the compiler that Maven has downloaded, without a project.
fn compile_programs(x: &Checkout, libraries: &OsStr, work: &Path) -> Result<()> {
    super::write_program(x, "kotlin", work.join("Greeting.kt"))?;
    cmd!(x, "python3 {GUIDES} write kotlin {work}/Guide.kt").run()?;
    let project = x.read_file("kotlin/pom.xml")?;
    let project = roxmltree::Document::parse(&project)?;
    let version = project.descendants().find(|node| node.has_tag_name("kotlin.version")).and_then(|node| node.text());
    let version = version.context("kotlin/pom.xml has no kotlin.version")?;
    let downloaded = PathBuf::from(x.var("HOME")?).join(".m2/repository/org/jetbrains/kotlin");
    let compiler =
        [x.glob(&downloaded, &format!("*/{version}/*.jar"))?, x.glob(&downloaded, "kotlin-reflect/*/*.jar")?];
    // Other projects share the repository, and the unshaded compiler conflicts with the embeddable one that Maven uses.
    let unshaded = downloaded.join("kotlin-compiler");
    let compiler = env::join_paths(compiler.concat().into_iter().filter(|jar| !jar.starts_with(&unshaded)))?;
    cmd!(
        x,
        "java {QUICK_JVM...} -cp {compiler}:{libraries} org.jetbrains.kotlin.cli.jvm.K2JVMCompiler
            -no-stdlib -no-reflect -Werror -jvm-target 25 -cp {libraries} -d {work} {work}/Greeting.kt {work}/Guide.kt"
    )
    .run()?;
    Ok(())
}

pub fn write_driver(x: &Checkout) -> Result<()> {
    let classes = test_class_path(x)?;
    let [compiler, collector] = QUICK_JVM;
    for language in ["kotlin", "java"] {
        let (driver, main) = (x.debug().join(format!("d-engine-driver-{language}")), "dengine.conformance.DriverKt");
        x.write_launcher(&driver, &[], &[&"java", &compiler, &collector, &"-cp", &classes, &main, &language])?;
    }
    Ok(())
}

/// Builds the jar and installs it into an empty Maven repository. With that, builds and runs examples outside the
/// checkout: one in Kotlin, and one in Java, also as a Spring Boot project.
pub fn release(x: &Checkout, release: &Release) -> Result<()> {
    let Release { work, packages, version, .. } = release;
    for target in release.platforms.iter().chain(&release.windows) {
        build(&x.with("TARGET", target))?;
    }
    let repository = format!("-Dmaven.repo.local={}/maven", work.display());
    maven(x, &["install", "dokka:javadocJar", "-DskipTests", &repository])?;
    cmd!(x, "cp -r examples/worker-kotlin examples/settings-java {work}").run()?;
    let run = |example: &str, option: &str, begin: &str, end: &str| {
        with_server(&x.at(work.join(example)), |x| {
            let output =
                cmd!(x, "mvn --batch-mode --quiet {repository} compile exec:java {option}").ignore_status().output()?;
            // Maven writes an escape sequence that resets colours even without a terminal.
            let printed = String::from_utf8_lossy(&output.stdout).replace("\x1b[0m", "");
            let is_expected = printed.starts_with(begin) && printed.trim_end().ends_with(end);
            let errors = String::from_utf8_lossy(&output.stderr);
            ensure!(output.status.success() && is_expected, "{example} did not print \"{end}\":\n{printed}{errors}");
            Ok(())
        })
    };
    run("worker-kotlin", "-Dexec.args=nightly 1", "worker ", " did step 1")?;
    println!("Kotlin: an application with the jar from a repository");
    super::write_program(x, "java", work.join("settings-java/src/main/java/Greeting.java"))?;
    run("settings-java", "-Dexec.mainClass=Greeting", "hello", "hello")?;
    println!("Java: the same");
    let project = work.join("settings-java/pom.xml");
    x.write_file(
        &project,
        x.read_file(&project)?.replace("</modelVersion>", &format!("</modelVersion>{SPRING_BOOT}")),
    )?;
    x.write_file(work.join("settings-java/src/main/java/WatchAndLead.java"), WATCH_AND_LEAD)?;
    run("settings-java", "-Dexec.mainClass=WatchAndLead", "led", "led")?;
    println!("Java: a watch and leader work with Spring Boot");

    let (jar, x) = (x.path(format!("kotlin/target/d-engine-{version}.jar")), x.at(work));
    cmd!(x, "jar --extract --file {jar} META-INF/LICENSES-linked").run()?;
    super::check_licences(&x, &work.join("META-INF/LICENSES-linked"))?;
    let [sources, javadoc] = ["sources", "javadoc"].map(|it| format!("d-engine-{version}-{it}.jar"));
    x.install_into(&[&jar, &jar.with_file_name(sources), &jar.with_file_name(javadoc)], packages)?;

    let server = package_server(&x, release)?;
    x.write_file("Packaged.java", START_CLUSTER)?;
    let classes = env::join_paths([jar, server, x.root.join("kotlin/target/dependency/*")])?;
    cmd!(x, "java -cp {classes} Packaged.java").env_remove("D_ENGINE_PROGRAM").run()?;
    println!("Java: a test cluster with the server from its jar");
    Ok(())
}

/// Builds the jar `d-engine-server`, in which `dengine.testing` finds the binary, from the server's archives.
fn package_server(x: &Checkout, Release { work, packages, version, .. }: &Release) -> Result<PathBuf> {
    let contents = work.join("server-jar");
    // The platforms as the archives and as JNA name them.
    for (archived, platform) in [
        ("linux-amd64", "linux-x86-64"),
        ("linux-arm64", "linux-aarch64"),
        ("macos-amd64", "darwin-x86-64"),
        ("macos-arm64", "darwin-aarch64"),
    ] {
        let archive = packages.join(format!("d-engine-{version}-{archived}.tar.gz"));
        // A dry run has only the archive for this machine.
        if archive.exists() {
            let (prefix, to) = (tempfile::tempdir()?, contents.join("dengine/server").join(platform));
            let x = x.at(prefix.path());
            cmd!(x, "tar --extract --strip-components=2 --file {archive}").run()?;
            x.install_into(&["bin/d-engine", "share/doc/d-engine/LICENSE"], &to)?;
            x.at("share/doc/d-engine").install_into(&super::LICENCE_FILES, &to)?;
        }
    }
    // `mvn install-file` reads the coordinates from here.
    let (group, pom) = central::server_pom(&x.read_file(x.root.join("kotlin/pom.xml"))?)?;
    x.write_file(contents.join(format!("META-INF/maven/{group}/d-engine-server/pom.xml")), pom)?;
    let jar = packages.join(format!("d-engine-server-{version}.jar"));
    cmd!(x, "jar --create --file {jar} -C {contents} .").run()?;
    Ok(jar)
}
