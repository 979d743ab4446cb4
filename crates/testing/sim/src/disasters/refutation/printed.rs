//! The commands that a verdict prints, read as a shell would read them.

use anyhow::{Context as _, bail, ensure};

use crate::{Context, Node, Output};

/// Returns the arguments of a `holdfast` command, with the words in capitals filled in. Fails for
/// anything that an operator could not paste into a shell.
pub(super) fn parse(text: &str, values: &[(&str, &str)]) -> anyhow::Result<Vec<String>> {
    let arguments = text.strip_prefix("holdfast ");
    let words = split(arguments.with_context(|| format!("`{text}` is no command"))?)?;
    let fill = |word: String| match values.iter().find(|(name, _)| *name == word) {
        Some((_, value)) => Ok((*value).to_owned()),
        None if word.chars().all(|c| c.is_ascii_uppercase() || c == '_') => {
            bail!("{word} in `{text}` does not fit this deployment")
        }
        None => Ok(word),
    };
    words.into_iter().map(fill).collect()
}

/// Splits a text at the spaces outside of single quotes.
fn split(text: &str) -> anyhow::Result<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut is_quoted = false;
    for c in text.chars() {
        match c {
            '\'' => {
                is_quoted = !is_quoted;
                word.get_or_insert_default();
            }
            ' ' if !is_quoted => words.extend(word.take()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    ensure!(!is_quoted, "`{text}` has an open quote");
    words.extend(word);
    Ok(words)
}

/// Runs a command in the environment of an operator, which has the login and may name a server.
pub(super) async fn run(cx: &Context, command: &[String], server: Option<&Node>) -> Output {
    let machine = cx.operator;
    // Without a server, a command that names none goes to the operator's machine, and fails.
    let address = server.map_or((machine.ip(), 19530).into(), Node::address);
    machine.set_env("HOLDFAST_SERVER", &address.to_string());
    if cx.layout.logins {
        machine.set_env("HOLDFAST_TOKEN_FILE", &cx.token_file());
    }
    let args = Vec::from_iter(command.iter().map(String::as_str));
    let done = Box::pin(cx.command_on(machine, &args)).await;
    cx.note(done.stdout.trim());
    done
}
