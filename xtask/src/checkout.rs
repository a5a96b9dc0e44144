//! Where a task works: the directories, and a shell with the environment that all commands share.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::ops::Deref;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{env, io, iter};

use anyhow::{Context as _, Result, bail};
use xshell::{Cmd, Shell};

use crate::process;

/// Where Debian has servers and network tools. It is not on the PATH of ordinary users.
const SBIN: &str = "/usr/sbin";

/// A checkout of the repository, and a shell that starts in its root. Relative paths are relative to the shell.
#[derive(Clone)]
pub struct Checkout {
    shell: Shell,
    pub root: PathBuf,
    /// What all checkouts share: tools, RocksDB, and the programs of other projects.
    pub cache: PathBuf,
    /// Cargo's build directory.
    pub target: PathBuf,
    /// The user's working directory, to which paths in arguments are relative.
    pub caller: PathBuf,
}

impl Deref for Checkout {
    type Target = Shell;

    fn deref(&self) -> &Shell {
        &self.shell
    }
}

/// jemalloc's `configure` rejects a path with a space, so such a checkout gets its own build directory in the cache.
fn default_target(root: &Path, cache: &Path) -> PathBuf {
    if !root.to_string_lossy().contains(' ') {
        return root.join("target");
    }
    cache.join(format!("builds/{:016x}", BuildHasherDefault::<DefaultHasher>::new().hash_one(root)))
}

impl Checkout {
    /// The checkout whose `scripts/xtask` started this program. One binary serves all checkouts with the same xtask.
    pub fn from_environment() -> Result<Self> {
        let variable = |name: &str| env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let required = |name: &str| variable(name).with_context(|| format!("{name} is not set: run scripts/xtask"));
        let physical = env::current_dir()?;
        // Keeps symbolic links in the path, as the path of the checkout does.
        let caller = variable("PWD").filter(|path| path.canonicalize().is_ok_and(|path| path == physical));
        let caller = caller.unwrap_or(physical);
        let (root, cache) = (required("XTASK_CHECKOUT")?, caller.join(required("XTASK_CACHE")?));
        let target = caller.join(variable("CARGO_TARGET_DIR").unwrap_or_else(|| default_target(&root, &cache)));
        let x = Self { shell: Shell::new()?, root, cache, target, caller };
        let path = x.var_os("PATH").unwrap_or_default();
        if !env::split_paths(&path).any(|directory| directory == Path::new(SBIN)) {
            x.set_var("PATH", env::join_paths(env::split_paths(&path).chain([SBIN.into()]))?);
        }
        // What `setup` installed because the machine had nothing new enough comes first.
        x.at(&x.root).with_target(&x.target).with_path(x.tools().join("bin"))
    }

    /// Where `setup` installs programs.
    pub fn tools(&self) -> PathBuf {
        self.cache.join("tools")
    }

    /// What the `dev` profile builds.
    pub fn debug(&self) -> PathBuf {
        self.target.join("debug")
    }

    /// What the `release` profile builds.
    pub fn release(&self) -> PathBuf {
        self.target.join("release")
    }

