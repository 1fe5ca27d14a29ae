//! The package's copyright file, which has to cover everything that is linked into the static program.

use super::{host, said};
use crate::command::cargo;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

const OWN: &str = "\
Weft
Copyright 2026 the authors of Weft
License: Apache-2.0, see /usr/share/common-licenses/Apache-2.0

The program is linked statically, so it also contains the following works.

The GNU C Library
Copyright Free Software Foundation, Inc. and others
License: LGPL-2.1 or later, see /usr/share/common-licenses/LGPL-2.1
 The field Built-Using names its source if it is Debian's. To link Weft with
 another version, run `cargo xtask package` in Weft's source.

The runtime library of GCC
Copyright Free Software Foundation, Inc.
License: GPL-3 or later with the GCC Runtime Library Exception 3.1, see
 /usr/share/common-licenses/GPL-3

The standard library of Rust
Copyright The Rust Project Developers
License: MIT OR Apache-2.0

These crates from crates.io. Their copyright notices and licence texts, with
those of the C libraries in them, are in third-party-licenses.gz.

";
/// How the names of files with legal notices begin.
const NOTICES: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Crate>,
}

#[derive(Deserialize)]
struct Crate {
    name: String,
    version: String,
    /// `None` for those of the workspace.
    source: Option<String>,
    license: Option<String>,
    authors: Vec<String>,
    manifest_path: PathBuf,
}

pub struct Copyright {
    pub summary: String,
    /// Word for word, as most licences demand of whoever passes a program on.
    pub notices: String,
}

pub fn collect() -> Result<Copyright, String> {
    let mut summary = OWN.to_owned();
    let mut crates_by_text = BTreeMap::<String, BTreeSet<String>>::new();
    for Crate { name, version, license, authors, manifest_path, .. } in linked_crates()? {
        let license = license.ok_or_else(|| format!("the crate {name} names no licence"))?;
        let _ = writeln!(summary, " {name} {version}: {license}");
        let directory = manifest_path.parent().unwrap_or(&manifest_path);
        let mut texts = notices_below(directory).map_err(|error| format!("{}: {error}", directory.display()))?;
        if texts.is_empty() {
            texts.push(format!("Published without a licence file, under {license}, by {}.", authors.join(", ")));
        }
        for text in texts {
            crates_by_text.entry(text).or_default().insert(name.clone());
        }
    }
    let mut notices = String::new();
    for (text, crates) in crates_by_text {
        let _ = writeln!(notices, "======== {}\n\n{text}\n", Vec::from_iter(crates).join(", "));
    }
    Ok(Copyright { summary, notices })
}

fn linked_crates() -> Result<Vec<Crate>, String> {
    // `cargo metadata` alone would add what only tests and macros use.
    let tree = ["tree", "--locked", "--package=weft-cli", "--edges=normal,no-proc-macro", "--prefix=none"];
    let tree = said(cargo().args(tree))?;
    let linked: BTreeSet<_> = tree.lines().map(|line| line.trim_end_matches(" (*)")).collect();
    let metadata = said(cargo().args(["metadata", "--locked", "--format-version=1", "--filter-platform", &host()?]))?;
    let Metadata { mut packages } = serde_json::from_str(&metadata).map_err(|error| error.to_string())?;
    packages.retain(|one| one.source.is_some() && linked.contains(format!("{} v{}", one.name, one.version).as_str()));
    Ok(packages)
}

fn notices_below(directory: &Path) -> io::Result<Vec<String>> {
    let mut texts = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_uppercase();
        if entry.file_type()?.is_dir() {
            texts.extend(notices_below(&entry.path())?);
        } else if NOTICES.iter().any(|notice| name.starts_with(notice)) {
            texts.push(String::from_utf8_lossy(&fs::read(entry.path())?).trim().to_owned());
        }
    }
    Ok(texts)
}
