//! `--prefix PREFIX` selects the same keys in every command.

use crate::shell::Server;

#[test]
fn every_command_takes_the_prefix_option() {
    let server = Server::with("app/a = 1\nother/b = 2\n");
    for command in ["range", "get", "export", "ls", "delete --prev"] {
        let line = format!("kv {command} --prefix app/");
        let printed = server.text(&line.split(' ').collect::<Vec<_>>());
        assert!(printed.contains("app/a") && !printed.contains("other/"), "{line}: {printed}");
    }
    assert_eq!(server.content(), "other/b = 2\n");
    for job in ["app/a", "other/b"] {
        server.text(&["once", job, "--every", "1h", "--", "true"]);
    }
    let jobs = server.text(&["jobs", "--prefix", "app/"]);
    assert!(jobs.contains("app/a") && !jobs.contains("other/"), "{jobs}");
}
