//! Checks the files that no compiler reads: the workflows, the compose file and the systemd units.

use crate::command::{is_installed, run, target_directory, workspace};
use crate::packages;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// Debian has no package of it.
const ACTIONLINT: &str = "actionlint=1.7.12";

pub fn check_all() -> Result<(), String> {
    packages::ensure_for_linters()?;
    // Without its optional helpers, the result is the same on every machine.
    run(Command::new(actionlint()?).current_dir(workspace()).args(["-shellcheck=", "-pyflakes="]))?;
    run(Command::new("docker-compose").current_dir(workspace()).args(["config", "--quiet"]))?;
    check_units()
}

fn actionlint() -> Result<PathBuf, String> {
    if is_installed("actionlint") {
        return Ok("actionlint".into());
    }
    let prefix = target_directory().join("tools/actionlint");
    let program = prefix.join("bin/actionlint");
    if !program.is_file() {
        if !is_installed("micromamba") {
            return Err("the check of the workflows needs actionlint: install it, or micromamba".to_owned());
        }
        let create = ["create", "--yes", "--quiet", "--channel", "conda-forge", ACTIONLINT, "--prefix"];
        run(Command::new("micromamba").args(create).arg(prefix))?;
    }
    Ok(program)
}

/// systemd demands that the programs of a unit exist, so it gets copies that name another program.
fn check_units() -> Result<(), String> {
    let copies = target_directory().join("tmp/units");
    let copy = || -> std::io::Result<Vec<PathBuf>> {
        // There may be none.
        let _ = fs::remove_dir_all(&copies);
        fs::create_dir_all(&copies)?;
        let mut units = Vec::new();
        for entry in fs::read_dir(workspace().join("crates/cli/package"))? {
            let (path, name) = entry.map(|entry| (entry.path(), entry.file_name()))?;
            if path.extension().is_some_and(|kind| kind == "service" || kind == "socket" || kind == "timer") {
                let unit = copies.join(name.to_string_lossy().replace('@', "@vms"));
                fs::write(&unit, fs::read_to_string(path)?.replace("/usr/bin/weft", "/bin/true"))?;
                units.push(unit);
            }
        }
        Ok(units)
    };
    let units = copy().map_err(|error| format!("copying the units: {error}"))?;
    // With this option a warning about one of these units fails too, such as that of a misspelt key.
    run(Command::new("systemd-analyze").args(["verify", "--man=no", "--recursive-errors=no"]).args(units))
}
