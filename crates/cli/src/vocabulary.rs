//! Tests that `--help` uses the terms of docs/GLOSSARY.md, and none of the source code's other names for them.

use crate::CommandLine;
use clap::{Command, CommandFactory as _};

const AVOIDED: &[&str] = &[
    "room", "box", "boxes", "struck", "strike", "lend", "lent", "wish", "anew", "somebody", "nobody", "whoever",
    "lossy",
];

/// Skips what stands in backticks, flags, names with an underscore, and the Unix user nobody.
fn avoided_words(text: &str) -> Vec<String> {
    let prose = text.split('`').step_by(2).collect::<Vec<_>>().join(" ").to_lowercase().replace("user nobody", "user");
    let words = prose.split(|c: char| !c.is_alphanumeric() && c != '_' && c != '-');
    let words = words.filter(|word| !word.starts_with("--")).flat_map(|word| word.split('-'));
    words.filter(|word| AVOIDED.contains(word)).map(str::to_owned).collect()
}

/// Adds a line to `found` for each avoided word in the help of the command and of all below it.
fn check(parent: &str, command: &Command, found: &mut Vec<String>) {
    let path = format!("{parent}{} ", command.get_name());
    let mut texts = vec![
        command.get_about(),
        command.get_long_about(),
        command.get_before_help(),
        command.get_before_long_help(),
        command.get_after_help(),
        command.get_after_long_help(),
    ];
    texts.extend(command.get_arguments().flat_map(|argument| [argument.get_help(), argument.get_long_help()]));
    let mut texts: Vec<String> = texts.into_iter().flatten().map(ToString::to_string).collect();
    for argument in command.get_arguments() {
        texts.extend(argument.get_value_names().unwrap_or_default().iter().map(ToString::to_string));
        for value in argument.get_possible_values() {
            texts.extend(value.get_help().map(ToString::to_string));
        }
    }
    for text in &texts {
        found.extend(avoided_words(text).iter().map(|word| format!("{path}says `{word}`: {text}")));
    }
    for subcommand in command.get_subcommands() {
        check(&path, subcommand, found);
    }
}

#[test]
fn help_uses_the_terms_of_the_glossary() {
    let mut root = CommandLine::command();
    root.build();
    let mut found = Vec::new();
    check("", &root, &mut found);
    assert!(found.is_empty(), "see \"Other names\" in docs/GLOSSARY.md for what to say instead: {found:#?}");
}

#[test]
fn only_whole_words_of_prose_count() {
    assert_eq!(avoided_words("Nobody has room on box-7."), ["nobody", "room", "box"]);
    assert!(avoided_words("VirtualBox, silent, `room`, --lossy, waits_for_boxes, the user nobody").is_empty());
}
