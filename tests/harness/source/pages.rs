//! Reads the documentation.

use super::root;
use super::tidy::read_tree;

/// The text of a file of the checkout.
#[must_use]
pub fn read(path: &str) -> String {
    let path = root().join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The path and the text of each page.
#[must_use]
pub fn documents() -> Vec<(String, String)> {
    let is_page = |path: &str| path.starts_with("docs/") && path.ends_with(".md");
    let files = read_tree(root()).into_iter().map(|file| (file.path, file.text));
    files.filter(|(path, _)| is_page(path) || path == "README.md").collect()
}

/// The fenced blocks of one language.
#[must_use]
pub fn blocks<'a>(text: &'a str, language: &str) -> Vec<&'a str> {
    let fence = format!("```{language}\n");
    text.split(fence.as_str()).skip(1).filter_map(|rest| rest.split("```").next()).collect()
}
