//! Prints tables. The first rows determine the column widths and later rows are streamed, so memory
//! use does not grow with the listing.
//!
//! `comfy-table` is not used because it needs all rows at once, and cannot truncate a key in the
//! middle.

use super::out::Out;
use super::style;
use crate::failure::Failure;
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Column {
    pub(crate) title: &'static str,
    pub(crate) shape: Shape,
}

/// How the cells of a table column are aligned and truncated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// Numbers: right-aligned, never truncated.
    Number,
    /// Text: truncated at the end if the terminal is too narrow.
    Text,
    /// Keys: truncated in the middle, because long keys often differ only in their last characters.
    Key,
}

impl Column {
    pub(crate) const fn text(title: &'static str) -> Self {
        Self {
            title,
            shape: Shape::Text,
        }
    }

    pub(crate) const fn key(title: &'static str) -> Self {
        Self {
            title,
            shape: Shape::Key,
        }
    }

    pub(crate) const fn number(title: &'static str) -> Self {
        Self {
            title,
            shape: Shape::Number,
        }
    }
}

/// One cell of a table row: text that is already safe to print, and its style.
#[derive(Clone, Debug)]
pub(crate) struct Cell {
    pub(crate) text: String,
    pub(crate) style: anstyle::Style,
}

impl Cell {
    pub(crate) fn plain(text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            style: anstyle::Style::new(),
        }
    }

    pub(crate) fn styled(text: impl Into<String>, style: anstyle::Style) -> Self {
        Self {
            text: text.into(),
            style,
        }
    }

    pub(crate) fn number(number: u64) -> Self {
        Self::plain(number.to_string())
    }
}

/// The number of rows that a table buffers to compute its column widths before it starts printing.
const ROWS_MEASURED: usize = 500;

/// The number of rows that a [plain](Table::plain) table buffers to compute its column widths. It
/// is larger than `ROWS_MEASURED` because a plain table never truncates, so a wider cell in a later
/// row misaligns that row.
const PLAIN_ROWS_MEASURED: usize = 10_000;

/// The minimum width to which a text or key column is narrowed to fit the terminal.
const TEXT_WIDTH_MIN: usize = 8;

const GAP: &str = "  ";

/// A table printer that buffers the first rows to compute column widths, and then prints later rows
/// as they arrive.
pub(crate) struct Table {
    columns: &'static [Column],
    /// The minimum width of each column.
    widths_min: Vec<usize>,
    waiting: Vec<Vec<Cell>>,
    widths: Option<Vec<usize>>,
    is_plain: bool,
}

impl Table {
    pub(crate) fn new(columns: &'static [Column]) -> Self {
        let widths_min = columns.iter().map(|column| column.title.width()).collect();
        Self {
            columns,
            widths_min,
            waiting: Vec::new(),
            widths: None,
            is_plain: false,
        }
    }

    /// Creates a table for scripts: nothing is truncated or coloured, and the header is printed
    /// even if there are no rows.
    pub(crate) fn plain(columns: &'static [Column]) -> Self {
        Self {
            is_plain: true,
            ..Self::new(columns)
        }
    }

    /// Sets minimum column widths, for a table that is printed before all of its rows are known.
    pub(crate) fn at_least(mut self, widths: &[usize]) -> Self {
        for (minimum, width) in self.widths_min.iter_mut().zip(widths) {
            *minimum = (*minimum).max(*width);
        }
        self
    }

    /// Prints the buffered rows now, if there are any. This fixes the column widths for all later
    /// rows.
    pub(crate) fn print_so_far(&mut self, out: &mut Out) -> Result<(), Failure> {
        if self.waiting.is_empty() {
            Ok(())
        } else {
            self.print_waiting(out)
        }
    }

    pub(crate) fn push(&mut self, out: &mut Out, row: Vec<Cell>) -> Result<(), Failure> {
        if let Some(widths) = &self.widths {
            return print_row(out, self.columns, widths, self.available(out), &row);
        }
        self.waiting.push(row);
        let measured = if self.is_plain {
            PLAIN_ROWS_MEASURED
        } else {
            ROWS_MEASURED
        };
        if self.waiting.len() == measured {
            self.print_waiting(out)
        } else {
            Ok(())
        }
    }

    /// Prints any rows that are still buffered. An empty table prints nothing, except that a table
    /// created with `plain` prints its header.
    pub(crate) fn finish(mut self, out: &mut Out) -> Result<(), Failure> {
        if self.is_plain && self.widths.is_none() {
            self.print_waiting(out)
        } else {
            self.print_so_far(out)
        }
    }

    /// Returns the width at which lines are truncated, or `None` for a plain table or if the output
    /// is not a terminal.
    fn available(&self, out: &Out) -> Option<usize> {
        if self.is_plain { None } else { out.width() }
    }

    fn print_waiting(&mut self, out: &mut Out) -> Result<(), Failure> {
        let mut widths = self.widths_min.clone();
        for row in &self.waiting {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = (*width).max(cell.text.width());
            }
        }
        let available = self.available(out);
        if let Some(available) = available {
            fit(self.columns, &mut widths, available);
        }

        let style = if self.is_plain {
            anstyle::Style::new()
        } else {
            style::HEADING
        };
        let head: Vec<Cell> = self
            .columns
            .iter()
            .map(|column| Cell::styled(column.title, style))
            .collect();
        print_row(out, self.columns, &widths, available, &head)?;
        for row in self.waiting.drain(..) {
            print_row(out, self.columns, &widths, available, &row)?;
        }
        self.widths = Some(widths);
        Ok(())
    }
}

