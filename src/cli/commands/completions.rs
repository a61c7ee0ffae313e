//! `completions`: prints a shell completion script.

use crate::invocation::Host;
use crate::output::screen::Screen;
use crate::{CommandResult, Exit};
use clap::Args;
use clap_complete::Shell;

#[derive(Clone, Debug, Args)]
pub struct Completions {
    /// Shell to generate the script for
    #[arg(value_enum)]
    shell: Shell,
}

pub fn run(args: &Completions, host: &Host, screen: &mut Screen) -> CommandResult {
    let mut grammar = host.command_definition.clone();
    let name = grammar.get_name().to_owned();
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut grammar, name, &mut script);
    screen.write_result(&String::from_utf8_lossy(&script))?;
    Ok(Exit::Done)
}
