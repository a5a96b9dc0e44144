//! Provides RocksDB once for all builds, in the version that the Cargo.lock of the shell's directory pins.
//!
//! Each library is renamed into place when it is complete. A second process waits for the first, and uses its result.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{env, io, thread};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use xshell::cmd;

use crate::checkout::{Checkout, file_name};
use crate::platform;
use crate::process::{self, CmdExt as _};

/// The sources are compiled as a few large units, so that each header is read a few times instead of hundreds.
const UNITS: usize = 8;
const UNIT_MEMORY_KIB: usize = 2 * 1024 * 1024;

// The flags of the crate's build script for a build without features. Their white space is part of the cache key.
const COMMON_FLAGS: &str = "-O3 -fPIC -ffunction-sections -fdata-sections -std=c++20 -include cstdint -w
    -DNDEBUG=1 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION";
const LINUX_FLAGS: &str = "-DOS_LINUX -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX
    -DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT
    -DROCKSDB_RANGESYNC_PRESENT";
/// The last one is missing in the build script: see .cargo/config.toml.
const MACOS_FLAGS: &str = "-DOS_MACOSX -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX -DHAVE_FULLFSYNC";

/// Maven takes a long time to give up, so a failed download is retried only after this time.
const RETRY_AFTER: Duration = Duration::from_secs(24 * 60 * 60);

/// The SHA-256 of each prebuilt library, as `sha256sum VERSION/LIBRARY` prints it.
const HASHES: &str = "xtask/rocksdb.sha256";

/// The versions in a Cargo.lock.
struct Locked {
    /// That of the crate `librocksdb-sys`.
    sys: String,
    rocksdb: String,
}

impl Locked {
    fn read(x: &Checkout) -> Result<Self> {
        let lock_file = x.read_file("Cargo.lock")?;
        let line = lock_file.lines().skip_while(|line| *line != r#"name = "librocksdb-sys""#).nth(1);
        let versions = line.and_then(|line| line.split('"').nth(1)?.split_once('+'));
        let (sys, rocksdb) = versions.with_context(|| not_locked(x))?;
        Ok(Self { sys: sys.to_owned(), rocksdb: rocksdb.to_owned() })
    }
}

/// Returns a shell in the root of the user's workspace. If its Cargo.lock is missing or has no RocksDB yet, cargo
/// completes it, as the first build would. The library must be the version for which that build generates bindings, so
/// the checkout's version is no substitute.
pub fn callers_project(x: &Checkout) -> Result<Checkout> {
    let x = x.at(&x.caller);
    if Locked::read(&x).is_ok() {
        return Ok(x);
    }
    let manifest = cmd!(x, "cargo locate-project --workspace --message-format plain").read();
    let manifest = manifest.context("run this in the checkout, or in a Cargo project that depends on d-engine")?;
    let x = x.at(Path::new(&manifest).with_file_name(""));
    if Locked::read(&x).is_err() {
        // Keeps the versions that are already locked.
        cmd!(x, "cargo update --workspace").run_to_stderr()?;
        Locked::read(&x).context("add d-engine, with its server, to the dependencies in Cargo.toml first")?;
    }
    Ok(x)
}

/// Like [`prebuilt`], for the user's workspace, in which cargo may have chosen a newer RocksDB than the checkout's.
pub fn prebuilt_for_caller(x: &Checkout) -> Result<PathBuf> {
    let project = callers_project(x)?;
    let (theirs, ours) = (Locked::read(&project)?.rocksdb, Locked::read(&x.at(&x.root))?);
    ensure!(
        theirs == ours.rocksdb || x.read_file(x.root.join(HASHES))?.contains(&format!(" {theirs}/")),
        "this project uses RocksDB {theirs}, for which {HASHES} pins no prebuilt library: run \
         `cargo update librocksdb-sys --precise {}`, or compile RocksDB with scripts/rocksdb",
        ours.sys
    );
    prebuilt(&project)
}

/// A library that RocksDB's authors publish.
struct Prebuilt {
    version: String,
    library: &'static str,
    /// The name of its directory in the cache.
    name: String,
}

impl Prebuilt {
    fn select(x: &Checkout) -> Result<Self> {
        let target = x.setting("TARGET");
        let platform = target.clone().unwrap_or_else(|| format!("{} {}", env::consts::OS, env::consts::ARCH));
        let library = match platform.as_str() {
            "linux x86_64" | "x86_64-unknown-linux-gnu" => "librocksdbjni-linux64.so",
            "linux aarch64" | "aarch64-unknown-linux-gnu" => "librocksdbjni-linux-aarch64.so",
            _ => bail!("there is no prebuilt RocksDB for {platform}"),
        };
        let version = Locked::read(x)?.rocksdb;
        let name = format!("{version}-prebuilt{}", target.map(|target| format!("-{target}")).unwrap_or_default());
        Ok(Self { version, library, name })
    }

