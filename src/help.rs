//! Groups the commands of `cryptorun --help` by task.

use clap::Command;
use std::fmt::Write;

/// The everyday commands come first. A test checks that every visible command is listed.
const GROUPS: [(&str, &[&str]); 6] = [
    ("Everyday", &["start", "status", "console", "doctor"]),
    ("Market data", &["warm", "hot", "cold", "data", "universe", "venue"]),
    (
        "Failover and recovery",
        &["region", "replication", "lease", "backup", "slo", "reconcile", "reviews"],
    ),
    ("Installation", &["deploy", "cluster", "config", "notify", "pki", "node", "worker"]),
    ("Users and audit", &["whoami", "context", "user", "roster", "audit", "compliance"]),
    ("Learning", &["demo", "lab", "completions"]),
];
const FOOTER: &str =
    "Begin with `cryptorun start`, and run `cryptorun warm scan` in a second terminal.
`cryptorun help COMMAND` shows the options of a command.";

/// Replaces the list of commands in the program's own help, because clap has only one heading for them.
pub fn with_groups(program: Command) -> Command {
    let (header, literal) = (program.get_styles().get_header(), program.get_styles().get_literal());
    let width = program.get_subcommands().map(|it| it.get_name().len()).max().unwrap_or(0);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        _ = write!(template, "\n{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let (name, about) =
                (command.get_name(), command.get_about().cloned().unwrap_or_default());
            _ = writeln!(template, "  {literal}{name:width$}{literal:#}  {about}");
        }
    }
    _ = write!(template, "\n{header}Options:{header:#}\n{{options}}\n\n{FOOTER}");
    program.help_template(template)
}
