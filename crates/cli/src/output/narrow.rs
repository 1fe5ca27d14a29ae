//! A table in a terminal that is too narrow for it.
//!
//! Guarantees: sizes, addresses and ids stay in one piece, for people copy them. Columns move closer and sentences wrap; where that is not
//! enough, each row becomes a paragraph. Must not know any command.

use super::pairs;
use comfy_table::{Cell, ColumnConstraint, Row, Table, Width};

/// A cell up to a date with its time is one value, whatever spaces it has.
const LONGEST_VALUE: usize = 19;
/// A word that is longer than an id may be broken.
const LONGEST_WORD: usize = 36;
/// Between columns where there is room: a space on either side, and one that separates.
const USUAL_GAP: usize = 3;

pub fn fitted(mut table: Table, width: u16) -> String {
    let spare = |columns: &[usize], gap| (usize::from(width) + 1).checked_sub(columns.iter().map(|c| c + gap).sum());
    let wanted: Vec<usize> = table.column_max_content_widths().into_iter().map(usize::from).collect();
    if spare(&wanted, USUAL_GAP).is_some() {
        return table.to_string();
    }
    let texts = |row: &Row| row.cell_iter().map(Cell::content).collect::<Vec<_>>();
    let headings = table.header().map(texts).unwrap_or_default();
    let rows: Vec<_> = table.row_iter().map(texts).collect();
    let least_of = |(column, heading): (usize, &String)| {
        rows.iter()
            .filter_map(|row| row.get(column))
            .map(|cell| least_width(cell))
            .fold(longest_word(heading), usize::max)
    };
    let least: Vec<usize> = headings.iter().enumerate().map(least_of).collect();
    let Some((padding, mut spare)) =
        [1, 0].into_iter().find_map(|padding| Some((padding, spare(&least, padding + 1)?)))
    else {
        let paragraph = |row| pairs(&headings.iter().map(String::as_str).zip(row).collect::<Vec<_>>());
        return rows.into_iter().map(paragraph).collect::<Vec<_>>().join("\n\n");
    };
    for ((column, least), wanted) in table.column_iter_mut().zip(least).zip(wanted) {
        let more = wanted.saturating_sub(least).min(spare);
        spare -= more;
        let width = Width::Fixed((least + more + padding) as u16);
        column.set_padding((0, padding as u16)).set_constraint(ColumnConstraint::Absolute(width));
    }
    table.to_string()
}

fn least_width(cell: &str) -> usize {
    let whole = cell.chars().count();
    if whole <= LONGEST_VALUE { whole } else { longest_word(cell).max(LONGEST_VALUE) }
}

fn longest_word(text: &str) -> usize {
    text.split(' ').map(|word| word.chars().count()).max().unwrap_or(0).clamp(1, LONGEST_WORD)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Listing;

    #[test]
    fn a_table_fits_the_terminal_and_no_value_is_broken() {
        let values = ["192.168.100.101:7400", "69.7 GiB", "/var/lib/weft/disks/0"];
        for width in 50..120 {
            let mut listing = Listing::new(&["address", ">free", "path", "what"], "none");
            listing.row(values.into_iter().chain(["it is down: start it again, or replace it"]).map(str::to_owned));
            let shown = fitted(listing.table, width);
            assert!(shown.lines().all(|line| line.chars().count() <= usize::from(width)), "{width}:\n{shown}");
            assert!(values.iter().all(|value| shown.contains(value)), "{width}:\n{shown}");
            assert!(width < 80 || shown.contains('═'), "there is room for a table:\n{shown}");
        }
    }
}
