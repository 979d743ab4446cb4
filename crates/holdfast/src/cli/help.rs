//! The first page of `--help`, with the commands in groups.

use clap::{Command, Subcommand};

/// Commands that no group names come last.
const GROUPS: [(&str, &str); 4] = [
    ("Run a server", "standalone server config certs"),
    ("Work with data", "import search query export copy changes"),
    (
        "Back up and recover",
        "backup restore history branch bootstrap",
    ),
    (
        "Operate",
        "status health jobs ctl store keys region upgrade",
    ),
];

/// clap has headings for flags, but not for commands.
pub(super) fn template() -> String {
    let all = super::Command::augment_subcommands(Command::new("holdfast"));
    let (header, literal) = (
        all.get_styles().get_header(),
        all.get_styles().get_literal(),
    );
    let is_grouped = |name: &str| {
        GROUPS
            .iter()
            .any(|it| it.1.split(' ').any(|known| known == name))
    };
    let others = all
        .get_subcommands()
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
