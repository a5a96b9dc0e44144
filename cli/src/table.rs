//! Tables.
//!
//! On a terminal a row takes one line: the widest cells are cut, then the last columns left out, and a message says so.
//! Elsewhere a program may read the table, so nothing is cut; a very wide cell shifts only its own row. comfy-table
//! can do neither, and needs time for a cell that grows with the square of its length.

use std::io::IsTerminal;
use std::sync::{LazyLock, Once};

use console::{Term, measure_text_width, truncate_str};
use d_engine_common::text::visible;

use crate::failure::Failure;
use crate::output::{self, Buffered};

const GAP: usize = 2;
/// Cells up to this width are never cut: that of an IPv4 address with its port.
const CELL_MIN: usize = 21;
/// Where nothing is cut, cells up to this width are aligned.
const ALIGNED_MAX: usize = 64;

/// Prints a table. Without rows, prints only the names of the columns.
pub(crate) fn print<const N: usize>(
    names: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> Result<(), Failure> {
    let mut table = Table::new(names);
    table.print(rows)?;
    table.finish();
    Ok(())
}

pub(crate) fn fields<'a>(rows: impl IntoIterator<Item = (&'a str, String)>) -> Result<(), Failure> {
    print(["FIELD", "VALUE"], rows.into_iter().map(|(field, value)| [field.to_owned(), value]))
}

/// A table that is printed in parts, so that it need not fit in memory. A later part can widen a column.
pub(crate) struct Table<'a, const N: usize> {
    names: [&'a str; N],
    has_begun: bool,
    /// The widest cell of each column so far.
    widest: [usize; N],
    cut: usize,
    /// How many columns every part has shown.
    columns: usize,
}

impl<'a, const N: usize> Table<'a, N> {
    pub(crate) fn new(names: [&'a str; N]) -> Self {
        Self { names, has_begun: false, widest: [0; N], cut: 0, columns: N }
    }

    /// Prints the next rows, and the names of the columns before the first.
    pub(crate) fn print(&mut self, rows: impl IntoIterator<Item = [String; N]>) -> Result<(), Failure> {
        let names = (!std::mem::replace(&mut self.has_begun, true)).then(|| self.names.map(str::to_owned));
        // Names, addresses and problems may come from others: escape what a terminal would interpret.
        let rows = rows.into_iter().map(|row| row.map(|cell| visible(&cell)));
        let rows: Vec<_> = names.into_iter().chain(rows).collect();
        let shown = lay_out(&rows, terminal(), &mut self.widest);
        (self.cut, self.columns) = (self.cut + shown.cut, self.columns.min(shown.columns));
        let mut out = Buffered::new();
        shown.lines.iter().try_for_each(|line| out.line(line))?;
        out.flush()
    }

    /// Says what did not fit the terminal.
    pub(crate) fn finish(self) {
        let left_out = self.names[self.columns..].join(", ");
        let missing = match (self.cut, self.columns < N) {
            (0, false) => return,
            (0, true) => format!("columns omitted: {left_out}"),
            (cut, false) => format!("cells cut at …: {cut}"),
            (cut, true) => format!("cells cut at …: {cut}; columns omitted: {left_out}"),
        };
        output::message(&format!(
            "d-engine: the table is wider than the terminal ({missing}); -o json shows everything"
        ));
    }
}

/// Prints lines that may be very long. On a terminal they are cut, too.
pub(crate) fn lines(lines: impl IntoIterator<Item = String>) -> Result<(), Failure> {
    let mut out = Buffered::new();
    lines.into_iter().try_for_each(|text| line(&mut out, &text))?;
    out.flush()
}

pub(crate) fn line(out: &mut Buffered, text: &str) -> Result<(), Failure> {
    static HINT: Once = Once::new();
    let Some(width) = terminal() else { return out.line(text) };
    let text = visible(text);
    if measure_text_width(&text) <= width {
        return out.line(&text);
    }
    out.line(&truncate_str(&text, width, "…"))?;
    out.flush()?;
    HINT.call_once(|| {
        output::message("d-engine: lines wider than the terminal are cut at …; -o json shows everything");
    });
    Ok(())
}

/// The current width of the terminal; `None` if standard output is not one.
fn terminal() -> Option<usize> {
    static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| std::io::stdout().is_terminal());
    IS_TERMINAL.then(Term::stdout)?.size_checked().map(|(_, columns)| usize::from(columns))
}

