//! Tables as the benchmarks print them.

use comfy_table::{Cell, CellAlignment, Row, Table, presets};

/// A table with these headings.
#[must_use]
pub fn table(headings: impl Into<Row>) -> Table {
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED);
    table.set_header(headings);
    table
}

/// Adds a row of a name and numbers.
pub fn add_row(table: &mut Table, name: &str, numbers: impl IntoIterator<Item = String>) {
    table.add_row(std::iter::once(Cell::new(name)).chain(numbers.into_iter().map(right)));
}

/// A cell with a number.
fn right(number: String) -> Cell {
    Cell::new(number).set_alignment(CellAlignment::Right)
}

/// Bytes in mebibytes.
#[must_use]
pub fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}
