//! Commands with keys as environment variables.

use crate::locks::runs;
use crate::shell::{LONG_TIMEOUT, PROGRAM, Running, Server, until};

/// Prints `$X` with the ID of a worker, which takes a while to exit, and then the signals that it gets.
const SERVICE: &str = r#"
    exec 2>/dev/null
    for name in HUP USR1 USR2; do trap "echo $name" $name; done
    trap "exit 9" TERM
    sh -c 'trap "sleep 0.3; exit" TERM; echo $X $$; while :; do sleep 0.05; done' &
    while :; do sleep 0.05; done"#;

/// Without a terminal, and with its messages in the output.
fn start(server: &Server, options: &[&str], script: &str) -> Running {
    let shell = ["env", "--default-signal", "sh", "-c", r#"exec "$@" 2>&1"#, "sh"];
    let env = [PROGRAM, LONG_TIMEOUT, "env", "a/", "--restart", "--debounce=10ms"];
    server.spawn_program("setsid", &[&shell[..], &env, options, &["--", "sh", "-c", script]].concat())
}

/// Waits for the [`SERVICE`] to start with this value, and returns its worker.
fn started(env: &Running, value: &str) -> String {
    let line = env.line();
    line.strip_prefix(&format!("{value} ")).unwrap_or_else(|| panic!("{line}")).to_owned()
}

#[test]
fn keys_become_variables_byte_for_byte() {
    let server = Server::start();
    let value = b"$(echo no) `echo no`\n\xff";
    assert!(server.run_with_input(&["kv", "put", "a/db/main-host", "-"], value).status.success());
    server.text(&["kv", "put", "a/db/", ""]);
    server.text(&["kv", "put", "ab/other", "1"]);
    for options in [&[][..], &["--restart"]] {
        let script = r#"printf %s "$DB_MAIN_HOST${OTHER-}${DB_+x}"; exit 7"#;
        let mut command = server.command();
        command.env("DB_MAIN_HOST", "inherited").args(["env", "a/"]).args(options).args(["--", "sh", "-c", script]);
        let output = command.output().unwrap();
        assert_eq!((output.status.code(), &output.stdout[..]), (Some(7), &value[..]));
        assert_eq!(server.failure(&[&["env", "a/"], options, &["--", "/no/such/command"]].concat()).0, 127);
    }
}

#[test]
fn keys_that_cannot_become_variables_start_no_command() {
    let server = Server::start();
    let fails = |prefix: &str, code: i32, words: &str| {
        let (found, message) = server.failure(&["env", prefix, "--", "true"]);
        assert!(found == code && message.contains(words) && !message.contains("secret"), "{found} {message}");
    };
    fails("a/", 1, "a key with the prefix a/ does not exist");
    fails("", 2, "PREFIX is empty");
    fails("a", 2, "end it with its separator");
    server.text(&["kv", "put", "a/db/host", "secret"]);
    for (key, value, words) in [
        ("a/db-host", &b"secret"[..], "the keys a/db-host and a/db/host both give the variable DB_HOST"),
        ("a/x", b"secret\0", "NUL byte"),
        ("a/x", &vec![b'x'; 128 << 10], "exceed"),
        ("a/1", b"secret", "must begin with a letter"),
        ("a/path", b"secret", "--allow PATH"),
        ("a/ld/preload", b"secret", "--allow LD_PRELOAD"),
        ("a/bash.env", b"secret", "--allow BASH_ENV"),
        ("a/d-engine/endpoints", b"secret", "--allow D_ENGINE_ENDPOINTS"),
    ] {
        assert!(server.run_with_input(&["kv", "put", key, "-"], value).status.success());
        fails("a/", 2, words);
        server.text(&["kv", "del", key]);
    }
    server.text(&["kv", "put", "a/java-opts", "chosen"]);
    assert_eq!(server.text(&["env", "a/", "--allow", "JAVA_OPTS", "--", "printenv", "JAVA_OPTS"]), "chosen\n");
}

#[test]
fn the_command_gets_the_credentials_only_on_request() {
    let server = Server::start();
    server.text(&["kv", "put", "a/x", "1"]);
    assert!(
        server
            .run_with_input(&["user", "add", "root", "--role=root", "--new-password-file=/dev/stdin"], b"opensesame")
            .status
            .success()
    );
    server.text(&["auth", "enable"]);
    for (options, is_passed) in [(&[][..], false), (&["--restart"], false), (&["--keep-credentials"], true)] {
        let mut command = server.command();
        command.envs([("D_ENGINE_USER", "root"), ("D_ENGINE_PASSWORD", "opensesame")]);
        let output = command.args(["env", "a/"]).args(options).args(["--", "env"]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stdout).contains("opensesame"), is_passed, "{options:?}");
    }
    assert_eq!(server.failure(&["env", "a/", "--restart", "--", "true"]).0, 5, "it does not wait without credentials");
}

#[test]
fn only_a_valid_change_restarts_the_command_after_its_workers_are_gone() {
    let server = Server::start();
    server.text(&["kv", "put", "a/x", "1"]);
    let mut env = start(&server, &[], SERVICE);
    let first = started(&env, "1");
    server.text(&["kv", "put", "a/X", "2"]);
    assert!(env.line().contains("both give the variable X"));
    server.text(&["kv", "del", "a/", "--prefix"]);
    assert!(env.line().contains("The command keeps its last valid variables"));
    server.text(&["kv", "put", "a/x", "1"]);
    for signal in ["HUP", "USR1", "USR2"] {
        env.signal(signal);
        assert_eq!(env.line(), signal);
    }
    assert!(runs(&first));
    server.text(&["kv", "put", "a/x", "2"]);
    assert_eq!(env.line(), "d-engine: restarting the command for revision 5");
    let second = started(&env, "2");
    assert!(!runs(&first));
    env.signal("TERM");
    assert_eq!((env.code(), runs(&second)), (9, false));
}

#[test]
fn a_command_that_ignores_sigterm_is_killed_and_does_not_outlive_env() {
    let server = Server::start();
    server.text(&["kv", "put", "a/x", "1"]);
    let env = start(&server, &["--grace=100ms"], "trap '' TERM; echo $X $$; exec sleep 600");
    let first = started(&env, "1");
    server.text(&["kv", "put", "a/x", "2"]);
    assert!(env.line().contains("restarting"));
    let second = started(&env, "2");
    assert!(!runs(&first));
    env.signal("KILL");
    until("the command to end", || (!runs(&second)).then_some(()));
}

#[test]
fn sigterm_during_a_restart_starts_no_new_command() {
    let server = Server::start();
    server.text(&["kv", "put", "a/x", "1"]);
    let script = "exec 2>&-; trap 'echo stopping; read _; exit 9' TERM; echo $X $$; while :; do sleep 0.05; done";
    let mut env = start(&server, &["--grace=1h"], script);
    started(&env, "1");
    server.text(&["kv", "put", "a/x", "2"]);
    assert!(env.line().contains("restarting"));
    assert_eq!(env.line(), "stopping");
    env.signal("TERM");
    env.write("\n");
    assert_eq!((env.code(), env.rest()), (9, Vec::new()));
}
