//! How results are shown: a table or pairs for people, one JSON document for programs. Must not know any command.

mod ids;
mod narrow;

use comfy_table::{Attribute, Cell, CellAlignment, Table, presets};
use serde::Serialize;
use std::io::Write;
use weft_command::{Outcome, While};

/// Whether this process, which runs one command, has changed anything. Only set-up commands say so.
static CHANGED: std::sync::OnceLock<bool> = std::sync::OnceLock::new();

#[derive(Serialize)]
struct WithChange<'v, T> {
    #[serde(flatten)]
    value: &'v T,
    changed: bool,
}

/// What the reader of the output is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Audience {
    Person,
    Program,
}

impl Audience {
    #[must_use]
    pub const fn of(json: bool) -> Self {
        if json { Self::Program } else { Self::Person }
    }

    /// The result that is shown next gets the field `changed`.
    pub fn note_change(self, is_changed: bool) {
        if CHANGED.set(is_changed).is_ok() && !is_changed && self == Self::Person {
            eprintln!("weft: that was so already, and nothing was changed");
        }
    }

    /// Prints `value` as JSON for a program, or what `show` makes of it for a person.
    ///
    /// # Errors
    /// When standard output is gone.
    pub fn show<T: Serialize>(self, value: &T, show: impl FnOnce(&T) -> String) -> Outcome {
        let text = match self {
            Self::Program => match CHANGED.get() {
                Some(&changed) => ids::to_json(&WithChange { value, changed }),
                None => ids::to_json(value),
            }
            .doing("write JSON")?,
            Self::Person => show(value),
        };
        say(&text)
    }

    /// As [`Self::show`], for a list that does not fit into memory. A program gets one array.
    ///
    /// # Errors
    /// The first one among the pages, and when standard output is gone.
    pub fn show_pages<T: Serialize>(
        self,
        pages: impl Iterator<Item = Outcome<Vec<T>>>,
        show: impl Fn(&[T]) -> String,
        mut print: impl FnMut(&str) -> Outcome,
    ) -> Outcome {
        let mut pages = pages.filter(|page| !page.as_ref().is_ok_and(Vec::is_empty)).peekable();
        if pages.peek().is_none() {
            return print(&if self == Self::Person { show(&[]) } else { "[]".to_owned() });
        }
        let mut opening = "[\n";
        while let Some(page) = pages.next().transpose()? {
            if self == Self::Person {
                print(&show(&page))?;
                continue;
            }
            let array = ids::to_json(&page).doing("write JSON")?;
            let items = array.trim_start_matches("[\n").trim_end_matches("\n]");
            let closing = if pages.peek().is_some() { "," } else { "\n]" };
            print(&format!("{}{items}{closing}", std::mem::take(&mut opening)))?;
        }
        Ok(())
    }
}

/// Prints a line. A closed pipe (`weft ... | head`) ends the program quietly, as other tools do.
///
/// # Errors
/// When standard output fails otherwise.
pub fn say(text: &str) -> Outcome {
    let mut out = std::io::stdout().lock();
    match writeln!(out, "{text}").and_then(|()| out.flush()) {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => std::process::exit(0),
        other => other.doing("write to standard output"),
    }
}

/// Prints a line if anybody reads it. For what must go on all the same: a command that has started processes must not
/// end before it has stopped them, whatever became of its output (`weft dev | tee`, and Ctrl-C ends both).
pub fn tell(text: &str) {
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{text}").and_then(|()| out.flush());
}

/// A table under construction: headings, then rows; numbers stand on the right.
pub struct Listing {
    table: Table,
    empty: &'static str,
    rows: usize,
}

impl Listing {
    /// A heading that starts with `>` is right-aligned. `empty` is shown instead of a table without rows.
    #[must_use]
    pub fn new(headings: &[&str], empty: &'static str) -> Self {
        let mut table = Table::new();
        table.load_style(presets::UTF8_HORIZONTAL_ONLY);
        table.set_header(headings.iter().map(|h| Cell::new(h.trim_start_matches('>')).add_attribute(Attribute::Bold)));
        for (index, heading) in headings.iter().enumerate() {
            if let (true, Some(column)) = (heading.starts_with('>'), table.column_mut(index)) {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        Self { table, empty, rows: 0 }
    }

    /// For a table that would pass 80 columns with the usual gaps.
    #[must_use]
    pub fn compact(mut self) -> Self {
        for column in self.table.column_iter_mut() {
            column.set_padding((0, 1));
        }
        self
    }

    /// Leaves only the line below the headings, for a long list of short rows.
    #[must_use]
    pub fn without_rules(mut self) -> Self {
        self.table.style_mut().row_separator = comfy_table::LineStyle::none();
        self
    }

    /// Names come from people, and from programs that may mean the reader's terminal harm.
    pub fn row<I: IntoIterator<Item = String>>(&mut self, cells: I) {
        self.table.add_row(cells.into_iter().map(|cell| without_control(&cell)));
        self.rows += 1;
    }

    #[must_use]
    pub fn finish(self) -> String {
        match self.table.width() {
            _ if self.rows == 0 => self.empty.to_owned(),
            Some(width @ 1..) => narrow::fitted(self.table, width),
            // In a pipe each row is one line, for grep. A serial console says that it has no columns.
            _ => self.table.to_string(),
        }
    }
}

/// Control characters as people write them, `\n` say; everything else as it is.
fn without_control(text: &str) -> String {
    let shown = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.to_string() };
    if text.contains(char::is_control) { text.chars().map(shown).collect() } else { text.to_owned() }
}

/// `name  value` lines with the values in one column.
#[must_use]
pub fn pairs(rows: &[(&str, String)]) -> String {
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let lines: Vec<String> = rows
        .iter()
        .map(|(name, value)| {
            format!("{name:width$}  {}", value.split('\n').map(without_control).collect::<Vec<_>>().join("\n"))
        })
        .collect();
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_gets_the_same_text_in_pages_as_at_once() {
        for pages in [vec![], vec![vec![]], vec![vec![[1]]], vec![vec![], vec![[1], [2]], vec![], vec![[3]], vec![]]] {
            let (whole, mut lines) = (ids::to_json(&pages.concat()).unwrap(), Vec::new());
            let print = |text: &str| {
                lines.push(text.to_owned());
                Ok(())
            };
            assert!(Audience::Program.show_pages(pages.into_iter().map(Ok), |_| String::new(), print).is_ok());
            assert_eq!(lines.join("\n"), whole);
        }
    }

    #[test]
    fn a_name_does_nothing_to_the_terminal_of_who_reads_it() {
        let mut table = Listing::new(&["name"], "none");
        table.row(["red\x1b[31m\nöl".to_owned()]);
        let shown = table.finish();
        assert!(shown.contains("red\\u{1b}[31m\\nöl") && !shown.contains('\x1b'), "{shown}");
    }
}