    /// The absolute form of a path.
    pub fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        self.current_dir().join(path)
    }

    /// A copy that works in another directory.
    pub fn at(&self, directory: impl AsRef<Path>) -> Self {
        let x = self.clone();
        x.change_dir(directory);
        x.set_var("PWD", x.current_dir());
        x
    }

    /// A copy with an environment variable set.
    pub fn with(&self, name: &str, value: impl AsRef<OsStr>) -> Self {
        let x = self.clone();
        x.set_var(name, value);
        x
    }

    /// A copy with a directory at the front of the PATH.
    pub fn with_path(&self, first: impl AsRef<Path>) -> Result<Self> {
        let (first, path) = (first.as_ref(), self.var_os("PATH").unwrap_or_default());
        let rest = env::split_paths(&path).filter(|directory| directory != first);
        Ok(self.with("PATH", env::join_paths(iter::once(first.to_owned()).chain(rest))?))
    }

    /// A copy with another build directory.
    pub fn with_target(&self, target: &Path) -> Self {
        Self { target: target.to_owned(), ..self.with("CARGO_TARGET_DIR", target) }
    }

    /// A copy that works in another checkout.
    pub fn with_root(&self, root: &Path) -> Self {
        Self { root: root.to_owned(), ..self.at(root).with("XTASK_CHECKOUT", root) }
    }

    /// The value of an environment variable, unless it is unset or empty.
    pub fn setting(&self, name: &str) -> Option<String> {
        self.var(name).ok().filter(|value| !value.is_empty())
    }

    /// A command that is not echoed. `cmd!` calls this.
    pub fn cmd(&self, program: impl AsRef<Path>) -> Cmd<'_> {
        process::stop_if_interrupted();
        self.shell.cmd(program).quiet()
    }

    /// Finds a program as a shell does.
    pub fn which(&self, program: &str) -> Option<PathBuf> {
        let is_program =
            |path: &PathBuf| path.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0);
        if program.contains('/') {
            return Some(self.caller.join(program)).filter(is_program);
        }
        env::split_paths(&self.var_os("PATH")?).map(|directory| self.path(directory).join(program)).find(is_program)
    }

    /// Whether a program is on the PATH.
    pub fn has(&self, program: &str) -> bool {
        self.which(program).is_some()
    }

    /// The sorted paths below a directory that match a pattern.
    pub fn glob(&self, directory: impl AsRef<Path>, pattern: &str) -> Result<Vec<PathBuf>> {
        let directory = glob::Pattern::escape(&self.path(directory).to_string_lossy());
        let options = glob::MatchOptions { require_literal_leading_dot: true, ..glob::MatchOptions::new() };
        let pattern = format!("{}/{pattern}", directory.trim_end_matches('/'));
        Ok(glob::glob_with(&pattern, options)?.flatten().collect())
    }

    /// The first path below a directory that matches a pattern.
    pub fn find(&self, directory: impl AsRef<Path>, pattern: &str) -> Result<PathBuf> {
        let found = self.glob(&directory, pattern)?.into_iter().next();
        found.with_context(|| format!("{} has no {pattern}", self.path(directory).display()))
    }

    /// Copies a file, creating directories as needed. The copy replaces an old file in one step, because a process may
    /// have that file loaded.
    pub fn install(&self, from: impl AsRef<Path>, to: impl AsRef<Path>, mode: u32) -> Result<()> {
        let (from, to) = (self.path(from), self.path(to));
        let copy = || -> Result<()> {
            let directory = to.parent().context("it has no directory")?;
            let missing: Vec<&Path> = directory.ancestors().take_while(|ancestor| !ancestor.exists()).collect();
            fs::create_dir_all(directory)?;
            // Whatever the umask is, other users must reach what is installed.
            for created in missing {
                fs::set_permissions(created, fs::Permissions::from_mode(0o755))?;
            }
            let mut new = tempfile::NamedTempFile::new_in(directory)?;
            io::copy(&mut File::open(&from)?, new.as_file_mut())?;
            new.as_file().set_permissions(fs::Permissions::from_mode(mode))?;
            Ok(new.into_temp_path().persist(&to)?)
        };
        copy().with_context(|| format!("cannot copy {} to {}", from.display(), to.display()))
    }

    /// Copies files that are not executable into a directory.
    pub fn install_into(&self, files: &[impl AsRef<Path>], directory: impl AsRef<Path>) -> Result<()> {
        files.iter().try_for_each(|file| self.install(file, directory.as_ref().join(file_name(file.as_ref())), 0o644))
    }

    /// Creates or replaces a symbolic link.
    pub fn link(&self, original: impl AsRef<Path>, link: impl AsRef<Path>) -> Result<()> {
        let link = self.path(link);
        if fs::read_link(&link).is_ok_and(|current| current == original.as_ref()) {
            return Ok(());
        }
        if link.symlink_metadata().is_ok() {
            fs::remove_file(&link)?;
        }
        self.create_dir(link.parent().context("a link needs a directory")?)?;
        std::os::unix::fs::symlink(original, &link).with_context(|| format!("cannot create {}", link.display()))
    }

    /// Writes a script that runs a command with variables, and with the script's own arguments.
    pub fn write_launcher(
        &self,
        path: &Path,
        variables: &[(&str, &Path)],
        command: &[&dyn AsRef<OsStr>],
    ) -> Result<()> {
        let quote = |word: &OsStr| format!("'{}' ", word.to_string_lossy().replace('\'', r"'\''"));
        let variables: String =
            variables.iter().map(|(name, value)| format!("{name}={}", quote(value.as_ref()))).collect();
        let command: String = command.iter().map(|word| quote(word.as_ref())).collect();
        self.write_file(path, format!("#!/bin/sh\n{variables}exec {command}\"$@\"\n"))?;
        Ok(fs::set_permissions(path, fs::Permissions::from_mode(0o755))?)
    }

    /// Waits for an exclusive lock on a file, and holds it until the result is dropped.
    pub fn lock(&self, path: impl AsRef<Path>) -> Result<File> {
        let path = self.path(path);
        self.create_dir(path.parent().context("a lock needs a directory")?)?;
        let file = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
        while let Err(error) = file.try_lock() {
            if let fs::TryLockError::Error(error) = error {
                bail!("cannot lock {}: {error}", path.display());
            }
            process::pause();
        }
        Ok(file)
    }

    /// Where a prefix is installed to: below DESTDIR, as packagers expect.
    pub fn destination(&self, prefix: &Path) -> PathBuf {
        let mut path = self.var_os("DESTDIR").unwrap_or_default();
        path.push(prefix);
        self.caller.join(path)
    }

    /// The version of the workspace.
    pub fn version(&self) -> Result<String> {
        workspace_version(&self.read_file(self.root.join("Cargo.toml"))?)
    }
}

/// The version in the text of the workspace's manifest.
pub fn workspace_version(manifest: &str) -> Result<String> {
    let version = manifest.lines().find_map(|line| line.strip_prefix("version = \"")?.strip_suffix('"'));
    Ok(version.context("Cargo.toml has no version")?.to_owned())
}

/// The last component of a path.
pub fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Whether two files exist and have the same content.
pub fn same_content(a: &Path, b: &Path) -> bool {
    matches!((fs::read(a), fs::read(b)), (Ok(a), Ok(b)) if a == b)
}

/// The contents of the fenced blocks of one language in a Markdown page.
pub fn code_blocks(page: &str, language: &str) -> Vec<String> {
    let (fence, mut lines, mut blocks) = (format!("```{language}"), page.lines(), Vec::new());
    while lines.any(|line| line == fence) {
        blocks.push(lines.by_ref().take_while(|line| *line != "```").flat_map(|line| [line, "\n"]).collect());
    }
    blocks
}

#[cfg(test)]
mod tests {
    #[test]
    fn code_blocks_of_other_languages_are_left_out() {
        let page = "```c\na\n\nb\n```\ntext\n```console\n$ no\n```\n```c\nc\n```\n";
        assert_eq!(super::code_blocks(page, "c"), ["a\n\nb\n", "c\n"]);
    }
}
