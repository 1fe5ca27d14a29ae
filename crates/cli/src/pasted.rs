//! Refuses what a clipboard or a script from Windows adds to a command line, where it would pass for part of a name or hide a flag.
//!
//! Guarantees: no word is changed; words after `--` count as they are; no refusal repeats a value, which may be a secret. Must not know: what
//! a command does.

use clap::{Arg, ArgMatches, Command};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use weft_command::{Failure, Outcome, check_name};

/// What word processors make of `--`.
const DASHES: [char; 4] = ['–', '—', '−', '‑'];
/// Straight quotes stay in a word that comes from a variable or a unit file. A word processor makes the others.
const QUOTES: [char; 9] = ['"', '\'', '`', '“', '”', '„', '‘', '’', '‚'];

/// White space, and the characters without width that web pages and editors add.
fn is_blank(c: char) -> bool {
    c.is_whitespace() || matches!(c, '\u{200b}' | '\u{2060}' | '\u{feff}')
}

/// Whether the text begins and ends with a quotation mark.
pub fn is_quoted(text: &str) -> bool {
    text.strip_prefix(QUOTES).is_some_and(|rest| rest.ends_with(QUOTES))
}

/// The words before `--`, and the rest.
fn split(words: &[OsString]) -> (&[OsString], &[OsString]) {
    words.split_at(words.iter().position(|word| word == "--").unwrap_or(words.len()))
}

/// Runs before clap, whose messages would not show these characters.
///
/// # Errors
/// When a flag, which may be `--dry-run`, would be lost or pass for a value.
pub fn check_words(words: &[OsString]) -> Outcome {
    let (checked, verbatim) = split(words);
    // After a backslash and a carriage return, the shell has dropped the rest of the command.
    if checked.iter().any(|word| word.as_bytes().ends_with(b"\r")) || verbatim.iter().any(|word| word == "\r") {
        return Err(Failure::input(
            "an argument ends with a carriage return, as in a file that was saved on Windows: convert the file with `dos2unix`",
        ));
    }
    for word in checked.iter().map(|word| word.to_string_lossy()) {
        let typed = word.split('=').next().unwrap_or_default();
        let trimmed = typed.trim_matches(is_blank);
        let name = trimmed.trim_start_matches(|c| c == '-' || DASHES.contains(&c));
        if trimmed.starts_with(DASHES) || (trimmed.starts_with("--") && trimmed != typed) {
            return Err(Failure::input(format!(
                "`{}` is not a flag, because of a blank or a typographic dash: type --{} by hand",
                typed.escape_debug(),
                name.escape_debug()
            )));
        }
    }
    Ok(())
}

/// Checks the values that clap has found in `words`. `above` names the parent of `command`.
///
/// # Errors
/// When a command would create another name than was meant, or list nothing.
pub fn check_values(above: &str, command: &Command, matches: &ArgMatches, words: &[OsString]) -> Outcome {
    // Only programs pass what is hidden, and libvirt allows blanks and quotes in the name of a VM.
    let is_exempt = |it: &Arg| command.is_hide_set() || it.is_hide_set() || (above == "ha" && it.get_id() == "name");
    for argument in command.get_arguments().filter(|argument| !is_exempt(argument)) {
        let values = matches.try_get_raw(argument.get_id().as_str()).ok().flatten().into_iter().flatten();
        for value in values.filter(|value| !split(words).1.iter().any(|verbatim| verbatim == value)) {
            check_value(argument, &value.to_string_lossy())?;
        }
    }
    let below = matches.subcommand().and_then(|(name, matches)| Some((command.find_subcommand(name)?, matches)));
    below.map_or(Ok(()), |(below, matches)| check_values(command.get_name(), below, matches, words))
}

