//! Files that follow keys.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, lchown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use d_engine_client::{Op, Txn};
use d_engine_tests::cluster::process::{Process, bound_to_this_thread};
use d_engine_tests::cluster::{Cluster, Shape};
use d_engine_tests::wait::TIMEOUT;
use tempfile::TempDir;

use crate::locks::runs;
use crate::shell::{PROGRAM, Server, block_on, code_and_message, send, until};

const RENDER: [&str; 5] = ["render", "template", "file", "--prefix", "a/"];
const RECORD: &str = r#"cat "$D_ENGINE_FILE" >>reloads"#;
const OTHER_USER: u32 = 12345;

/// A server, and a working directory with a template.
struct Fixture {
    server: Server,
    directory: TempDir,
}

impl Fixture {
    /// The template prints the key `a/x`, which is 1.
    fn new() -> Self {
        let fixture = Self::with(Server::start(), "{{ key('a/x') }}");
        fixture.put("1");
        fixture
    }

    fn with(server: Server, template: &str) -> Self {
        let fixture = Self { server, directory: TempDir::new().unwrap() };
        fixture.write("template", template);
        fixture
    }

    fn put(&self, value: &str) {
        self.server.text(&["kv", "put", "a/x", value]);
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn until_contains(&self, name: &str, words: &str) {
        until(&format!("{words:?} in {name}"), || self.read(name).contains(words).then_some(()));
    }

    fn hidden_files(&self) -> Vec<String> {
        let names = self.directory.path().read_dir().unwrap().map(|file| file.unwrap().file_name());
        names.map(|name| name.into_string().unwrap()).filter(|name| name.starts_with('.')).collect()
    }

    fn run(&self, arguments: &[&str]) -> (i32, String) {
        code_and_message(self.server.command().current_dir(&self.directory).args(arguments).output().unwrap())
    }

    fn once(&self, options: &[&str]) -> (i32, String) {
        self.run(&[&RENDER[..], &["--once"], options].concat())
    }

    /// Without a terminal. Its output goes to `log`.
    fn start(&self, options: &[&str]) -> Process {
        let mut command: Command = bound_to_this_thread(Path::new("setsid"));
        command.args(["env", "--default-signal", PROGRAM]).args(RENDER).args(options);
        command.env("D_ENGINE_ENDPOINTS", &self.server.address).current_dir(&self.directory);
        Process::start(command, &self.path("log"))
    }
}

#[test]
fn a_file_is_replaced_and_reloaded_only_if_it_differs() {
    let fixture = Fixture::new();
    let inode = || fixture.path("file").metadata().unwrap().ino();
    assert_eq!(fixture.once(&["--reload", RECORD]).0, 0);
    let first = inode();
    fixture.put("1\n");
    assert_eq!((fixture.once(&["--reload", RECORD]).0, inode()), (0, first));
    fixture.put("$(touch injected)");
    assert_eq!(fixture.once(&["--reload", RECORD]).0, 0);
    assert_ne!(inode(), first);
    assert_eq!(fixture.read("reloads"), "1$(touch injected)");
    assert!(!fixture.path("injected").exists() && fixture.hidden_files().is_empty());
}

#[test]
fn a_new_file_is_private_and_an_existing_one_keeps_its_mode_owner_and_link() {
    let fixture = Fixture::new();
    let (target, link) = (fixture.path("target"), fixture.path("file"));
    symlink("target", &link).unwrap();
    assert_eq!(fixture.once(&["--check", r#"stat -c %a "$D_ENGINE_FILE" >mode"#]).0, 0);
    assert_eq!((&*fixture.read("mode"), target.metadata().unwrap().mode() & 0o777), ("600\n", 0o600));
    fs::set_permissions(&target, Permissions::from_mode(0o664)).unwrap();
    let is_root = chown(&target, Some(OTHER_USER), Some(OTHER_USER)).is_ok();
    let access = || target.metadata().map(|file| (file.mode(), file.uid(), file.gid())).unwrap();
    let before = access();
    fixture.put("2");
    assert_eq!(fixture.once(&[]).0, 0);
    assert_eq!((&*fixture.read("target"), access(), link.is_symlink()), ("2", before, true));
    if is_root {
        lchown(&link, Some(OTHER_USER), None).unwrap();
        let (code, message) = fixture.once(&[]);
        assert!(code == 5 && message.contains("symbolic link of another user"), "{message}");
    }
}

/// Without the ACL, its mask would become the permissions of the file's group.
#[cfg(target_os = "linux")]
#[test]
fn a_file_keeps_its_acl() {
    const NAME: &str = "system.posix_acl_access";
    // The owner writes, another user reads, the group nothing, the mask reads, others nothing.
    let entries: [(u16, u16, u32); 5] = [(1, 6, !0), (2, 4, OTHER_USER), (4, 0, !0), (16, 4, !0), (32, 0, !0)];
    let mut acl = 2_u32.to_le_bytes().to_vec();
    for (tag, permissions, id) in entries {
        acl.extend([&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &id.to_le_bytes()].concat());
    }
    let fixture = Fixture::new();
    fixture.write("file", "old");
    if let Err(error) = rustix::fs::setxattr(fixture.path("file"), NAME, &acl, rustix::fs::XattrFlags::empty()) {
        return println!("not run: the file system has no ACLs: {error}");
    }
    assert_eq!(fixture.once(&[]).0, 0);
    let mut found = vec![0; acl.len()];
    rustix::fs::getxattr(fixture.path("file"), NAME, &mut found[..]).unwrap();
    assert_eq!((&*fixture.read("file"), found), ("1", acl));
}

#[test]
fn failures_leave_the_last_good_file_and_have_their_exit_codes() {
    let fixture = Fixture::new();
    fixture.write("file", "good");
    let fails = |options: &[&str], code: i32, words: &str| {
        let (found, message) = fixture.once(&[options, &["--reload", RECORD]].concat());
        assert!(found == code && message.contains(words) && message.contains("file is unchanged"), "{found} {message}");
        assert_eq!([fixture.read("file"), fixture.read("reloads")], ["good", ""]);
        assert!(fixture.hidden_files().is_empty());
    };
    fails(&["--check", r#"grep -q 2 "$D_ENGINE_FILE""#], 3, "the check of revision 1 failed");
    fails(&["--check", "sleep 600", "--command-timeout", "100ms"], 3, "timed out");
    fixture.put("1\nmore");
    fails(&[], 2, "template:1: key a/x: a value contains");
    fixture.server.text(&["kv", "del", "a/x"]);
    fails(&[], 1, "key a/x does not exist");
    for (file, prefix) in [("file", ""), ("template", "a/"), (".", "a/")] {
        assert_eq!(fixture.run(&["render", "template", file, "--prefix", prefix]).0, 2, "{file} {prefix}");
    }
}

#[test]
fn an_empty_prefix_is_rendered_and_then_followed() {
    let fixture = Fixture::with(Server::start(), "[{{ keys('a/') | join }}{{ keys('b/') | join }}]");
    let template = fixture.path("template");
    let preview = ["render", template.to_str().unwrap(), "-", "--prefix=a/", "--prefix=b/"];
    assert_eq!(fixture.server.text(&preview), "[]");
    let mut render = fixture.start(&["--prefix", "b/"]);
    fixture.until_contains("file", "[]");
    fixture.server.text(&["kv", "put", "b/y", "1"]);
    fixture.until_contains("file", "[y]");
    let (code, message) = fixture.once(&[]);
    assert!(code == 5 && message.contains("another `d-engine render`"), "{message}");
    fixture.write("template", "new {{ key('b/y') }}");
    send("-HUP", &render.id().to_string());
    fixture.until_contains("file", "new 1");
    fixture.server.text(&["kv", "del", "b/y"]);
    fixture.until_contains("log", "key b/y does not exist. file is unchanged");
    assert!(block_on(render.stop(TIMEOUT)).success());
    assert_eq!((&*fixture.read("file"), fixture.hidden_files()), ("new 1", Vec::new()));
}

#[test]
fn under_constant_writes_every_file_shows_one_revision_of_all_prefixes() {
    let fixture = Fixture::with(Server::start(), "{{ key('a/x', 0) }} {{ key('b/x', 0) }}\n");
    let _render = fixture.start(&["--prefix", "b/", "--debounce", "100ms", "--reload", RECORD]);
    let (is_done, address) = (std::sync::Arc::new(AtomicBool::new(false)), fixture.server.address.clone());
    let stop = is_done.clone();
    let writer = std::thread::spawn(move || {
        block_on(async {
            let client = d_engine_client::Client::builder().endpoints([address]).call_timeout(TIMEOUT).build().unwrap();
            for value in (1_u64..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                let [a, b] = ["a/x", "b/x"].map(|key| Op::put(key, value.to_string()));
                client.txn(Txn::new().then(a).then(b)).await.unwrap();
            }
        });
    });
    until("five reloads", || (fixture.read("reloads").lines().count() >= 5).then_some(()));
    is_done.store(true, Ordering::Relaxed);
    writer.join().unwrap();
    let last = fixture.server.text(&["kv", "get", "a/x", "--raw"]);
    fixture.until_contains("reloads", &format!("{last} {last}\n"));
    for line in fixture.read("reloads").lines() {
        assert!(line.split_once(' ').is_some_and(|(a, b)| a == b), "{line}");
    }
}

#[test]
fn a_change_waits_for_the_end_of_its_burst() {
    let fixture = Fixture::new();
    let mut render = fixture.start(&["--debounce", "1h", "--reload", RECORD]);
    fixture.until_contains("log", "reloaded");
    for value in 2..10 {
        fixture.put(&value.to_string());
    }
    assert!(block_on(render.stop(TIMEOUT)).success());
    assert_eq!(fixture.read("reloads"), "1");
}

#[test]
fn a_failed_reload_is_retried_also_by_the_next_run() {
    let fixture = Fixture::new();
    let (code, message) = fixture.once(&["--reload", "sleep 600", "--command-timeout", "100ms"]);
    assert!(code == 4 && message.contains("file was replaced, but the reload command timed out"), "{message}");
    let mut render = fixture.start(&["--reload", &format!("echo >>attempts; test -e fixed && {RECORD}")]);
    until("retries", || (fixture.read("attempts").len() >= 3).then_some(()));
    fixture.write("fixed", "");
    fixture.until_contains("log", "reloaded");
    assert!(block_on(render.stop(TIMEOUT)).success());
    assert_eq!((fixture.once(&["--reload", RECORD]).0, &*fixture.read("reloads")), (0, "1"));
}

#[test]
fn a_signal_ends_a_hung_command_and_loses_no_update() {
    let fixture = Fixture::new();
    for (signal, option) in [("KILL", "--reload"), ("TERM", "--reload"), ("KILL", "--check"), ("TERM", "--check")] {
        let value = format!("{signal}{option}");
        fixture.put(&value);
        fixture.write("pid", "");
        fixture.write("reloads", "");
        let mut render = fixture.start(&[option, "echo $$ >pid; exec sleep 600", "--command-timeout", "1h"]);
        fixture.until_contains("pid", "\n");
        send(&format!("-{signal}"), &render.id().to_string());
        assert_eq!(block_on(render.exit(TIMEOUT)).success(), signal == "TERM");
        until("the command to end", || (!runs(fixture.read("pid").trim())).then_some(()));
        assert_eq!((fixture.once(&["--reload", RECORD]).0, fixture.read("reloads")), (0, value));
        assert!(fixture.hidden_files().is_empty());
    }
}

#[test]
fn an_outage_leaves_the_file_and_is_reported() {
    let mut cluster = block_on(Cluster::prepare(Shape { nodes: 1, ..Shape::stable() }));
    cluster.node_mut(1).runs_from_now_on(Path::new(PROGRAM));
    let fixture = Fixture::with(Server::at(&cluster.addresses()[0]), "{{ key('a/x', 'default') }}");
    fixture.write("file", "good");
    let (code, message) = fixture.once(&["--timeout=100ms"]);
    assert!(code == 5 && message.contains("file is unchanged"), "{code} {message}");
    let _render = fixture.start(&[]);
    fixture.until_contains("log", "file stays unchanged until the keys can be read");
    assert_eq!(fixture.read("file"), "good");
    for value in ["first", "second"] {
        block_on(cluster.start_all());
        fixture.put(value);
        fixture.until_contains("file", value);
        cluster.kill_all();
    }
    fixture.until_contains("log", "cannot reach a leader");
    assert_eq!(fixture.read("file"), "second");
}
