//! The habit of commands that destroy something: they say what, ask on a terminal, and take `--dry-run`
//! and `--yes`.

use std::io::{BufRead, IsTerminal, Write, stderr, stdin};

use anyhow::{Context, bail, ensure};
use holdfast_runtime::escape;
use serde_json::json;

use crate::print;

/// The flags by which a command declares that it destroys something.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct ConfirmFlags {
    /// Only show what would be done.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short = 'y', conflicts_with = "dry_run")]
    pub yes: bool,
}

impl ConfirmFlags {
    /// Whether the command goes on. A dry run prints the `effect`, and a person at a terminal is asked about it. A
    /// script goes on, and needs none of the privileges that finding the effect may take.
    ///
    /// # Errors
    /// The effect can't be found, or the user has declined.
    pub async fn allows(
        self,
        as_json: bool,
        effect: impl Future<Output = anyhow::Result<String>>,
    ) -> anyhow::Result<bool> {
        if self.shows_effect() {
            self.allows_this(as_json, &Box::pin(effect).await?)
        } else {
            Ok(true)
        }
    }

    /// Like [`Self::allows`], for an effect that is known.
    pub fn allows_this(self, as_json: bool, effect: &str) -> anyhow::Result<bool> {
        if self.dry_run && as_json {
            print(&format!(
                "{:#}\n",
                json!({ "dry_run": true, "effect": effect })
            ))?;
        } else if self.dry_run {
            print(&format!("{effect}\nNothing was changed.\n"))?;
        } else if self.shows_effect() {
            writeln!(stderr(), "{}", escape::lines(effect, "\n")).context("standard error")?;
            ask()?;
        }
        Ok(!self.dry_run)
    }

    /// Whether a command that gives up acknowledged writes goes on, after it has said which. Without a terminal it
    /// needs `--yes`.
    ///
    /// # Errors
    /// The user has declined, or can't be asked.
    pub fn require(self) -> anyhow::Result<bool> {
        if self.dry_run || self.yes {
            return Ok(self.yes);
        }
        if !has_terminal() {
            bail!(
                "nothing was changed, because there is no terminal to ask on: add --yes to go on"
            );
        }
        ask().map(|()| true)
    }

    /// Whether somebody reads the effect before anything is changed.
    #[must_use]
    pub fn shows_effect(self) -> bool {
        self.dry_run || (!self.yes && has_terminal())
    }
}

fn has_terminal() -> bool {
    stdin().is_terminal() && stderr().is_terminal()
}

/// Fails unless the user agrees.
fn ask() -> anyhow::Result<()> {
    write!(stderr(), "Go on? [y/N] ").context("standard error")?;
    let mut answer = String::new();
    stdin()
        .lock()
        .read_line(&mut answer)
        .context("standard input")?;
    let agrees = ["y", "yes"].contains(&answer.trim().to_lowercase().as_str());
    ensure!(agrees, "nothing was changed");
    Ok(())
}
