//! Reads the command line as people paste it, before clap does. What an argument is follows from its type and the name of its value,
//! so a new command needs nothing here.
//!
//! Guarantees: a word is changed only where it can mean one thing; a name in a path is never changed, because a file can have any
//! name; a path on a mount is never taken for VOLUME/PATH, because the mount may be of another cluster. Must not know: what a command does.

mod values;

use clap::{Arg, Command};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use values::Kind;
use weft_command::{Failure, Outcome, word};

/// What word processors make of `--`.
const DASHES: [char; 4] = ['–', '—', '−', '‑'];

pub struct Line {
    /// For clap.
    pub words: Vec<OsString>,
    /// The paths in volumes, as they were typed.
    paths: Vec<(Kind, OsString)>,
}

impl Line {
    /// Leaves to clap whatever `root` does not define.
    ///
    /// # Errors
    /// When a word is not what was meant, and it would be a guess to correct it.
    pub fn read(root: &Command, given: Vec<OsString>) -> Outcome<Self> {
        let mut given = given.into_iter();
        let mut line = Self { words: given.next().into_iter().collect(), paths: Vec::new() };
        let mut at = Position { commands: vec![root], positionals: 0 };
        let (mut awaited, mut takes_flags) = (None, true);
        while let Some(typed) = given.next() {
            if typed == "\r" {
                // After a backslash, the shell has dropped the rest of the command, which may have been `--dry-run`.
                return Err(Failure::input(
                    "an argument is only a carriage return, as in a script that was saved on Windows: convert the script with `dos2unix`",
                ));
            }
            let trimmed = typed.to_str().unwrap_or_default().trim_matches(word::is_blank);
            let read = if let Some(argument) = awaited.take() {
                line.value(&at, argument, &typed)?
            } else if !takes_flags {
                line.positional(&mut at, &typed)?
            } else if typed == "--" {
                takes_flags = false;
                typed
            } else if let Some((argument, flag, value)) = at.flag_with_value(&typed) {
                [flag, &line.value(&at, argument, value)?].join(OsStr::new("="))
            } else if let Some(argument) = at.flag(typed.to_str().unwrap_or_default().trim_end_matches(word::is_blank))
            {
                awaited = Some(argument).filter(|it| it.get_action().takes_values() && !it.is_require_equals_set());
                trimmed.into()
            } else if let Some(flag) = at.misprinted_flag(trimmed) {
                return Err(Failure::input(format!(
                    "`{}` is not the flag {flag}, because of a blank or a typographic dash: type {flag} by hand",
                    typed.to_string_lossy().escape_debug()
                )));
            } else if typed.as_bytes().starts_with(b"-") && trimmed != "-" {
                typed
            } else if let Some(command) = at.command().find_subcommand(trimmed) {
                at = Position { commands: [&at.commands[..], &[command]].concat(), positionals: 0 };
                if command.is_hide_set() {
                    // Programs call these.
                    line.words.extend(std::iter::once(trimmed.into()).chain(given));
                    break;
                }
                trimmed.into()
            } else {
                line.positional(&mut at, &typed)?
            };
            line.words.push(read);
        }
        Ok(line)
    }

    fn positional(&mut self, at: &mut Position<'_>, typed: &OsStr) -> Outcome<OsString> {
        // Only the last one takes several values.
        let argument = at.command().get_positionals().take(at.positionals + 1).last();
        at.positionals += 1;
        argument.map_or_else(|| Ok(typed.to_owned()), |argument| self.value(at, argument, typed))
    }

    fn value(&mut self, at: &Position<'_>, argument: &Arg, typed: &OsStr) -> Outcome<OsString> {
        let names: Vec<&str> = at.commands[1..].iter().map(|command| command.get_name()).collect();
        let kind = Kind::of(&names, argument);
        if matches!(kind, Kind::Place | Kind::PathInVolume) {
            self.paths.push((kind, typed.to_owned()));
        }
        let read = values::read(kind, argument, typed)?;
        let becomes_a_flag = read.as_bytes().starts_with(b"-") && !typed.as_bytes().starts_with(b"-") && read != "-";
        Ok(if becomes_a_flag { typed.to_owned() } else { read })
    }

