//! Says for each command how the commands that it prints reach the same server.

use holdfast_commands::{Advice, catalog::CollectionsCommand, models::ModelsCommand};

use super::{Command, StoreCommand};

impl Command {
    pub(crate) fn advice(&self) -> Advice {
        match self {
            Self::Import { server, .. }
            | Self::Search { server, .. }
            | Self::Query { server, .. }
            | Self::Namespaces { server, .. }
            | Self::Export { server, .. }
            | Self::Changes { server, .. }
            | Self::Collections {
                server,
                command: Some(CollectionsCommand::Describe { .. }),
            }
            | Self::Models {
                server,
                command: ModelsCommand::Compare { .. },
            } => Advice::at(server).beside_data(),
            Self::Delete { server, .. }
            | Self::Update { server, .. }
            | Self::Drop { server, .. }
            | Self::Collections { server, .. }
            | Self::Models { server, .. }
            | Self::Databases { server, .. }
            | Self::Aliases { server, .. }
            | Self::Users { server, .. }
            | Self::Roles { server, .. }
            | Self::ApiKeys { server, .. }
            | Self::Encryption { server, .. }
            | Self::Upgrade { server, .. }
            | Self::Backup { server, .. }
            | Self::Restore { server, .. }
            | Self::History { server, .. }
            | Self::Branch { server, .. }
            | Self::Copy { server, .. }
            | Self::Jobs { server, .. }
            | Self::Region { server, .. } => Advice::at(server),
            Self::Status(cluster) | Self::Ctl { cluster, .. } => {
                Advice::new(cluster.commands(), cluster.json)
            }
            Self::Store { command } => match command {
                StoreCommand::Scrub(flags) => Advice::at(&flags.server),
                StoreCommand::Trim(flags) => Advice::at(&flags.server),
                StoreCommand::Purge(flags) => Advice::at(&flags.server),
                StoreCommand::Erase(flags) => Advice::at(&flags.server),
                StoreCommand::RenewSecondBucket(server) => Advice::at(server),
                StoreCommand::Check(_) => Advice::default(),
            },
            Self::Standalone { .. }
            | Self::Server(_)
            | Self::Cluster { .. }
            | Self::Bootstrap(_)
            | Self::Kubernetes { .. }
            | Self::Health { .. }
            | Self::Token
            | Self::Certs { .. }
            | Self::Config { .. }
            | Self::Convert(_)
            | Self::Completions { .. }
            | Self::ManPages { .. } => Advice::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use holdfast_types::shell::LOCAL_COMMANDS;

    /// Adds the commands that stand between backticks in the texts of the product below a folder.
    fn collect(folder: &Path, found: &mut Vec<String>) {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.file_name().unwrap().to_string_lossy().contains("test") {
                continue;
            }
            if path.is_dir() {
                collect(&path, found);
            } else if path.extension().is_some_and(|it| it == "rs") {
                let text = fs::read_to_string(&path).unwrap();
                let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
                let code = product.lines().filter(|it| !it.trim().starts_with("//"));
                let starts = code.flat_map(|it| it.split("`holdfast ").skip(1));
                found.extend(starts.filter_map(|it| Some(it.split_once('`')?.0.to_owned())));
            }
        }
    }

    #[test]
    fn the_commands_in_messages_have_all_that_they_need() {
        let mut found = Vec::new();
        collect(
            &Path::new(env!("CARGO_MANIFEST_DIR")).join(".."),
            &mut found,
        );
        assert!(found.len() > 50);
        // Messages also use the names of local commands to say who has done something.
        found.retain(|it| !LOCAL_COMMANDS.iter().any(|local| it.starts_with(local)));
        found.retain(|it| !it.starts_with('{') && !it.starts_with("help"));
        found.retain(|line| {
            let words = line.split(' ').map(|word| match word {
                "{}s" => "1s",
                "TIME" => "2026-01-01T00:00:00Z",
                "ID" | "{id}" | "{log}" => "1",
                "LOCATION/NAME" => "/backups/first",
                word if word.starts_with('{') => "name",
                word => word,
            });
            let all = std::iter::once("holdfast").chain(words);
            crate::cli::command().try_get_matches_from(all).is_err()
        });
        assert_eq!(found, Vec::<String>::new());
    }

    #[test]
    fn every_command_takes_a_server_or_is_declared_local() {
        let mut all = crate::cli::command();
        all.build();
        let mut commands = Vec::from_iter(all.get_subcommands().map(|it| (String::new(), it)));
        while let Some((above, command)) = commands.pop() {
            let path = format!("{above}{}", command.get_name());
            if LOCAL_COMMANDS.contains(&&*path) || command.get_name() == "help" {
                continue;
            }
            let has_server = command.get_arguments().any(|it| it.get_id() == "server");
            assert!(has_server || command.has_subcommands(), "{path}");
            commands.extend(command.get_subcommands().map(|it| (format!("{path} "), it)));
        }
    }
}