fn check_value(argument: &Arg, value: &str) -> Outcome {
    let kind = argument.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str());
    let flaw = match kind {
        // A shell reads the one, and the other has a checksum.
        "COMMAND" | "TOKEN" => return Ok(()),
        _ if value.trim_matches(is_blank) != value => "begins or ends with a blank: remove it",
        _ if is_quoted(value) => "has quotes that the shell did not remove: remove them",
        _ if value.starts_with("~/") => "begins with a `~` that the shell did not expand: write $HOME",
        "VOLUME" if argument.get_value_parser().type_id() == std::any::TypeId::of::<String>() => {
            return check_name("volume", value);
        }
        _ => return Ok(()),
    };
    Err(Failure::input(match argument.get_long() {
        Some(long) => format!("the value of --{long} {flaw}"),
        None if argument.is_positional() => {
            format!("the argument {kind} {flaw}, or put `--` before a name that is meant so")
        }
        None => format!("a value of {kind} {flaw}"),
    }))
}

#[cfg(test)]
mod tests {
    use crate::output::Audience;

    /// `|` separates the words.
    fn refusal(typed: &str) -> Option<String> {
        let words: Vec<_> = format!("weft|{typed}").split('|').map(Into::into).collect();
        crate::parse(&words, Audience::Program).err().map(|failure| failure.to_string())
    }

    #[test]
    fn a_word_that_would_hide_a_flag_or_change_a_name_is_refused_with_the_cause() {
        for (typed, says) in [
            ("volume|list\r", "dos2unix"),
            ("volume|delete|vms|--yes|\r", "dos2unix"),
            ("snapshot|roll-back|--yes|--|vms|a|\r", "dos2unix"),
            ("image|create|vms/a.raw\r|--size|1G", "ends with a carriage return"),
            ("snapshot|roll-back|vms|a|--yes|–dry-run", "type --dry-run by hand"),
            ("snapshot|roll-back|vms|a|--yes|\u{a0}--dry-run", "type --dry-run by hand"),
            ("snapshot|roll-back|vms|a| --discard", "type --discard by hand"),
            ("ha|remove|web|—dry-run", "type --dry-run by hand"),
            ("image|rename|vms/a|vms/b ", "the argument VOLUME/PATH begins or ends with a blank"),
            ("snapshot|list|\u{feff}vms", "begins or ends with a blank"),
            ("node|set|a|--failure-domain|rack 1 ", "the value of --failure-domain begins or ends with a blank"),
            ("mount|vms|/mnt/vms|-o|ro, noatime", "begins or ends with a blank"),
            ("volume|list|--cluster|/etc/weft ", "the value of --cluster begins or ends with a blank"),
            ("disk|add|a|/nonexistent/b ", "ends with a blank"),
            ("backup|init|a| /b|--passphrase-file|-", "begins or ends with a blank"),
            ("disk|add|a|/b|--journal|\"/c\"", "the value of --journal has quotes"),
            ("snapshot|info|vms|“monday”", "has quotes"),
            ("client|join|-|--dir=~/identity", "write $HOME"),
            ("snapshot|info|vms/web|a", "the volume name `vms/web` contains `/`"),
            ("snapshot|roll-back|vms@monday|a", "contains `@`"),
            ("mount|weft:vms|/mnt/vms", "contains `:`"),
        ] {
            let why = refusal(typed).unwrap_or_else(|| panic!("{typed:?} is accepted"));
            assert!(why.contains(says) && !why.contains(char::is_control), "{typed:?}: {why}");
        }
    }

    #[test]
    fn any_name_of_a_file_and_any_command_can_be_given() {
        for typed in [
            "image|delete|--yes|--|vms/a.raw ",
            "image|delete|--yes|--|vms/a.raw\r",
            "image|delete|vms/ 'a'/\"b\"|--yes",
            "image|export|vms/a|./ a.raw",
            "image|export|--|vms/a|–a.raw",
            "snapshot|create|vms|a|--before|'sync' ",
            "token|create|--role|client|--name|hv|--volume|vms:ro",
            "client|join|weft-abc\n",
            "ha|remove|'web' ",
        ] {
            assert_eq!(refusal(typed), None, "{typed:?}");
        }
    }
}
