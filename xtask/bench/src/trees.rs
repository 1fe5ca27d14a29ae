//! What programs take that make or walk a tree of small files.

use super::runs::{Summary, cells, heads, order, ruled};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;
use xtask::command::capture;

/// Shell commands in a new directory, each with the number of copies of the tree that it handles. `$1` has the tree as an archive and as a repository.
const PROGRAMS: [(&str, &str, usize); 3] = [
    ("tar x", r#"mkdir tar && tar xf "$1/tree.tar" -C tar"#, 1),
    ("git clone", r#"git clone -q "file://$1/tree.git" clone"#, 1),
    ("ls -lR", "ls -lR > /dev/null", 2),
];
/// `$1` is the tree. It prints a byte for each file.
const PREPARE: &str = r#"tar cf tree.tar -C "$1" . && rm -rf tree.git && git init -q --bare tree.git &&
    export GIT_DIR="$PWD/tree.git" GIT_WORK_TREE="$1" && git add -Af &&
    git -c user.name=bench -c user.email=bench@localhost commit -qm tree && find "$1" -type f -printf ."#;

fn shell(line: &str, directory: &Path, argument: &Path) -> Result<Vec<u8>, String> {
    let argument = argument.canonicalize().map_err(|e| format!("{}: {e}", argument.display()))?;
    Ok(capture(Command::new("sh").args(["-c", line, "sh"]).arg(argument).current_dir(directory))?.stdout)
}

/// The table of files a second. `directory` is on a local disk.
pub fn measure(
    tree: &Path,
    directory: &Path,
    runs: usize,
    names: &[&str],
    mounts: &[PathBuf],
) -> Result<String, String> {
    let files = shell(PREPARE, directory, tree)?.len();
    let mut text = ruled(&format!("| {:12} {}|", format!("{files} files"), heads(names)));
    for (name, line, copies) in PROGRAMS {
        let mut rates = vec![Vec::new(); mounts.len()];
        for run in 0..runs {
            for side in order(mounts.len(), run) {
                let room = mounts[side].join(format!("tree-{run}"));
                std::fs::create_dir_all(&room).map_err(|e| format!("could not make {}: {e}", room.display()))?;
                let began = Instant::now();
                shell(line, &room, directory)?;
                let seconds = began.elapsed().as_secs_f64();
                println!("  {name:12} {seconds:8.1} s, {}", names[side]);
                rates[side].push((copies * files) as f64 / seconds);
            }
        }
        let summaries: Vec<_> = rates.into_iter().map(|rates| Summary::of(rates.into_iter())).collect();
        text += &format!("| {name:12} {}|\n", cells(&summaries));
    }
    Ok(text)
}
