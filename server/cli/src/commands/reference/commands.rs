//! The reference of the command line, from clap's definitions.

use clap::{Arg, Command};

use crate::commands::{EXIT_CODES, help};

/// Number of commands from which on an option is described only once.
const SHARED_BY: usize = 6;

/// A command that has no subcommands, or runs without one.
struct Entry {
    name: String,
    about: String,
    arguments: Vec<Argument>,
}

#[derive(PartialEq)]
struct Argument {
    /// Empty for a positional argument.
    flag: String,
    line: String,
}

pub(super) fn page() -> String {
    let mut cli = help::command().disable_help_subcommand(true);
    cli.build();
    let mut entries = Vec::new();
    gather(&cli, "anabranch", &mut entries);
    // Options that the same commands take form a set.
    let mut sets: Vec<(Vec<&str>, Vec<&Argument>)> = Vec::new();
    let mut text =
        format!("`anabranch COMMAND --help` has more detail.\n\n```text\n{EXIT_CODES}\n```\n");
    for Entry { name, about, arguments } in &entries {
        text += &format!("\n## {name}\n\n{about}\n\n");
        let mut links = Vec::new();
        for argument in arguments {
            let takers = entries.iter().filter(|entry| entry.arguments.contains(argument));
            let takers = Vec::from_iter(takers.map(|entry| &*entry.name));
            if takers.len() < SHARED_BY || argument.flag.is_empty() {
                text += &argument.line;
                continue;
            }
            let nth = sets.iter().position(|(known, _)| *known == takers).unwrap_or_else(|| {
                sets.push((takers, Vec::new()));
                sets.len() - 1
            });
            let set = &mut sets[nth].1;
            if !set.contains(&argument) {
                set.push(argument);
            }
            if set[0] == argument {
                links.push(format!("[`{}`](#set-{})", argument.flag, nth + 1));
            }
        }
        if !links.is_empty() {
            text += &format!("- Shared sets: {}\n", links.join(", "));
        }
    }
    text += "\n## Shared options\n";
    for (nth, (_, set)) in sets.iter().enumerate() {
        text += &format!("\n### Set {}\n\n", nth + 1);
        text.extend(set.iter().map(|argument| argument.line.as_str()));
    }
    text
}

fn gather(command: &Command, name: &str, entries: &mut Vec<Entry>) {
    if !command.is_subcommand_required_set() {
        let shown =
            command.get_arguments().filter(|one| !one.is_hide_set() && one.get_id() != "help");
        entries.push(Entry {
            name: name.to_owned(),
            about: command.get_about().map(ToString::to_string).unwrap_or_default(),
            arguments: shown.map(describe).collect(),
        });
    }
    for inner in command.get_subcommands().filter(|inner| !inner.is_hide_set()) {
        gather(inner, &format!("{name} {}", inner.get_name()), entries);
    }
}

fn describe(argument: &Arg) -> Argument {
    let mut facts = Vec::from_iter(argument.get_short().map(|short| format!("`-{short}`")));
    if argument.is_required_set() && !argument.is_positional() {
        facts.push("required".to_owned());
    }
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values();
        let values = Vec::from_iter(
            values.iter().filter(|one| !one.is_hide_set()).map(|one| one.get_name()),
        );
        facts.extend((!values.is_empty()).then(|| format!("`{}`", values.join("|"))));
        let defaults = argument.get_default_values().iter().filter(|value| !value.is_empty());
        facts.extend(defaults.map(|value| format!("default `{}`", value.display())));
    }
    facts.extend(argument.get_env().map(|name| format!("`${}`", name.display())));
    let facts = if facts.is_empty() { String::new() } else { format!(" ({})", facts.join(", ")) };
    let help = argument.get_help().map(|help| format!(": {help}"));
    let flag = argument.get_long().map(|long| format!("--{long}"));
    Argument {
        flag: flag.unwrap_or_default(),
        line: format!("- `{argument}`{facts}{}\n", help.unwrap_or_default()),
    }
}
