//! The files that are generated from the definition of the command line: the reference, man pages and shell completion.

use std::process::Command;

use crate::shell::PROGRAM;

fn printed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_cli_reference_is_up_to_date() {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/cli.md")).unwrap();
    let generated = printed(Command::new(PROGRAM).arg("reference"));
    assert!(page == generated, "the CLI reference is stale. Run: {PROGRAM} reference > docs/reference/cli.md");
}

#[test]
fn every_visible_command_has_a_man_page() {
    let directory = tempfile::tempdir().unwrap();
    let pages = directory.path().join("man/man1");
    printed(Command::new(PROGRAM).arg("man").arg(&pages).env("D_ENGINE_USER", "root:opensesame"));
    for (page, words) in [("d-engine.1", "Exit codes"), ("d-engine-kv-put.1", "Write a key")] {
        let page = std::fs::read_to_string(pages.join(page)).unwrap();
        assert!(page.contains(words) && !page.contains("opensesame"), "{page}");
    }
    assert!(!pages.join("d-engine-supervise.1").exists());
}

#[test]
fn bash_completes_subcommands_options_and_values() {
    const SCRIPT: &str = r#"
        source <("$0" completion bash)
        function=$(complete -p d-engine | sed 's/.*-F \([^ ]*\).*/\1/')
        COMP_WORDS=(d-engine "$@") COMP_CWORD=$#
        "$function" d-engine "${COMP_WORDS[COMP_CWORD]}" "${COMP_WORDS[COMP_CWORD - 1]}"
        echo "${COMPREPLY[*]}""#;
    for (typed, completed) in [
        ("mem", "member"),
        ("kv ra", "range"),
        ("kv range --keys", "--keys-only"),
        ("lease keep-alive --onc", "--once"),
        ("status --output j", "json"),
    ] {
        let offered = printed(Command::new("bash").args(["-c", SCRIPT, PROGRAM]).args(typed.split(' ')));
        assert_eq!(offered.trim(), completed, "{typed}");
    }
}
