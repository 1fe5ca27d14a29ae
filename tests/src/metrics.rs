//! The metric families that docs/MONITORING.md promises. Tests hold the monitor's source, its output, the dashboard and the rules against them.

use std::collections::BTreeSet;
use std::path::Path;

#[derive(Debug)]
pub struct Family {
    pub name: String,
    /// `gauge`, `counter` or `histogram`.
    pub kind: String,
    pub labels: BTreeSet<String>,
}

impl Family {
    /// The labels of the samples with this name, if they are of this family.
    #[must_use]
    pub fn labels_of(&self, sample: &str) -> Option<BTreeSet<&str>> {
        let bound = match (self.kind.as_str(), sample.strip_prefix(&self.name)?) {
            ("gauge", "") | ("counter", "_total") | ("histogram", "_sum" | "_count") => None,
            ("histogram", "_bucket") => Some("le"),
            _ => return None,
        };
        Some(self.labels.iter().map(String::as_str).chain(bound).collect())
    }
}

/// A file of the repository.
///
/// # Panics
/// When it cannot be read.
#[must_use]
pub fn source(path: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)).expect(path)
}

#[must_use]
pub fn documented() -> Vec<Family> {
    let quoted = |cell: &str| cell.split('`').skip(1).step_by(2).map(str::to_owned).collect::<BTreeSet<_>>();
    let mut families = Vec::new();
    for row in source("docs/MONITORING.md").lines().filter(|line| line.starts_with("| `weft_")) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let family = |name| Family { name, kind: cells[2].to_owned(), labels: quoted(cells[3]) };
        families.extend(quoted(cells[1]).into_iter().map(family));
    }
    families
}

/// The names in the monitor's source. A scrape would not show all, because a family without a value is left out.
#[must_use]
pub fn exported() -> BTreeSet<String> {
    let source = source("crates/monitor/src/metrics.rs");
    let is_name = |part: &&str| part.starts_with("weft_") && part.chars().all(|c| c.is_alphanumeric() || c == '_');
    source.split('"').filter(is_name).map(str::to_owned).collect()
}
