//! `kv import` reads a file as its writer meant it, or rejects it.

use super::assert_rejected;
use crate::shell::{Server, code_and_message};

#[test]
fn an_export_of_an_earlier_release_is_imported_whole() {
    // Releases 0.4.0 to 0.8.0 write the same.
    let lines = r#"\x20a\x3db\x20 = \x20x \x20
!k: v = "quoted" # ${HOME}
\x23 = C:\temp\u00f6\x5cx64\
export A = \x00\xff\xc2\xa0
ttl 5s =
  | ttl 5s
  |  a\x0d
  |
\x7c\x0a =
"#;
    let server = Server::with(&format!("# d-engine export of prefix:\n{lines}# end of export\n"));
    assert_eq!(server.content(), lines);
    assert_eq!([" a=b ", "#"].map(|key| server.value(key)), [" x  ", r"C:\temp\u00f6\x64\"]);
}

#[test]
fn an_escape_that_no_export_writes_is_rejected() {
    let server = Server::start();
    for (line, escape) in [
        (r"path = D:\tools\x64", r"\x64"),
        (r"D:\x86\x64 = 1", r"\x64"),
        (r"a = b\x20c", r"\x20"),
        (r"a = \x3d", r"\x3d"),
        (r"a = b\x0ac", r"\x0a"),
        (r"a = \xFF", r"\xFF"),
        (r"a = \xc3\xa9", r"\xc3"),
        ("a =\n  | \\x41", r"\x41"),
    ] {
        let file = format!("# d-engine export of prefix:\n{line}\n# end of export\n");
        assert_rejected(&server, &[], &file, &format!("has `{escape}`, which an export would not write"));
    }
}

#[test]
fn a_line_that_other_formats_read_differently_needs_its_format_stated() {
    let server = Server::start();
    for (line, cause) in [
        ("A=\"secret\"", "quotes"),
        ("B=secret # why", "`#` begins a comment"),
        ("export C=secret", "`export`"),
        ("D=${secret}", "refers to a variable"),
        (r"url=https\://secret", "a backslash"),
        ("url: http://a?b=secret", "a colon or a space"),
        ("!old=secret", "`!` begins a comment"),
    ] {
        let (code, message) = code_and_message(server.import(&[], format!("fine = #fff\n{line}")));
        assert!(code == 2 && message.contains("line 2 is ambiguous") && message.contains(cause), "{message}");
        assert!(!message.contains("secret"), "{message}");
    }
    assert_eq!(server.content(), "");
    server.imported(&["--text-format=export"], "user:1 = \"a\" # b");
    assert_eq!(server.value("user:1"), "\"a\" # b");
}

#[test]
fn a_properties_file_is_read_as_java_reads_it() {
    let server = Server::start();
    let file = "! a comment\nurl=https\\://shop/\ncity : K\\u00f6ln Süd\nlist a,\\\n   b\nquoted=\"q\"\nlast=z\\";
    let (code, message) = code_and_message(server.import(&["--text-format=properties"], file));
    assert_eq!((code, message.as_str()), (0, ""));
    assert_eq!(server.content(), "city = Köln Süd\nlast = z\nlist = a,b\nquoted = \"q\"\nurl = https://shop/\n");
    assert_rejected(&server, &[], file, "--text-format properties");
    assert_rejected(&server, &["--text-format=properties"], "a=1\nb=C:\\users", "line 2 has a `\\u`");
    assert_rejected(&server, &["--text-format=properties"], &server.text(&["kv", "export"]), "Omit --text-format");
}

#[test]
fn the_responses_of_the_http_apis_of_consul_and_etcd_are_imported() {
    let server = Server::with("shop/stale = 1");
    let consul = r#"[{"LockIndex":0,"Key":"shop/","Flags":0,"Value":null,"CreateIndex":7,"ModifyIndex":7},
        {"LockIndex":0,"Key":"shop/port","Flags":0,"Value":"ODA4MA==","CreateIndex":8,"ModifyIndex":8}]"#;
    let (code, message) = code_and_message(server.import(&["--prune", "--prefix=shop/"], consul));
    assert_eq!((code, message.as_str()), (0, ""));
    let etcd = r#"{"header":{"cluster_id":"14841639068965178418","member_id":"10276657743932975437","revision":"3",
        "raft_term":"2"},"kvs":[{"key":"YXBwL2E=","create_revision":"2","mod_revision":"2","version":"1","value":"MQ=="},
        {"key":"YXBwL2w=","create_revision":"3","mod_revision":"3","version":"1","value":"eA==",
        "lease":"7587869753155470853"}],"count":"2"}"#;
    server.imported(&[], etcd);
    assert_eq!(server.content(), "app/a = 1\nshop/ =\nshop/port = 8080\n");
    let limited = etcd.replace(r#""count":"2""#, r#""count":"3""#);
    assert_rejected(&server, &["--prune", "--prefix=app/"], &limited, "needs a complete file");
}
