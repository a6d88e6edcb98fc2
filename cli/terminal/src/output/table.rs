//! Renders tables with a dimmed header, columns sized to their widest cell, and right-aligned numbers.

use comfy_table::{CellAlignment, ColumnConstraint, ContentArrangement, Width, presets};
use unicode_width::UnicodeWidthStr;

use super::human::line;
use super::style::Style;

/// A column is never narrowed to less, so that ids and addresses stay whole.
const WRAPPED_WIDTH_MIN: u16 = 24;

/// The spaces between two columns.
const GAP: u16 = 2;

/// A table cell, whose control characters are escaped.
#[derive(Clone, Debug)]
pub struct Cell {
    text: String,
    paint: fn(&Style, &str) -> String,
    is_right: bool,
}

impl Cell {
    pub fn text(text: impl AsRef<str>) -> Cell {
        Cell { text: line(text.as_ref()), paint: |_, text| text.into(), is_right: false }
    }

    pub fn number(text: impl ToString) -> Cell {
        Cell { text: text.to_string(), paint: |_, text| text.into(), is_right: true }
    }

    pub fn painted(mut self, paint: fn(&Style, &str) -> String) -> Cell {
        self.paint = paint;
        self
    }
}

/// A table under construction.
#[derive(Clone, Debug)]
pub struct Table {
    header: Vec<&'static str>,
    rows: Vec<Vec<Cell>>,
}

impl Table {
    pub fn new(header: &[&'static str]) -> Table {
        Table { header: header.to_vec(), rows: Vec::new() }
    }

    /// Appends a row, which must have one cell per column.
    pub fn row(&mut self, cells: Vec<Cell>) {
        debug_assert_eq!(cells.len(), self.header.len(), "a row needs one cell per column");
        self.rows.push(cells);
    }

    /// Renders a key-value table without a header.
    pub fn facts(style: &Style, facts: &[(&str, Cell)]) -> String {
        let width = facts.iter().map(|(name, _)| name.width()).max().unwrap_or(0);
        let line = |(name, value): &(&str, Cell)| {
            let name = style.dim(&format!("{name}{}", " ".repeat(width - name.width())));
            format!("{name}  {}\n", (value.paint)(style, &value.text))
        };
        facts.iter().map(line).collect()
    }

    pub fn render(&self, style: &Style) -> String {
        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING).set_header(self.header.iter().map(|title| style.dim(title)));
        table.add_rows(self.rows.iter().map(|row| row.iter().map(|cell| (cell.paint)(style, &cell.text))));
        // In a terminal, one long cell must not widen every row, so it continues on further lines.
        let wraps = table.width().is_some_and(|width| width > 0);
        if wraps {
            table.set_content_arrangement(ContentArrangement::Dynamic);
        }
        let widths = table.column_max_content_widths();
        for (index, (column, width)) in table.column_iter_mut().zip(widths).enumerate() {
            column.set_padding((if index == 0 { 0 } else { GAP }, 0));
            if wraps {
                let narrowest = width.min(WRAPPED_WIDTH_MIN) + column.padding_width();
                column.set_constraint(ColumnConstraint::LowerBoundary(Width::Fixed(narrowest)));
            }
            if self.rows.first().is_some_and(|row| row[index].is_right) {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        table.trim_fmt() + "\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_by_display_width() {
        let mut table = Table::new(&["NAME", "SIZE"]);
        table.row(vec![Cell::text("a"), Cell::number(5)]);
        table.row(vec![Cell::text("名前b"), Cell::number(1000)]);
        assert_eq!(table.render(&Style::plain()), "NAME   SIZE\na         5\n名前b  1000\n");
    }

    #[test]
    fn control_characters_in_cells_are_escaped() {
        let mut table = Table::new(&["ID", "SIZE"]);
        table.row(vec![Cell::text("a\x1b[2J\n"), Cell::number(5)]);
        assert_eq!(table.render(&Style::plain()), "ID            SIZE\na\\u{1b}[2J\\n     5\n");
        let facts = Table::facts(&Style::plain(), &[("id", Cell::text("a\r\nb").painted(Style::bold))]);
        assert_eq!(facts, "id  a\\r\\nb\n");
    }
}