    /// Adds the likely cause to the refusal of a path that was valid as it stood.
    #[must_use]
    pub fn explain(&self, failure: Failure) -> Failure {
        let is_refusal = failure.exit_code() == ExitCode::from(2);
        let doubt = |(kind, typed): &(Kind, OsString)| {
            let of_snapshot =
                || values::instead_of_at_sign(typed, &failure.to_string()).filter(|_| *kind == Kind::Place);
            values::doubt(*kind, typed).or_else(of_snapshot)
        };
        match self.paths.iter().filter(|_| is_refusal).find_map(doubt) {
            Some(doubt) => {
                let sentence = format!("{}; {doubt}", failure.to_string().replace('\r', "\\r"));
                failure.saying(sentence)
            }
            None => failure,
        }
    }
}

/// How far the words have been read.
struct Position<'c> {
    /// From the root down.
    commands: Vec<&'c Command>,
    positionals: usize,
}

impl<'c> Position<'c> {
    fn command(&self) -> &'c Command {
        self.commands[self.commands.len() - 1]
    }

    fn flag(&self, text: &str) -> Option<&'c Arg> {
        let global = self.commands.iter().flat_map(|command| command.get_arguments()).filter(|it| it.is_global_set());
        self.command().get_arguments().chain(global).find(|argument| match text.strip_prefix("--") {
            Some(long) => argument.get_long() == Some(long),
            None => argument.get_short().is_some_and(|short| text == format!("-{short}")),
        })
    }

    /// `--flag=value`
    fn flag_with_value<'w>(&self, typed: &'w OsStr) -> Option<(&'c Arg, &'w OsStr, &'w OsStr)> {
        let mut parts = typed.as_bytes().splitn(2, |byte| *byte == b'=').map(OsStr::from_bytes);
        let (flag, value) = (parts.next()?, parts.next()?);
        Some((self.flag(flag.to_str()?)?, flag, value))
    }

    /// Such a word would pass for a positional argument.
    fn misprinted_flag(&self, trimmed: &str) -> Option<String> {
        let name = trimmed.trim_start_matches(|c| c == '-' || DASHES.contains(&c));
        let flag = format!("--{}", name.split('=').next()?);
        let is_meant = trimmed.starts_with("--") || trimmed[..trimmed.len() - name.len()].contains(DASHES);
        (is_meant && self.flag(&flag).is_some()).then_some(flag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CommandLine;
    use clap::{CommandFactory as _, Parser as _};

    /// `|` separates the words.
    fn line(typed: &str) -> Outcome<Line> {
        Line::read(&CommandLine::command(), format!("weft|{typed}").split('|').map(OsString::from).collect())
    }

    fn read(typed: &str) -> String {
        let words = line(typed).unwrap().words;
        assert!(CommandLine::try_parse_from(&words).is_ok(), "clap refuses {words:?}");
        words[1..].join(OsStr::new("|")).into_string().unwrap()
    }

    #[test]
    fn a_word_that_can_mean_one_thing_is_read_as_that() {
        for (typed, meant) in [
            ("volume|list\r", "volume|list"),
            ("volume|info|weft:vms", "volume|info|vms"),
            ("--cluster|/etc/weft|volume|delete| vms/|--yes\r", "--cluster|/etc/weft|volume|delete|vms|--yes"),
            ("mount|weft:vms|/mnt/vms|-o|ro, noatime\r", "mount|vms|/mnt/vms|-o|ro,noatime"),
            ("snapshot|info|--json|“vms”|'monday'\r", "snapshot|info|--json|vms|monday"),
            ("image|info| weft:vms//web/./a.raw/", "image|info|vms/web/a.raw"),
            ("image|info|\"vms/a b.raw\"", "image|info|vms/a b.raw"),
            ("image|clone|vms/a|weft:vms/b|vms//c/", "image|clone|vms/a|vms/b|vms/c/"),
            ("image|create|vms/a|--size=\"1 G\"|--format|QCOW2", "image|create|vms/a|--size=1 G|--format|qcow2"),
            ("volume|set|--encrypted|vms/|--replica|2\r", "volume|set|--encrypted|vms|--replica|2"),
            ("disk|drain|3FA85F64\r", "disk|drain|3fa85f64"),
            ("token|revoke|00FF00FF00FF00FF", "token|revoke|00ff00ff00ff00ff"),
            ("node|maintenance|ON|Node-1 ", "node|maintenance|on|Node-1"),
            ("node|set|a|--failure-domain|rack 1\r", "node|set|a|--failure-domain|rack 1"),
            ("schedule|set|vms/|--every|1h|--keep|24h, 7d", "schedule|set|vms|--every|1h|--keep|24h,7d"),
            ("snapshot|export|vms|a|-\r", "snapshot|export|vms|a|-"),
            ("volume|info|--|vms/", "volume|info|--|vms"),
        ] {
            assert_eq!(read(typed), meant);
        }
    }

    #[test]
    fn file_names_and_commands_stay_as_they_are() {
        for typed in [
            "image|delete|vms/a.raw |--yes",
            "image|delete|vms/ 'a'/\"b\"|--yes",
            "image|export|vms/a|./ a.raw",
            "image|import|a.raw|vms/web/",
            "image|undelete|vms/a|--to|vms/web/",
            "snapshot|roll-back|vms|a| web\r|--yes",
            "snapshot|create|vms|a|--before|'sync' ",
            "token|create|--role|client|--name|hv|--volume|weft:ro",
            "ha|remove|'web' ",
        ] {
            assert_eq!(read(typed), typed);
        }
    }

    #[test]
    fn what_would_be_a_guess_is_refused_with_what_to_type() {
        for (typed, says) in [
            ("volume|delete|vms|--yes|\r", "dos2unix"),
            ("snapshot|roll-back|vms|a|--yes|–dry-run", "type --dry-run by hand"),
            ("snapshot|roll-back|vms|a| --discard", "type --discard by hand"),
            ("snapshot|list|vms/web", "write vms"),
            ("snapshot|delete|vms/a.raw@monday|--yes", "`weft snapshot info vms monday`"),
            ("snapshot|roll-back|vms@monday", "`weft snapshot info vms monday`"),
            ("image|info|./vms/a.raw", "write VOLUME/PATH"),
            ("image|info|/nonexistent/a.raw", "write VOLUME/PATH"),
            ("image|create|vms/a.raw\r|--size|1G", "ends with a carriage return"),
            ("image|rename|vms/a|vms/b ", "ends with a blank"),
            ("image|export|vms/a|a.raw\r", "ends with a carriage return"),
            ("disk|add|a|/nonexistent/b ", "ends with a blank"),
            ("disk|add|a|/b|--journal|\"/c\"", "without the quotes"),
            ("backup|init|a| /b|--passphrase-file|-", "begins with a blank"),
            ("client|join|-|--dir=~/identity", "$HOME/identity"),
        ] {
            let why = line(typed).err().unwrap_or_else(|| panic!("{typed:?} is accepted")).to_string();
            assert!(why.contains(says) && !why.contains(char::is_control), "{typed:?}: {why}");
        }
    }

    #[test]
    fn a_local_file_that_exists_may_have_any_name() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("a.raw ");
        let typed = format!("image|import|{}|vms/a.raw", file.display());
        assert!(line(&typed).is_err());
        std::fs::write(&file, "").unwrap();
        assert_eq!(read(&typed), typed);
    }

    #[test]
    fn a_refusal_of_image_at_snapshot_gives_the_path_of_the_copy() {
        let told = |typed: &str, why: &str| line(typed).unwrap().explain(Failure::input(why)).to_string();
        let missing = told("image|export|vms/web/a.raw@monday|a.raw", "could not find vms/web/a.raw@monday");
        assert!(missing.contains("is vms/.snapshots/monday/web/a.raw,"), "{missing}");
        assert_eq!(
            told("image|diff|vms/a.raw@monday", "there is no snapshot `monday`"),
            "there is no snapshot `monday`"
        );
    }

    #[test]
    fn a_refusal_points_out_a_blank_that_it_may_be_due_to() {
        let told = |typed: &str, failure| line(typed).unwrap().explain(failure).to_string();
        let why = told("image|info|vms/a\r", Failure::input("there is no vms/a\r"));
        assert!(why.starts_with("there is no vms/a\\r; ") && why.contains("carriage return"), "{why}");
        assert_eq!(told("image|info|vms/a", Failure::input("no")), "no");
        assert_eq!(told("image|info|vms/a\r", Failure::failed("no leader")), "no leader");
    }
}