/// Narrows the text and key columns in `widths`, widest first, until a row fits in `available`
/// characters or they have all reached `TEXT_WIDTH_MIN`.
fn fit(columns: &[Column], widths: &mut [usize], available: usize) {
    let gaps = GAP.len() * columns.len().saturating_sub(1);
    loop {
        let total = widths.iter().sum::<usize>() + gaps;
        if total <= available {
            return;
        }
        let texts = columns
            .iter()
            .zip(widths.iter_mut())
            .filter(|(column, _)| column.shape != Shape::Number);
        let Some((_, widest)) = texts.max_by_key(|(_, width)| **width) else {
            return;
        };
        if *widest <= TEXT_WIDTH_MIN {
            return;
        }
        *widest -= 1;
    }
}

fn print_row(
    out: &mut Out,
    columns: &[Column],
    widths: &[usize],
    available: Option<usize>,
    row: &[Cell],
) -> Result<(), Failure> {
    let is_narrow = available.is_some();
    let last = row.len().saturating_sub(1);
    let mut pieces = Vec::new();
    for (index, ((column, &width), cell)) in columns.iter().zip(widths).zip(row).enumerate() {
        let text = match column.shape {
            Shape::Text if is_narrow => cut(&cell.text, width),
            Shape::Key if is_narrow => cut_in_the_middle(&cell.text, width),
            Shape::Number | Shape::Text | Shape::Key => cell.text.clone(),
        };

        let padding = Cell::plain(" ".repeat(width.saturating_sub(text.width())));
        let cell = Cell::styled(text, cell.style);
        match column.shape {
            Shape::Number => pieces.extend([padding, cell]),
            // Trailing spaces would only make the line wrap.
            Shape::Text | Shape::Key if index == last => pieces.push(cell),
            Shape::Text | Shape::Key => pieces.extend([cell, padding]),
        }
        if index != last {
            pieces.push(Cell::plain(GAP));
        }
    }

    if let Some(available) = available {
        cut_line(&mut pieces, available);
    }
    let line: String = pieces
        .iter()
        .map(|piece| out.styled(piece.style, &piece.text))
        .collect();
    out.line(&line)
}

/// Truncates a row, given as its cells and padding, to the width `available`. A row can still be
/// too wide after `fit`, which never narrows number columns, and a wrapped row would be harder to
/// read.
fn cut_line(pieces: &mut Vec<Cell>, available: usize) {
    let mut room = available;
    for index in 0..pieces.len() {
        let rest: usize = pieces[index..].iter().map(|piece| piece.text.width()).sum();
        let width = pieces[index].text.width();
        if rest <= room {
            return;
        }
        if width >= room {
            // Append a space so that `cut` adds an ellipsis even if this piece fits exactly,
            // because later pieces are dropped.
            pieces[index].text.push(' ');
            pieces[index].text = cut(&pieces[index].text, room);
            pieces.truncate(index + 1);
            return;
        }
        room -= width;
    }
}

/// Shortens `text` to `width` columns by replacing its middle with an ellipsis. Returns `text`
/// unchanged if it fits.
fn cut_in_the_middle(text: &str, width: usize) -> String {
    if text.width() <= width {
        return text.to_owned();
    }
    let tail_max = width.saturating_sub(1) / 2;
    let mut used = 0;
    let tail: Vec<char> = text
        .chars()
        .rev()
        .take_while(|character| {
            used += character.width().unwrap_or(0);
            used <= tail_max
        })
        .collect();
    let tail: String = tail.into_iter().rev().collect();
    cut(text, width - tail.width()) + &tail
}

/// Shortens `text` to `width` columns by replacing its end with an ellipsis. Returns `text`
/// unchanged if it fits.
fn cut(text: &str, width: usize) -> String {
    if text.width() <= width {
        return text.to_owned();
    }
    let mut out = String::new();
    let mut used = 1;
    for character in text.chars() {
        let wide = character.width().unwrap_or(0);
        if used + wide > width {
            break;
        }
        used += wide;
        out.push(character);
    }
    out.push('…');
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wide_columns_give_way_and_numbers_stay() {
        let columns = [
            Column::text("key"),
            Column::number("bytes"),
            Column::text("value"),
        ];
        let mut widths = [20, 30, 100];
        fit(&columns, &mut widths, 80);
        assert_eq!(widths, [20, 30, 26]);
        fit(&columns, &mut widths, 10);
        assert_eq!(widths, [TEXT_WIDTH_MIN, 30, TEXT_WIDTH_MIN]);
    }

    #[test]
    fn text_is_cut_by_the_columns_it_takes() {
        assert_eq!(cut("abcdef", 6), "abcdef");
        assert_eq!(cut("abcdefg", 6), "abcde…");
        assert_eq!(cut("日本語", 5), "日本…");
        assert_eq!(cut_in_the_middle("abcdef", 6), "abcdef");
        assert_eq!(cut_in_the_middle("user-000001", 8), "user…001");
        assert_eq!(cut_in_the_middle("日本語日本語", 7), "日本…語");
    }

    #[test]
    fn a_line_is_cut_where_numbers_leave_no_room() {
        let check = |texts: &[&str], available, expected: &str| {
            let mut pieces: Vec<_> = texts.iter().map(|&text| Cell::plain(text)).collect();
            cut_line(&mut pieces, available);
            let line: String = pieces.into_iter().map(|piece| piece.text).collect();
            assert_eq!(line, expected);
            assert!(line.width() <= available);
        };
        check(&["123", "  ", "456"], 8, "123  456");
        check(&["123", "  ", "456"], 7, "123  4…");
        check(&["123", "  ", "456"], 5, "123 …");
        check(&["123", "456"], 3, "12…");
    }
}
