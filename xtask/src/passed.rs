//! `target/passed`: the id of the git tree on which `.ci/run` last passed, so that anybody can check that what is submitted was tested.

use crate::command::capture;
use std::fs;
use std::path::Path;
use std::process::Command;

/// Runs `tests`, and leaves `note` only if they passed with every tracked file as committed, before and after.
pub fn noting(repository: &Path, note: &Path, tests: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
    // There may be none.
    let _ = fs::remove_file(note);
    let before = clean_tree(repository);
    tests()?;
    match before.filter(|tree| clean_tree(repository).as_ref() == Some(tree)) {
        Some(tree) => fs::write(note, tree).map_err(|error| format!("{}: {error}", note.display())),
        None => Ok(()),
    }
}

fn git(repository: &Path, words: &[&str]) -> Option<Vec<u8>> {
    let mut git = Command::new("git");
    // A git hook of another repository sets these.
    git.env_remove("GIT_DIR").env_remove("GIT_WORK_TREE").env_remove("GIT_INDEX_FILE");
    Some(capture(git.arg("-C").arg(repository).args(words)).ok()?.stdout)
}

fn clean_tree(repository: &Path) -> Option<Vec<u8>> {
    let is_clean = git(repository, &["status", "--porcelain", "--untracked-files=no"])?.is_empty();
    git(repository, &["rev-parse", "--verify", "HEAD^{tree}"]).filter(|_| is_clean)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_passing_run_on_committed_files_is_noted() {
        let directory = tempfile::tempdir().unwrap();
        let (repository, note) = (directory.path(), directory.path().join("passed"));
        let is_noted =
            |tests: &dyn Fn() -> Result<(), String>| (noting(repository, &note, tests).is_ok(), note.exists());
        let write = |text| fs::write(repository.join("file"), text).map_err(|error| error.to_string());
        assert_eq!(is_noted(&|| write("one")), (true, false), "without git");
        let commit = "-c user.name=a -c user.email=a@example.org -c commit.gpgsign=false commit -qm one";
        for words in ["init -q", "add file", commit] {
            git(repository, &words.split(' ').collect::<Vec<_>>()).unwrap();
        }
        assert_eq!(is_noted(&|| Ok(())), (true, true));
        assert_eq!(is_noted(&|| Err("a test failed".to_owned())), (false, false));
        assert_eq!(is_noted(&|| write("changed meanwhile")), (true, false));
        assert_eq!(is_noted(&|| write("one")), (true, false), "it was changed before");
    }
}
