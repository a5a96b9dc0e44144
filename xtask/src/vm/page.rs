//! Takes commands and configuration from the documentation, so that the stages run what users read.

use anyhow::{Context as _, Result};

use crate::checkout::Checkout;

/// The path of a page, and one of its headings.
#[derive(Clone, Copy)]
pub struct Section(pub &'static str, pub &'static str);

impl Section {
    /// The first code block or inline code that contains `part`. A `$` at the end of `part` stands for the end of the code.
    pub fn code(self, x: &Checkout, part: &str) -> Result<String> {
        let Self(page, heading) = self;
        let found = find(&x.read_file(x.root.join(page))?, heading, part);
        found.with_context(|| format!("{page} has no code with `{part}` under \"{heading}\""))
    }
}

fn find(page: &str, heading: &str, part: &str) -> Option<String> {
    let section = page.split_once(&format!("# {heading}\n"))?.1.split("\n##").next()?;
    let mut code = section.split("```").enumerate().flat_map(|(index, text)| match index % 2 {
        0 => text.split('`').skip(1).step_by(2).collect(),
        _ => Vec::from_iter(text.split_once('\n').map(|(_language, block)| block.trim())),
    });
    code.find(|code| format!("{code}$").contains(part)).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_code_of_the_section_is_found() {
        let page = "## A\n`run a`\n## B\nrun this:\n  ```sh\n  run b --now\n  ```\nThen `run b`.\n### C\n`run c`\n";
        let found = |part| super::find(page, "B", part);
        assert_eq!(found("run").unwrap(), "run b --now");
        assert_eq!(found("run b$").unwrap(), "run b");
        assert_eq!([found("run a"), found("run c"), found("this")], [None, None, None]);
    }
}
