//! The top-level modules of this crate import each other in one direction only.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// Without comments and without tests.
fn code_of(path: &Path) -> String {
    if path.ends_with("tests") {
        return String::new();
    }
    if path.is_dir() {
        return fs::read_dir(path).unwrap().map(|entry| code_of(&entry.unwrap().path())).collect();
    }
    let text = fs::read_to_string(path).unwrap();
    text.lines().take_while(|line| *line != "mod tests {").filter(|line| !line.trim_start().starts_with("//")).collect()
}

#[test]
fn the_modules_of_the_store_have_no_import_cycle() {
    let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("src")).unwrap() {
        let path = entry.unwrap().path();
        let (name, code) = (path.file_stem().unwrap().to_str().unwrap().to_owned(), code_of(&path));
        let named = code
            .split("crate::")
            .skip(1)
            .filter_map(|rest| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next());
        imports.entry(name.clone()).or_default().extend(named.filter(|other| *other != name).map(str::to_owned));
    }
    assert!(imports["store"].contains("slots"));
    let users = imports.iter().filter(|(_, used)| used.contains("migrate")).map(|(name, _)| name.as_str());
    assert_eq!(
        Vec::from_iter(users),
        ["fault", "inspect", "salvage", "store"],
        "only these may read the earlier formats"
    );
    while let Some(lowest) = imports.iter().find(|(_, used)| used.iter().all(|other| !imports.contains_key(other))) {
        imports.remove(&lowest.0.clone());
    }
    assert!(imports.is_empty(), "these are in a cycle, or above one: {:?}", imports.keys());
}
