//! The test programs that cargo builds: building some of them, and running one as `cargo test` would.
//!
//! Guarantees: a program runs in the directory of its package; one that hangs is killed, and it is said what it waited for. Must not know:
//! which programs there are, and in what order they run.

use crate::command::{CHECKED, attempt, cargo, show, workspace};
use crate::compiler::compile_tests_that_wait_quickly;
use crate::hang;
use crate::planted_bugs::{ANNOUNCE_VARIABLE, ANNOUNCEMENT};
use crate::test_output::TestOutput;
use serde::Deserialize;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

/// A test that ends neither well nor badly for so long hangs: the longest takes a few minutes on a busy machine.
const SILENCE: Duration = Duration::from_secs(8 * 60);
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// What a command gets of the processors.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Share {
    Full,
    /// What nobody else wants.
    Idle,
}

impl Share {
    /// The same command with this share.
    pub fn of(self, command: &Command) -> Command {
        // Some containers allow nobody to ask for less.
        let idle = self == Self::Idle && attempt(Command::new("chrt").args(["--idle", "0", "true"]));
        let mut same = Command::new(if idle { "chrt".as_ref() } else { command.get_program() });
        if idle {
            same.args(["--idle", "0"]).arg(command.get_program());
        }
        same.args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => same.env(name, value),
                None => same.env_remove(name),
            };
        }
        if let Some(directory) = command.get_current_dir() {
            same.current_dir(directory);
        }
        same
    }
}

/// What cargo says of each thing that it has built.
#[derive(Deserialize)]
struct Artifact {
    manifest_path: PathBuf,
    target: Target,
    profile: Profile,
    executable: Option<PathBuf>,
}

#[derive(Deserialize)]
struct Target {
    name: String,
    src_path: PathBuf,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

pub struct TestProgram {
    /// Its source file below the workspace.
    pub source: String,
    /// As cargo calls what it tests: `weft_sim`.
    pub name: String,
    path: PathBuf,
    /// Of its package.
    directory: PathBuf,
}

/// What test programs are told.
#[derive(Clone, Default)]
pub struct Told {
    pub environment: Vec<(&'static str, PathBuf)>,
    /// Only tests whose name contains this.
    pub filter: Option<String>,
}

/// Builds some of the tests.
///
/// # Errors
/// When they do not compile.
pub fn build(selection: &[&str], share: Share) -> Result<Vec<TestProgram>, String> {
    let mut command = cargo();
    command.args(["test", "--profile", CHECKED, "--no-run"]).args(selection);
    eprintln!("$ {}", show(&command));
    command.args(["--message-format", "json-render-diagnostics"]);
    compile_tests_that_wait_quickly(&mut command);
    let built = share.of(&command).stderr(Stdio::inherit()).output();
    let built = built.map_err(|error| format!("could not run cargo: {error}"))?;
    if !built.status.success() {
        return Err(format!("the tests were not built ({})", built.status));
    }
    let mut programs = programs(&String::from_utf8_lossy(&built.stdout), &workspace());
    programs.sort_by(|a, b| a.source.cmp(&b.source));
    Ok(programs)
}

fn programs(said: &str, workspace: &Path) -> Vec<TestProgram> {
    // Other messages have other fields.
    let artifacts = said.lines().filter_map(|line| serde_json::from_str::<Artifact>(line).ok());
    let tests = artifacts.filter(|artifact| artifact.profile.test);
    tests
        .filter_map(|Artifact { manifest_path, target, executable, .. }| {
            let source = target.src_path.strip_prefix(workspace).unwrap_or(&target.src_path).display().to_string();
            let directory = manifest_path.parent()?.to_owned();
            Some(TestProgram { source, name: target.name, path: executable?, directory })
        })
        .collect()
}

impl TestProgram {
    /// None where it does not say.
    pub fn count_tests(&self) -> usize {
        let listed = Command::new(&self.path).args(["--list", "--format", "terse"]).stderr(Stdio::null()).output();
        listed.map_or(0, |listed| String::from_utf8_lossy(&listed.stdout).lines().count())
    }

