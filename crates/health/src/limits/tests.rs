//! Holds `table.txt` to the source: no bound without a row, no row without a bound, and a warning for each row that promises one.

use super::*;
use std::collections::BTreeSet;
use std::path::Path;

const TABLE: &str = include_str!("table.txt");
const ALL: [Limit; 15] = [
    Limit::Nodes,
    Limit::RemovedNodes,
    Limit::Disks,
    Limit::Volumes,
    Limit::Sessions,
    Limit::Keys,
    Limit::KeysOfMember,
    Limit::Members,
    Limit::Tokens,
    Limit::Snapshots,
    Limit::SnapshotNames,
    Limit::JobSettings,
    Limit::JobSettingsBytes,
    Limit::Layers,
    Limit::LayerNumbers,
];

/// Fate, reason and names.
fn rows() -> impl Iterator<Item = [&'static str; 3]> {
    let rows = TABLE.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    rows.map(|row| row.split('|').map(str::trim).collect::<Vec<_>>().try_into().unwrap())
}

fn add_bounds(directory: &Path, of_crate: &str, found: &mut BTreeSet<String>) {
    for path in std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if ["tests", "tests.rs", "sim"].iter().any(|name| path.ends_with(name)) {
            continue;
        }
        if path.is_dir() {
            add_bounds(&path, of_crate, found);
        } else if path.extension().is_some_and(|ending| ending == "rs") {
            let is_central = path.ends_with("types/src/limits.rs");
            let text = std::fs::read_to_string(&path).unwrap();
            let declared = text.lines().filter(|line| line.starts_with("pub") || line.starts_with("const"));
            for (name, _) in declared.filter_map(|line| line.split_once("const ")?.1.split_once(": ")) {
                if is_central {
                    found.insert(name.to_owned());
                } else if name.starts_with("MAX_") || name.starts_with("MOST_") {
                    found.insert(format!("{of_crate}:{name}"));
                }
            }
        }
    }
}

#[test]
fn every_bound_has_a_row() {
    let mut bounds = BTreeSet::new();
    for entry in std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("..")).unwrap().map(Result::unwrap) {
        if entry.file_name() != "sim" {
            add_bounds(&entry.path().join("src"), entry.file_name().to_str().unwrap(), &mut bounds);
        }
    }
    let names = rows().flat_map(|[.., names]| names.split(' ')).filter(|name| !name.starts_with('('));
    let listed: BTreeSet<String> = names.map(str::to_owned).collect();
    let differing: Vec<_> = bounds.symmetric_difference(&listed).collect();
    assert!(
        differing.is_empty(),
        "say in table.txt what ten years with 500 VMs do to these, or remove them: {differing:?}"
    );
}

#[test]
fn every_limit_within_reach_has_a_warning_at_80_percent() {
    let mut promised = Vec::new();
    for [fate, reason, _] in rows() {
        assert!(
            !reason.is_empty()
                && ["far", "clears", "input", "pace", "warns"].contains(&fate.split(' ').next().unwrap())
        );
        promised.extend(fate.split(' ').skip(1).map(str::to_owned));
    }
    let mut warned: Vec<String> = ALL.iter().map(|limit| format!("{limit:?}")).collect();
    warned.extend(["ProtectedVms", "space", "key", "outvoted", "scrub"].map(str::to_owned));
    assert_eq!(BTreeSet::from_iter(promised), BTreeSet::from_iter(warned));
    let map = crate::verdict::tests::cluster(3, 3, 0).status.map;
    for limit in ALL {
        let used = (limit.most() * 4).div_ceil(5);
        assert!(limit.is_near(used) && !limit.is_near(used - 1), "{limit:?}");
        let found = findings(&map, &[NearLimit { limit, used, volume: None, of: String::new(), inode: None }]);
        assert!(found[0].what.starts_with(&format!("the cluster has {used} ")), "{}", found[0].what);
    }
    assert_eq!([319, 320].map(|count| of_vm_count("vms", count).is_some()), [false, true]);
}

#[test]
fn each_remedy_names_commands_that_exist() {
    let reference = include_str!("../../../../docs/REFERENCE.md");
    for (_, remedy) in ALL.map(|limit| described(limit, "")) {
        for command in remedy.split('`').filter(|quoted| quoted.starts_with("weft ")) {
            assert!(reference.contains(&format!("# {}\n", command.trim())), "{command}");
        }
    }
}
