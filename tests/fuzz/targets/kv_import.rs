//! Any file is parsed or rejected by `kv import`, without a panic, and any key and value survive an export.
#![no_main]

use std::sync::LazyLock;

use d_engine_cli_common::kv_file::{FileFormat, JsonFormat, TextFormat, format, parse};
use d_engine_common::text;
use d_engine_fuzz::Seed;

/// An export, and the JSON of etcdctl, Consul and d-engine.
static SEEDS: LazyLock<[Seed; 4]> = LazyLock::new(|| {
    let files = [
        &export(b"app/=\xff", "two\n lines\u{a0}".as_bytes()),
        r#"{"header":{"member_id":1},"kvs":[{"key":"YQ==","value":"Yg==","lease":7}],"more":false,"count":1}"#,
        r#"[{"key":"a","flags":0,"value":"Yg=="},{"key":"b","flags":1,"value":""}]"#,
        r#"{"header":{"node_id":1},"kv":{"key":"a","key_base64":"YQ==","value":"\u0062","value_base64":"Yg=="}}"#,
    ];
    files.map(|file| {
        parse(file, None, true).expect("the seed is valid");
        Seed::new(file.into())
    })
});

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let [seed, options, rest @ ..] = input else { return };
    let json = [JsonFormat::Etcd, JsonFormat::Consul, JsonFormat::Plain].map(FileFormat::Json);
    let text = [TextFormat::Export, TextFormat::Properties].map(FileFormat::Text);
    let format = json.into_iter().chain(text).nth(usize::from(options % 8));
    for file in [rest, &SEEDS[usize::from(*seed) % SEEDS.len()].edited(rest)] {
        if let Ok(text) = text::decode(file)
            && let Ok(mut document) = parse(&text, format, options & 8 != 0)
        {
            let _ = document.replace_prefix(b"a", b"");
        }
    }

    let Some((key, value)) = rest.split_at_checked(usize::from(*seed) + 1) else { return };
    let text = text::decode(export(key, value).as_bytes()).expect("an export is text");
    let document = parse(&text, None, false).expect("an export is valid");
    let entries: Vec<_> = document.entries.iter().map(|(key, entry)| (&key[..], &entry.value[..])).collect();
    assert_eq!(entries, [(key, value)]);
    assert_eq!(document.prefixes, [key]);
});

fn export(key: &[u8], value: &[u8]) -> String {
    format::header(key) + &format::entry(key, value) + format::END
}
