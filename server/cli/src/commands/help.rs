//! The look of `--help`: groups of commands, examples, and flags that a command accepts but does not use.

use clap::{Command, CommandFactory};

use super::Cli;

/// Longest line, also in a wider terminal.
const WIDTH: usize = 100;

/// Headings of the first screen, with their commands.
const GROUPS: [(&str, &[&str]); 7] = [
    ("Start", &["dev", "demo", "init", "serve", "certs", "completions"]),
    (
        "Write and read",
        &["append", "read", "subscribe", "streams", "timers", "transactions", "give-up"],
    ),
    (
        "Model and process",
        &["aggregate", "homes", "conflicts", "schemas", "groups", "workers", "kafka"],
    ),
    ("Manage data", &["import", "export", "delete", "retention", "forget", "residency", "archive"]),
    ("Secure", &["access", "audit", "keys"]),
    ("Operate", &["status", "health", "verify", "members", "regions", "upgrade", "load"]),
    ("Recover", &["backup", "restore", "recover", "salvage", "confirm-clock"]),
];

/// Commands, and the arguments of their examples.
const EXAMPLES: [(&str, &[&str]); 18] = [
    ("dev", &["--regions 3", "cut asia", "heal"]),
    ("serve", &["--config eu-1.toml --check", "--config eu-1.toml"]),
    (
        "append",
        &[
            r#"order-7 Placed --data '{"total":30}' --expect none"#,
            "order-7 Paid --expect 0 --regions 2",
            "seat-7 HoldExpired --timer hold-1 --delay 10minutes",
        ],
    ),
    (
        "read",
        &[
            "--stream order-7",
            "--category order --backwards --limit 10",
            "--all --order global --json",
        ],
    ),
    ("subscribe", &["--category order --cursor-file orders.cursor"]),
    ("aggregate define", &["stock.toml"]),
    ("aggregate get", &["stock-42 --json"]),
    ("aggregate do", &["stock-42 on_hand+=5"]),
    ("homes declare", &["user eu --wait"]),
    ("groups create", &["billing --category order"]),
    ("groups consume", &["billing --limit 10"]),
    ("access allow", &["shop read,append order"]),
    ("import", &["all.ndjson.zst"]),
    ("export", &["all.ndjson.zst", "2015.parquet --from 2015-01-01 --to 2016-01-01"]),
    ("status", &["--endpoint http://127.0.0.1:7101,http://127.0.0.1:7201"]),
    ("verify", &["--wait 60"]),
    ("regions remove", &["asia --config eu-1.toml --dry-run"]),
    ("backup create", &["/mnt/backups --config eu-1.toml --new"]),
];

/// Commands that use the configuration of a node, but do not serve.
const WITHOUT_SERVING: [&str; 3] = ["restore", "recover", "salvage"];
/// Beginnings of the flags that only matter to a node that serves.
const OF_SERVING: [&str; 6] = ["listen-", "advertise-", "log-", "join", "memory", "traces-to"];
/// Commands that ask only for the state of nodes, so they have no session.
const WITHOUT_SESSION: [&str; 5] = ["status", "health", "members", "upgrade", "confirm-clock"];
/// Commands that append or read events for their caller.
const WITH_TRACES: [&str; 7] =
    ["append", "read", "subscribe", "import", "export", "load", "aggregate do"];

/// Returns the commands as people see them.
pub(super) fn command() -> Command {
    let cli = Cli::command();
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{}Options:\n{{options}}{{after-help}}\n",
        groups(&cli)
    );
    cli.max_term_width(WIDTH).help_template(template).mut_subcommands(|inner| present(inner, ""))
}

/// Lets clap lay out each group, as if it were all that there is.
fn groups(cli: &Command) -> String {
    let longest = cli.get_subcommands().map(|one| one.get_name().len()).max().unwrap_or_default();
    let row = |name: &&str| {
        let about = cli.find_subcommand(name).and_then(Command::get_about).cloned();
        Command::new(format!("{name:longest$}")).about(about.unwrap_or_default())
    };
    let group = |(heading, names): &(&str, &[&str])| {
        let mut rows = Command::new("")
            .subcommands(names.iter().map(row))
            .disable_help_subcommand(true)
            .max_term_width(WIDTH)
            .help_template("{subcommands}");
        format!("{heading}:\n{}\n", rows.render_help())
    };
    GROUPS.iter().map(group).collect()
}

fn present(mut command: Command, parent: &str) -> Command {
    let path = format!("{parent} {}", command.get_name()).trim_start().to_owned();
    if let Some((_, examples)) = EXAMPLES.iter().find(|(name, _)| *name == path) {
        let lines = examples.iter().map(|arguments| format!("\n  anabranch {path} {arguments}"));
        command = command.after_help(format!("Examples:{}", String::from_iter(lines)));
    }
    command
        .mut_args(|argument| {
            let is_hidden = argument.get_long().is_some_and(|flag| is_unused(&path, flag));
            if is_hidden { argument.hide(true) } else { argument }
        })
        .mut_subcommands(|inner| present(inner, &path))
}

fn is_unused(path: &str, flag: &str) -> bool {
    let first = path.split(' ').next().unwrap_or_default();
    match flag {
        "session" => WITHOUT_SESSION.contains(&first),
        "traceparent" => !WITH_TRACES.contains(&path),
        _ => WITHOUT_SERVING.contains(&path) && OF_SERVING.iter().any(|of| flag.starts_with(of)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_in_one_group() {
        let cli = Cli::command();
        let mut all = Vec::from_iter(cli.get_subcommands().map(Command::get_name));
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        all.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, all);
    }

    #[test]
    fn each_example_is_accepted() {
        for (path, examples) in EXAMPLES {
            for arguments in examples {
                let line = format!("anabranch {path} {}", arguments.replace('\'', ""));
                let parsed = command().try_get_matches_from(line.split(' '));
                assert!(parsed.is_ok(), "{line}: {parsed:?}");
            }
        }
    }

    #[test]
    fn a_flag_that_is_not_shown_is_still_accepted() {
        let words = ["anabranch", "salvage", "out.ndjson", "--listen-kafka", "127.0.0.1:1"];
        assert!(command().try_get_matches_from(words).is_ok());
        let help = |name| command().find_subcommand_mut(name).unwrap().render_help().to_string();
        assert!(help("serve").contains("--listen-kafka") && !help("salvage").contains("--listen"));
    }
}