struct Shown {
    lines: Vec<String>,
    cut: usize,
    /// How many columns are shown, from the first on.
    columns: usize,
}

/// Lays rows out in lines of this width; without one, in lines as wide as they need.
fn lay_out<const N: usize>(rows: &[[String; N]], width: Option<usize>, widest: &mut [usize; N]) -> Shown {
    for row in rows {
        for (width_max, cell) in widest.iter_mut().zip(row) {
            let cell = measure_text_width(cell);
            if width.is_some() || cell <= ALIGNED_MAX {
                *width_max = cell.max(*width_max);
            }
        }
    }
    let (mut widths, mut columns) = (*widest, N);
    if let Some(width) = width {
        let taken = |cell_max: usize, columns: usize| {
            let cells: usize = widths[..columns].iter().map(|width| cell_max.min(*width)).sum();
            cells + GAP * columns.saturating_sub(1)
        };
        while columns > 1 && taken(CELL_MIN, columns) > width {
            columns -= 1;
        }
        let cell_max = (CELL_MIN..=width).rev().find(|cell_max| taken(*cell_max, columns) <= width);
        widths = widths.map(|width| width.min(cell_max.unwrap_or(CELL_MIN)));
    }
    let mut cut = 0;
    let lines = rows.iter().map(|row| {
        let mut line =
            String::with_capacity(row.iter().zip(widths).map(|(cell, column)| cell.len().max(column) + GAP).sum());
        for (cell, column) in row[..columns].iter().zip(widths) {
            let cell = match width {
                Some(_) if measure_text_width(cell) > column => {
                    cut += 1;
                    truncate_str(cell, column, "…")
                }
                _ => cell.into(),
            };
            line += &cell;
            line.extend(std::iter::repeat_n(' ', column.saturating_sub(measure_text_width(&cell)) + GAP));
        }
        line.truncate(line.trim_end().len());
        line
    });
    Shown { lines: lines.collect(), cut, columns }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(value: &str) -> [[String; 3]; 3] {
        [["KEY", "VALUE", "REVISION"], ["a", value, "7"], ["数据", "v", "12"]].map(|row| row.map(str::to_owned))
    }

    #[test]
    fn columns_are_as_wide_as_what_stands_in_them() {
        for width in [None, Some(80)] {
            let shown = lay_out(&rows("value"), width, &mut [0; 3]);
            assert_eq!(shown.lines, ["KEY   VALUE  REVISION", "a     value  7", "数据  v      12"]);
            assert_eq!((shown.cut, shown.columns), (0, 3));
        }
    }

    #[test]
    fn a_row_takes_one_line_of_the_terminal() {
        let shown = lay_out(&rows(&"v".repeat(100_000)), Some(50), &mut [0; 3]);
        assert_eq!(shown.lines[1], format!("a     {}…  7", "v".repeat(33)));
        assert!(shown.lines.iter().all(|line| measure_text_width(line) <= 50), "{:?}", shown.lines);
        assert_eq!((shown.cut, shown.columns), (1, 3));

        let shown = lay_out(&rows(&"v".repeat(100_000)), Some(30), &mut [0; 3]);
        assert_eq!(shown.lines, ["KEY   VALUE", &format!("a     {}…", "v".repeat(23)), "数据  v"]);
        assert_eq!((shown.cut, shown.columns), (1, 2), "the last column has no room");
    }

    #[test]
    fn elsewhere_everything_is_whole_and_a_wide_cell_concerns_its_row_only() {
        let long = "v".repeat(100_000);
        let shown = lay_out(&rows(&long), None, &mut [0; 3]);
        assert_eq!(shown.lines, ["KEY   VALUE  REVISION", &format!("a     {long}  7"), "数据  v      12"]);
    }
}