    /// Runs it to its end. `say` gets each line at once.
    ///
    /// # Errors
    /// When it could not be run; what its tests did is in `output`.
    pub fn run(
        &self,
        told: &Told,
        share: Share,
        output: &mut TestOutput,
        mut say: impl FnMut(&str),
    ) -> Result<(), String> {
        let could_not = |error: std::io::Error| format!("could not run {}: {error}", self.path.display());
        let mut command = Command::new(&self.path);
        command.current_dir(&self.directory).env("CARGO_MANIFEST_DIR", &self.directory);
        command.envs(told.environment.iter().map(|(name, value)| (name, value)));
        command.env(ANNOUNCE_VARIABLE, "1").arg("--show-output").args(&told.filter);
        let mut command = share.of(&command);
        // One pipe for both, so that what a test says stands where it belongs.
        let (reader, writer) = std::io::pipe().map_err(could_not)?;
        command.stdin(Stdio::null()).stdout(writer.try_clone().map_err(could_not)?).stderr(writer);
        let mut child = command.spawn().map_err(could_not)?;
        // The command holds ends of the pipe, which would keep the reader waiting.
        drop(command);
        let (send, lines) = mpsc::channel();
        std::thread::spawn(move || {
            for line in BufReader::new(reader).split(b'\n').map_while(Result::ok) {
                if send.send(String::from_utf8_lossy(&line).into_owned()).is_err() {
                    return;
                }
            }
        });
        let mut hear = |line: &str, output: &mut TestOutput| {
            if !line.starts_with(ANNOUNCEMENT) {
                say(line);
            }
            output.line(line);
        };
        hear(&format!("     Running {}", self.source), output);
        let (mut heard, mut ended) = (Instant::now(), None);
        loop {
            // What gets only what others leave may stand still for long.
            if heard.elapsed() > SILENCE && ended.is_none() && share == Share::Full {
                for line in end_what_hangs(&mut child, output) {
                    hear(&line, output);
                }
                heard = Instant::now();
            }
            match lines.recv_timeout(LOOK_INTERVAL) {
                Ok(line) => {
                    if output.is_progress(&line) {
                        heard = Instant::now();
                    }
                    hear(&line, output);
                }
                Err(RecvTimeoutError::Disconnected) => break,
                // The end of the pipe is not waited for: a process that a test left behind may hold it open.
                Err(RecvTimeoutError::Timeout) if ended.is_some() => break,
                Err(RecvTimeoutError::Timeout) => ended = child.try_wait().map_err(could_not)?,
            }
        }
        let status = match ended {
            Some(status) => status,
            None => child.wait().map_err(could_not)?,
        };
        output.ended(status.success());
        Ok(())
    }
}

/// Kills the test program, so that the others run and the end says which it was.
fn end_what_hangs(program: &mut Child, output: &TestOutput) -> Vec<String> {
    let said = format!(
        "xtask: no test of {} ended for {} minutes, and it is killed; running for long: {}",
        output.program(),
        SILENCE.as_secs() / 60,
        output.running_long()
    );
    let lines = std::iter::once(said).chain(hang::describe(program.id())).collect();
    // It may have ended just now.
    let _ = program.kill();
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_programs_are_told_from_everything_else_that_cargo_builds() {
        let artifact = |source: &str, test: bool, executable: &str| {
            format!(
                r#"{{"reason":"compiler-artifact","manifest_path":"/w/crates/sim/Cargo.toml","target":{{"kind":["lib"],"name":"weft_sim","src_path":"/w/{source}"}},"profile":{{"test":{test}}},"executable":{executable}}}"#
            )
        };
        let said = [
            artifact("crates/sim/src/lib.rs", false, "null"),
            artifact("crates/sim/src/bin/weft-fuzz.rs", false, r#""/t/weft-fuzz""#),
            artifact("crates/sim/src/lib.rs", true, r#""/t/deps/weft_sim-1""#),
            r#"{"reason":"build-finished","success":true}"#.to_owned(),
        ];
        let found = programs(&said.join("\n"), Path::new("/w"));
        let found: Vec<_> =
            found.iter().map(|p| (p.source.as_str(), p.path.as_path(), p.directory.as_path())).collect();
        assert_eq!(found, [("crates/sim/src/lib.rs", Path::new("/t/deps/weft_sim-1"), Path::new("/w/crates/sim"))]);
    }

    #[test]
    fn a_command_is_the_same_when_it_gets_what_others_leave() {
        let mut command = Command::new("sh");
        command.args(["-c", "echo $WEFT_SAID in $PWD"]).env("WEFT_SAID", "this").current_dir("/");
        let said = Share::Idle.of(&command).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&said.stdout), "this in /\n");
    }
}
