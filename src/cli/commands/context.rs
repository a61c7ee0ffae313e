//! `cryptorun context`: adds, selects, lists and removes contexts.

use crate::invocation::show;
use crate::output::screen::Screen;
use crate::{CommandResult, Exit};
use clap::Subcommand;
use cryptorun_view::args::ClientArgs;
use cryptorun_view::contexts::{
    CURRENT_CONTEXT_FILE, ContextFile, add_from_bundle, cannot_write, current_context_name,
    existing_context_path, list_context_names, make_current, read, save, user_config_folder,
};
use cryptorun_view::render::table::Table;
use serde::Serialize;
use std::path::PathBuf;

#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// Add a context from a user bundle, or from the client options given
    Add {
        /// User bundle written by `deploy render`
        #[arg(required_unless_present = "name")]
        bundle: Option<PathBuf>,
        /// Name of the context; a bundle's default is USER@CLUSTER
        #[arg(long)]
        name: Option<String>,
    },
    /// Make a context the current one
    Use {
        /// Name of the context
        name: String,
    },
    /// List contexts
    List,
    /// Remove a context; its certificate files are kept
    Remove {
        /// Name of the context
        name: String,
    },
}

#[derive(Serialize)]
struct ContextRow {
    current: bool,
    #[serde(flatten)]
    profile: ContextFile,
}

pub(crate) fn run(verb: Verb, client: &ClientArgs, screen: &mut Screen) -> CommandResult {
    let line = match verb {
        Verb::Add { bundle, name } => {
            let name = match bundle {
                Some(bundle) => add_from_bundle(&bundle, name)?,
                None => save(name.unwrap_or_default(), client)?,
            };
            match current_context_name()? {
                Some(other) if other != name => {
                    format!("added {name}; to switch: cryptorun context use {name}")
                }
                _ => make_current(&name)?,
            }
        }
        Verb::Use { name } => make_current(&name)?,
        Verb::Remove { name } => {
            let path = existing_context_path(&name)?;
            std::fs::remove_file(&path).map_err(cannot_write(&path))?;
            if current_context_name()?.as_ref() == Some(&name) {
                let path = user_config_folder()?.join(CURRENT_CONTEXT_FILE);
                std::fs::remove_file(&path).map_err(cannot_write(&path))?;
            }
            format!("removed {name}")
        }
        Verb::List => return list(client, screen),
    };
    screen.line(line)?;
    Ok(Exit::Done)
}

fn list(client: &ClientArgs, screen: &mut Screen) -> CommandResult {
    let (current, mut all) = (current_context_name()?, Vec::new());
    for name in list_context_names()? {
        match read(&existing_context_path(&name)?) {
            Ok(profile) => {
                all.push(ContextRow {
                    current: current.as_ref() == Some(&name),
                    profile: ContextFile { name, ..profile },
                });
            }
            Err(failure) => screen.print_stderr(format_args!("warning: context {name}: {failure}")),
        }
    }
    show(client.output, screen, &all, |all, screen| {
        let mut table = Table::new(&["CURRENT", "NAME"]).text_column("ENDPOINTS");
        for ContextRow { current, profile } in all {
            let mark = if *current { "*" } else { "" };
            table.row(&[&mark, &profile.name, &profile.endpoints.join(", ")]);
        }
        table.draw(&screen.terminal)
    })?;
    Ok(Exit::Done)
}
