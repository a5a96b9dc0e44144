//! The tables of `docs/reference/errors.md`.

use super::vocabulary::Vocabulary;

/// The page with the tables of today; what stands around them is written by hand.
pub(crate) fn errors(page: &str, vocabulary: &Vocabulary) -> String {
    let errors = vocabulary.errors.iter().map(|row| {
        let grpc = row.grpc.as_ref().map_or_else(String::new, |status| format!("`{status}` "));
        format!("| `{}` | {grpc}| {} |\n", row.name, row.meaning)
    });
    let limits =
        vocabulary.limits.iter().map(|(name, row)| format!("| `{name}` | {} | {} |\n", row.value, row.meaning));
    let causes = vocabulary.causes.iter().map(|row| format!("| `{}` | {} | {} |\n", row.name, row.meaning, row.remedy));
    let page = with_table(page, "| code | gRPC status | meaning |\n", errors.collect());
    let page = with_table(&page, "| cause | meaning | what to do |\n", causes.collect());
    with_table(&page, "| limit | value | meaning |\n", limits.collect())
}

/// The page with other rows in the table that has this head.
fn with_table(page: &str, head: &str, rows: String) -> String {
    let (before, table) =
        page.split_once(head).unwrap_or_else(|| panic!("docs/reference/errors.md has no table {head}"));
    let (line, rest) = table.split_once('\n').unwrap();
    let after = rest.find("\n\n").map_or("", |end| &rest[end + 1..]);
    format!("{before}{head}{line}\n{rows}{after}")
}
