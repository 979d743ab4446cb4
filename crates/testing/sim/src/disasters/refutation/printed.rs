//! The commands that a verdict prints, read as a shell would read them.

use anyhow::{bail, ensure};

use crate::{Context, Node, Output};

/// The arguments of one `holdfast` command.
pub(super) type Command = Vec<String>;

/// Splits a text into commands and their words, and fills in the words in capitals. Fails for
/// anything that an operator could not paste into a shell.
pub(super) fn parse(text: &str, values: &[(&str, &str)]) -> anyhow::Result<Vec<Command>> {
    let mut commands = Vec::new();
    for words in split(text)?.split(|word| word == "&&") {
        let [program, arguments @ ..] = words else {
            bail!("`{text}` has an empty command");
        };
        ensure!(program == "holdfast", "`{text}` is no command");
        let fill = |word: &String| match values.iter().find(|(name, _)| name == word) {
            Some((_, value)) => Ok((*value).to_owned()),
            None if word.chars().all(|c| c.is_ascii_uppercase() || c == '_') => {
                bail!("nothing is known for {word} in `{text}`")
            }
            None => Ok(word.clone()),
        };
        commands.push(arguments.iter().map(fill).collect::<Result<_, _>>()?);
    }
    Ok(commands)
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

/// Runs a command in the environment of an operator, which names a server and has the login.
pub(super) async fn run(cx: &Context, command: &Command, server: &Node) -> Output {
    let machine = cx.operator;
    machine.set_env("HOLDFAST_SERVER", &server.address().to_string());
    if cx.layout.logins {
        machine.set_env("HOLDFAST_TOKEN_FILE", &cx.token_file());
    }
    let args = Vec::from_iter(command.iter().map(String::as_str));
    let done = Box::pin(cx.command_on(machine, &args)).await;
    cx.note(done.stdout.trim());
    done
}
