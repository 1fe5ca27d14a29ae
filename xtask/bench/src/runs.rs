//! Several runs of one measurement: who goes when, and what their figures come to.

/// The order of the sides in one turn. Another one begins each time, so that none always runs into what the same one left to be
/// written back.
pub fn order(sides: usize, turn: usize) -> impl Iterator<Item = usize> {
    (0..sides).map(move |at| (at + turn) % sides)
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Summary {
    pub median: f64,
    /// From the least to the most, as a share of the median.
    pub spread: f64,
}

impl Summary {
    pub fn of(figures: impl Iterator<Item = f64>) -> Self {
        let mut figures: Vec<f64> = figures.collect();
        figures.sort_by(f64::total_cmp);
        let (Some(least), Some(most)) = (figures.first(), figures.last()) else { return Self::default() };
        let median = f64::midpoint(figures[(figures.len() - 1) / 2], figures[figures.len() / 2]);
        Self { median, spread: if median > 0.0 { (most - least) / median } else { 0.0 } }
    }
}

/// Heads for [`cells`].
pub fn heads(names: &[&str]) -> String {
    let head = |(at, name)| format!("| {name:>15} {}", if at == 0 { "" } else { "|  ratio " });
    names.iter().enumerate().map(head).collect()
}

/// One cell for each side, ours first; behind each of the others, how many times as fast ours is.
pub fn cells(sides: &[Summary]) -> String {
    let cell = |(at, side): (usize, &Summary)| {
        let figure = format!("{:.0} ({:.0} %)", side.median, side.spread * 100.0);
        let ratio = if at == 0 { String::new() } else { format!("| {:5.2}x ", sides[0].median / side.median) };
        format!("| {figure:>15} {ratio}")
    };
    sides.iter().enumerate().map(cell).collect()
}

/// The line of heads and a rule below it: with that a table is Markdown.
pub fn ruled(heads: &str) -> String {
    format!("{heads}\n{}\n", heads.replace(|c| c != '|', "-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_run_that_is_far_off_shows_in_the_spread_and_not_in_the_median() {
        assert_eq!(Summary::of([110.0, 10.0, 100.0].into_iter()), Summary { median: 100.0, spread: 1.0 });
        assert_eq!(Summary::of([30.0, 10.0].into_iter()), Summary { median: 20.0, spread: 1.0 });
    }

    #[test]
    fn ratios_are_ours_by_theirs() {
        let line = cells(&[300.0, 100.0, 600.0].map(|median| Summary { median, spread: 0.1 }));
        let words: Vec<&str> = line.split('|').skip(1).map(str::trim).collect();
        assert_eq!(words, ["300 (10 %)", "100 (10 %)", "3.00x", "600 (10 %)", "0.50x"]);
    }
}