    /// Fails unless the library in this directory has the pinned hash.
    fn verify(&self, x: &Checkout, directory: &Path) -> Result<()> {
        let file = directory.join(self.library);
        let line = format!("{}  {}/{}", sha256(x, &x.read_binary_file(&file)?)?, self.version, self.library);
        let is_pinned = x.read_file(x.root.join(HASHES))?.lines().any(|pinned| pinned == line);
        ensure!(is_pinned, "{} is not the pinned library: {HASHES} has no line `{line}`", file.display());
        Ok(())
    }
}

/// Whether a build would use a prebuilt library that is not in the cache yet.
pub fn needs_download(x: &Checkout) -> bool {
    x.setting("ROCKSDB_LIB_DIR").is_none() && Prebuilt::select(x).is_ok_and(|it| !cached(x, &it.name, "").exists())
}

/// Downloads the shared library that RocksDB's authors publish for Java, which also exports the C API: half a minute
/// instead of ten. Returns the directory for ROCKSDB_LIB_DIR. TARGET selects another platform.
pub fn prebuilt(x: &Checkout) -> Result<PathBuf> {
    let wanted @ Prebuilt { version, library, name } = &Prebuilt::select(x)?;
    let [directory, lock, failed, work] = ["", ".lock", ".failed", ".unfinished"].map(|suffix| cached(x, name, suffix));
    let _lock = x.lock(lock)?;
    if directory.exists() {
        wanted
            .verify(x, &directory)
            .with_context(|| format!("to download it again, delete {}", directory.display()))?;
        return Ok(directory);
    }
    ensure!(x.has("mvn"), "downloading the prebuilt RocksDB needs Maven");
    if failed.metadata().and_then(|it| it.modified()).is_ok_and(|at| at.elapsed().unwrap_or_default() < RETRY_AFTER) {
        bail!("the download of RocksDB {version} failed earlier; to retry it today, delete {}", failed.display());
    }
    x.write_file(&failed, "A download of this version has failed.\n")?;
    eprintln!("rocksdb: fetching {version}");
    x.remove_path(&work)?;
    // Maven marks in its working directory what it has unpacked, and would not unpack that again.
    let x = x.at(x.create_dir(&work)?);
    let unpack = crate::setup::MAVEN_UNPACK;
    cmd!(
        x,
        "mvn --batch-mode --quiet --strict-checksums {unpack}
            -Dartifact=org.rocksdb:rocksdbjni:{version}:jar:linux64 -Dmdep.unpack.includes={library}
            -DoutputDirectory={work}"
    )
    .run_to_stderr()
    .with_context(|| format!("Maven could not download RocksDB {version}"))?;
    wanted.verify(&x, &work)?;
    // The library has no SONAME, so a binary records the path by which it was linked, and finds the library there.
    x.write_file("librocksdb.so", format!("INPUT(\"{}\")\n", directory.join(library).display()))?;
    fs::rename(work, &directory)?;
    fs::remove_file(failed)?;
    Ok(directory)
}

/// Compiles a static archive from the sources in `librocksdb-sys`, and returns the directory for ROCKSDB_LIB_DIR, which
/// needs ROCKSDB_STATIC=1. One archive is kept for each version, compiler (CXX) and set of flags (CXXFLAGS). With a
/// platform for musl or macOS in TARGET, the compiler is zig.
pub fn compiled(x: &Checkout) -> Result<PathBuf> {
    ensure!(cfg!(target_os = "linux"), "the RocksDB archive is built on Linux only; elsewhere, cargo compiles RocksDB");
    let target = x.setting("TARGET").unwrap_or_default();
    let processor = platform::processor(&target);
    let (zig_target, system) = if target.ends_with("-apple-darwin") {
        (Some(format!("{processor}-macos.11.0")), MACOS_FLAGS.to_owned())
    } else if target.ends_with("-musl") {
        // RocksDB asks the processor before it uses these instructions.
        let extensions = if processor == "aarch64" { " -mcpu=generic+crc+crypto" } else { "" };
        (Some(target.replace("-unknown", "")), format!("{LINUX_FLAGS}{extensions}"))
    } else {
        (None, LINUX_FLAGS.to_owned())
    };
    let flags = format!("{COMMON_FLAGS} {system} {}", x.setting("CXXFLAGS").unwrap_or_default());
    let sources = sources(x)?;

    // For macOS, zig leaves an empty file in its working directory.
    let x = x.at(x.create_dir(x.cache.join("rocksdb"))?);
    let (compiler, archiver) = match &zig_target {
        // Without optimisation, zig would add checks that end the program.
        Some(target) => (cmd!(x, "zig c++ -target {target} -fno-sanitize=undefined"), cmd!(x, "zig ar")),
        None => (x.cmd(x.setting("CXX").unwrap_or_else(|| "c++".to_owned())), cmd!(x, "ar")),
    };
    let compiler = Command::from(compiler);
    let compiler = || x.cmd(compiler.get_program()).args(compiler.get_args());
    let mut identity = compiler().arg("--version").output()?.stdout;
    identity.extend(format!("{UNITS} {flags}\n").bytes());
    let key: String = sha256(&x, &identity)?.chars().take(12).collect();
    let name = format!("{}-{key}", file_name(&sources).trim_start_matches("librocksdb-sys-"));
    let [archive, lock, work] = ["", ".lock", ".unfinished"].map(|suffix| cached(&x, &name, suffix));
    let _lock = x.lock(lock)?;
    if archive.exists() {
        return Ok(archive);
    }

    let started = Instant::now();
    x.remove_path(&work)?;
    let whole = x.create_dir(work.join("whole"))?;
    let units = write_units(&x, &sources, &work)?;
    let objects: Vec<PathBuf> = units.iter().map(|unit| unit.with_extension("cc.o")).collect();
    let (flags_file, sources) = (work.join("flags"), sources.display());
    x.write_file(&flags_file, format!("{flags} -I{sources}/rocksdb/include -I{sources}/rocksdb -I{sources}\n"))?;
    let flags_file = format!("@{}", flags_file.display());
    let compile = |(unit, object)| compiler().arg(&flags_file).arg("-c").arg(unit).arg("-o").arg(object).into();
    run_in_parallel(units.iter().zip(&objects).map(compile).collect())?;
    archiver.arg("crs").arg(whole.join("librocksdb.a")).args(objects).run_to_stderr()?;
    fs::rename(whole, &archive)?;
    x.remove_path(work)?;
    eprintln!("rocksdb: done after {} s", started.elapsed().as_secs());
    Ok(archive)
}

fn sha256(x: &Checkout, content: &[u8]) -> Result<String> {
    Ok(cmd!(x, "sha256sum").stdin(content).read()?.chars().take_while(char::is_ascii_hexdigit).collect())
}

fn cached(x: &Checkout, name: &str, suffix: &str) -> PathBuf {
    x.cache.join(format!("rocksdb/{name}{suffix}"))
}

fn not_locked(x: &Checkout) -> String {
    format!("the Cargo.lock of {} has no librocksdb-sys", x.current_dir().display())
}

/// The directory of the crate `librocksdb-sys`.
fn sources(x: &Checkout) -> Result<PathBuf> {
    let metadata: serde_json::Value = cmd!(x, "cargo metadata --format-version 1 --locked").read()?.parse()?;
    let package = metadata["packages"].as_array().into_iter().flatten().find(|it| it["name"] == "librocksdb-sys");
    let directory = package.and_then(|package| Path::new(package["manifest_path"].as_str()?).parent());
    Ok(directory.with_context(|| not_locked(x))?.to_owned())
}

/// Writes the files to compile, and returns their paths.
fn write_units(x: &Checkout, sources: &Path, work: &Path) -> Result<Vec<PathBuf>> {
    let list = x.read_file(sources.join("rocksdb_lib_sources.txt"))?;
    let files: Vec<&str> = list.split_whitespace().filter(|file| *file != "util/build_version.cc").collect();
    let mut units = vec![String::new(); UNITS];
    for (index, file) in files.iter().enumerate() {
        units[index * UNITS / files.len()] += &format!("#include \"{file}\"\n");
    }
    for (index, unit) in units.iter().enumerate() {
        x.write_file(work.join(format!("{index}.cc")), unit)?;
    }
    x.copy_file(sources.join("build_version.cc"), work.join("version.cc"))?;
    x.glob(work, "*.cc")
}

/// Runs as many compilers at a time as there are cores, or fewer, so that a small machine does not run out of memory.
fn run_in_parallel(compilers: Vec<Command>) -> Result<()> {
    let memory = fs::read_to_string("/proc/meminfo")?;
    let available = memory.lines().find_map(|line| line.strip_prefix("MemAvailable:")?.split_whitespace().next());
    let available_kib: usize = available.and_then(|number| number.parse().ok()).unwrap_or_default();
    let (parts, at_once) = (compilers.len(), (available_kib / UNIT_MEMORY_KIB).clamp(1, process::cores()));
    eprintln!("rocksdb: compiling once for all builds, {parts} parts, {at_once} at a time");
    let queue = Mutex::new(compilers.into_iter().enumerate());
    let next = || queue.lock().ok()?.next();
    let work = || -> Result<()> {
        while let Some((index, mut compiler)) = next() {
            if !compiler.stdin(Stdio::null()).stdout(io::stderr()).status()?.success() {
                while next().is_some() {}
                bail!("cannot compile part {} of RocksDB", index + 1);
            }
            eprintln!("rocksdb: part {} of {parts} done", index + 1);
        }
        Ok(())
    };
    thread::scope(|scope| {
        let workers: Vec<_> = (0..at_once).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().map_err(|_| anyhow!("a compiler thread panicked"))?)
    })
}
