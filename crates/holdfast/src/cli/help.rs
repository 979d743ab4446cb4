//! The first page of `--help`, with the commands in groups, and the examples on the other pages.

use clap::{Command, Subcommand};

/// The headings of `--help`, each with its commands. Commands in no group are listed last.
const GROUPS: [(&str, &str); 6] = [
    ("Run a server", "standalone server cluster config certs"),
    (
        "Work with data",
        "import search query update delete export copy changes",
    ),
    (
        "Organise data",
        "collections namespaces models databases aliases drop",
    ),
    ("Control access", "users roles api-keys token"),
    (
        "Back up and recover",
        "backup restore history branch bootstrap",
    ),
    (
        "Operate",
        "status health jobs ctl store encryption region upgrade",
    ),
];

/// Builds the help template that groups the commands. clap has headings only for flags.
pub(super) fn template() -> String {
    let all = super::Command::augment_subcommands(Command::new("holdfast"));
    let header = all.get_styles().get_header();
    let literal = all.get_styles().get_literal();
    let is_grouped = |name: &str| {
        GROUPS
            .iter()
            .any(|it| it.1.split(' ').any(|known| known == name))
    };
    let others = all
        .get_subcommands()
        .filter(|it| !it.is_hide_set())
        .map(Command::get_name)
        .filter(|it| !is_grouped(it));
    let others = Vec::from_iter(others).join(" ");
    let mut text = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS.into_iter().chain([("Other", &*others)]) {
        text += &format!("\n{header}{heading}:{header:#}\n");
        for command in names.split(' ').filter_map(|it| all.find_subcommand(it)) {
            let about = command
                .get_about()
                .map(ToString::to_string)
                .unwrap_or_default();
            let sentence = about.split(". ").next().unwrap_or_default();
            text += &format!(
                "  {literal}{:<12}{literal:#} {sentence}\n",
                command.get_name()
            );
        }
    }
    text + &format!(
        "\n{header}Options:{header:#}\n{{options}}\n\n`holdfast help COMMAND` describes a command."
    )
}

/// Example command lines for `--help`, without the program's name.
const EXAMPLES: &str = include_str!("examples.txt");

/// Adds the examples to the help of a command and its subcommands. `path` has the words that lead to the command, each
/// followed by a space.
pub(super) fn with_examples(command: Command, path: &str) -> Command {
    if command.has_subcommands() {
        return command.mut_subcommands(|it| {
            let path = format!("{path}{} ", it.get_name());
            with_examples(it, &path)
        });
    }
    let own = EXAMPLES
        .lines()
        .filter(|line| line.starts_with(path) || *line == path.trim_end());
    let lines: String = own.flat_map(|line| ["\n  holdfast ", line]).collect();
    if lines.is_empty() {
        return command;
    }
    let header = *command.get_styles().get_header();
    command.after_help(format!("{header}Examples:{header:#}{lines}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli;

    #[test]
    fn every_command_has_an_example() {
        let all = cli::command();
        let mut commands = vec![&all];
        while let Some(command) = commands.pop() {
            assert!(
                command.has_subcommands() || command.get_after_help().is_some(),
                "{command}"
            );
            commands.extend(command.get_subcommands().filter(|it| !it.is_hide_set()));
        }
    }

    #[test]
    fn every_example_is_a_valid_command_line() {
        let refused = EXAMPLES.lines().filter_map(|line| {
            let mut words = vec!["holdfast"];
            for (part, is_quoted) in line.split('\'').zip([false, true].into_iter().cycle()) {
                if is_quoted {
                    words.push(part);
                } else {
                    words.extend(part.split_whitespace());
                }
            }
            cli::command()
                .try_get_matches_from(words)
                .err()
                .map(|error| format!("{line}: {error}"))
        });
        assert_eq!(String::from_iter(refused), "");
    }
}
