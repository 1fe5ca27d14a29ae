//! The reference of the commands, from clap's definition of the command line.

use super::{code, sentence, table};
use crate::CommandLine;
use clap::{Arg, Command, CommandFactory as _};

pub fn section() -> String {
    let mut root = CommandLine::command();
    root.build();
    let index = subcommands(&root).map(|command| {
        let name = command.get_name();
        [format!("[`weft {name}`](#weft-{name})"), sentence(name, command.get_about())]
    });
    let global: Vec<&Arg> = root.get_arguments().filter(|argument| argument.is_global_set()).collect();
    let mut text = format!(
        "## Commands\n\n{}\n\
         The exit code is 0 on success, 1 if the operation failed, and 2 if the request was invalid and nothing was changed.\n\n\
         Every command accepts `--help`, `--version` and these flags:\n\n{}",
        table(["command", "purpose"], index),
        arguments("weft", &global)
    );
    for command in subcommands(&root) {
        text += &describe("weft", command);
    }
    text
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set() && command.get_name() != "help")
}

/// The command with all below it.
fn describe(parent: &str, command: &Command) -> String {
    let path = format!("{parent} {}", command.get_name());
    let level = "#".repeat(path.split(' ').count() + 1);
    let about = sentence(&path, command.get_long_about().or(command.get_about()));
    let mut text = format!("\n{level} {path}\n\n{about}\n");
    let is_own = |argument: &&Arg| {
        !argument.is_global_set()
            && !argument.is_hide_set()
            && !["help", "version"].contains(&argument.get_id().as_str())
    };
    let mut own: Vec<&Arg> = command.get_arguments().filter(is_own).collect();
    own.sort_by_key(|argument| !argument.is_positional());
    if !own.is_empty() {
        text += &format!("\n```\n{}\n```\n\n{}", usage(&path, &own), arguments(&path, &own));
    }
    for subcommand in subcommands(command) {
        text += &describe(&path, subcommand);
    }
    text
}

fn usage(path: &str, arguments: &[&Arg]) -> String {
    let is_named = |argument: &Arg| argument.is_positional() || argument.is_required_set();
    let mut words = vec![path.to_owned()];
    words.extend(arguments.iter().filter(|argument| is_named(argument)).map(ToString::to_string));
    if !arguments.iter().all(|argument| is_named(argument)) {
        words.push("[OPTIONS]".to_owned());
    }
    words.join(" ")
}

fn arguments(path: &str, arguments: &[&Arg]) -> String {
    let rows = arguments.iter().map(|argument| {
        let help = argument.get_long_help().or(argument.get_help()).map(ToString::to_string);
        row(argument, &sentence(&format!("`{argument}` of `{path}`"), help))
    });
    table(["argument", "default", "meaning"], rows)
}

fn row(argument: &Arg, help: &str) -> [String; 3] {
    let name = match (argument.get_short(), argument.get_long()) {
        (Some(short), Some(_)) => format!("`-{short}`, `{argument}`"),
        _ => code(argument),
    };
    // A default that is computed stands at the end of the help.
    let stated = help.strip_suffix("].").and_then(|help| help.rsplit_once(" [default: "));
    let (mut meaning, default) = match (stated, argument.get_default_values()) {
        (Some((meaning, default)), _) => (format!("{meaning}."), default.to_owned()),
        (None, [default]) if argument.get_action().takes_values() => (help.to_owned(), code(default.to_string_lossy())),
        _ if argument.is_required_set() => (help.to_owned(), "required".to_owned()),
        _ => (help.to_owned(), String::new()),
    };
    let mut values = Vec::new();
    for value in argument.get_possible_values().iter().filter(|value| !value.is_hide_set()) {
        let name = code(value.get_name());
        values.push(value.get_help().map_or_else(|| name.clone(), |help| format!("{name} ({help})")));
    }
    if !values.is_empty() {
        meaning += &format!(" One of {}.", values.join(", "));
    }
    if let Some(variable) = argument.get_env() {
        meaning += &format!(" Environment: `{}`.", variable.to_string_lossy());
    }
    [name, default, meaning]
}
