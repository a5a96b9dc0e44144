//! Names that scripts and manifests use, and no `--help` lists: environment variables, those for hooks included, and the
//! annotations of Services.

use std::collections::BTreeSet;
use std::fs;

use super::folder::{files_below, promised, repository};

/// Where the programs and the client have them.
const SOURCES: [&str; 6] = ["cli/src", "client-rust/src", "common/src", "lead/src", "proto/src", "server/src"];
const BEGINNINGS: [&str; 3] = ["D_ENGINE_", "d-engine/", "zen-lead.io/"];

#[test]
pub(crate) fn every_released_variable_and_annotation_is_there() {
    let files = SOURCES.into_iter().flat_map(|source| files_below(&repository().join(source)));
    let product = files.filter(|file| file.extension().is_some_and(|found| found == "rs") && !is_test(file));
    let names: BTreeSet<String> = product.flat_map(|file| names(&fs::read_to_string(file).unwrap())).collect();
    promised("names.txt", &names);
}

fn is_test(file: &std::path::Path) -> bool {
    file.components().any(|part| part.as_os_str() == "tests") || file.ends_with("tests.rs")
}

/// The text literals of a source file that are such names.
fn names(source: &str) -> Vec<String> {
    let (product, _) = source.split_once("#[cfg(test)]").unwrap_or((source, ""));
    let is_name = |text: &&str| {
        let end = BEGINNINGS.iter().find_map(|begin| text.strip_prefix(begin));
        end.is_some_and(|end| {
            end.starts_with(char::is_alphabetic) && !end.contains(|c: char| !c.is_alphanumeric() && !"-_".contains(c))
        })
    };
    product.split('"').filter(is_name).map(str::to_owned).collect()
}
