//! The commands of operators, by name. Their options and answers are JSON, because the command
//! line, the HTTP routes and other sites all use them.

use holdfast_meta::{DEFAULT_DATABASE, topology::DEFAULT_GROUP};
use holdfast_proto::admin::{
    RegionAnswer, RegionCommand,
    regions_server::{Regions, RegionsServer},
};
use holdfast_types::Failure;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;
use tonic::{Request, Response, Status};

use crate::Region;

/// Maximum size of a request. It is decoded before its sender is known.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// A command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Command {
    /// Its name, which is also its route below `/region/`.
    pub name: &'static str,
    /// Its name in the audit log.
    call: &'static str,
    /// Whether it changes anything.
    pub changes: bool,
}

/// All commands.
pub const COMMANDS: &[Command] = &[
    Command::reading("status", "GetRegionStatus"),
    Command::changing("switchover", "RegionSwitchover"),
    Command::changing("failover", "RegionFailover"),
    Command::changing("move", "MoveDatabase"),
    Command::changing("move/add", "AddRegionGroup"),
    Command::changing("rejoin", "RejoinRegion"),
    Command::changing("remove", "RemoveSite"),
    Command::reading("salvage/list", "ListSalvage"),
    Command::changing("salvage/apply", "ApplySalvage"),
    Command::changing("salvage/discard", "DiscardSalvage"),
    Command::changing("accept-loss", "AcceptLoss"),
    Command::reading("verify", "VerifyRegions"),
    Command::reading("verify/read", "ReadForVerify"),
];

impl Command {
    const fn reading(name: &'static str, call: &'static str) -> Self {
        Self {
            name,
            call,
            changes: false,
        }
    }

    const fn changing(name: &'static str, call: &'static str) -> Self {
        Self {
            name,
            call,
            changes: true,
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NoOptions {}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StatusOptions {
    /// Leaves the other sites out.
    #[serde(default)]
    local: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SwitchoverOptions {
    group: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FailoverOptions {
    group: Option<String>,
    #[serde(default)]
    assume_dead: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MoveOptions {
    database: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RemoveOptions {
    site: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ApplyOptions {
    /// Empty for all.
    #[serde(default)]
    id: String,
    #[serde(default)]
    overwrite: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DiscardOptions {
    id: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AcceptLossOptions {
    /// `NAME` or `DATABASE.NAME`.
    collection: String,
}

impl Region {
    /// The gRPC service `holdfast.admin.Regions`.
    #[must_use]
    pub fn into_commands_server(self) -> RegionsServer<Self> {
        RegionsServer::new(self).max_decoding_message_size(REQUEST_BYTES_MAX)
    }

    async fn execute(&self, name: &str, json: &str) -> Result<String, Failure> {
        match name {
            "status" => {
                let StatusOptions { local } = options(json)?;
                answer(&self.status(local).await?)
            }
            "switchover" => {
                let SwitchoverOptions { group } = options(json)?;
                answer(
                    &self
                        .switchover(group.as_deref().unwrap_or(DEFAULT_GROUP))
                        .await?,
                )
            }
            "failover" => {
                let FailoverOptions { group, assume_dead } = options(json)?;
                let group = group.as_deref().unwrap_or(DEFAULT_GROUP);
                answer(&self.failover(group, assume_dead).await?)
            }
            "move" => {
                let MoveOptions { database } = options(json)?;
                answer(&self.move_database(&database).await?)
            }
            "move/add" => {
                self.add_group(options(json)?).await?;
                answer(&serde_json::json!({}))
            }
            "rejoin" => {
                let NoOptions {} = options(json)?;
                answer(&self.rejoin().await?)
            }
            "remove" => {
                let RemoveOptions { site } = options(json)?;
                self.remove_site(&site).await?;
                answer(&serde_json::json!({ "removed": site }))
            }
            "salvage/list" => {
                let NoOptions {} = options(json)?;
                answer(&self.salvage_list().await?)
            }
            "salvage/apply" => {
                let ApplyOptions { id, overwrite } = options(json)?;
                answer(&self.salvage_apply(&id, overwrite).await?)
            }
            "salvage/discard" => {
                let DiscardOptions { id } = options(json)?;
                self.salvage_discard(&id).await?;
                answer(&serde_json::json!({ "discarded": id }))
            }
            "accept-loss" => {
                let AcceptLossOptions { collection } = options(json)?;
                let (database, name) = collection
                    .split_once('.')
                    .unwrap_or((DEFAULT_DATABASE, &collection));
                self.accept_loss(database, name).await?;
                answer(&serde_json::json!({ "opened": collection }))
            }
            "verify" => {
                let NoOptions {} = options(json)?;
                answer(&self.verify().await?)
            }
            "verify/read" => answer(&self.verify_read(options::<Value>(json)?).await?),
            _ => Err(Failure::invalid(
                "this server does not know the command: upgrade it",
            )),
        }
    }
}

fn options<T: DeserializeOwned>(json: &str) -> Result<T, Failure> {
    serde_json::from_str(json).map_err(|error| Failure::invalid(format!("options: {error}")))
}

fn answer(value: &impl Serialize) -> Result<String, Failure> {
    serde_json::to_string(value).map_err(|error| Failure::internal(error.to_string()))
}

#[tonic::async_trait]
impl Regions for Region {
    async fn run(&self, request: Request<RegionCommand>) -> Result<Response<RegionAnswer>, Status> {
        let command = COMMANDS.iter().find(|it| it.name == request.get_ref().name);
        let call = command.map_or("unknown", |command| command.call);
        let region = self.clone();
        let running = async move {
            let execute = |RegionCommand { name, json }| {
                let region = &region;
                async move {
                    let json = Box::pin(region.execute(&name, &json)).await?;
                    Ok(RegionAnswer { json })
                }
            };
            region
                .proxy
                .admission
                .answer_admin(call, request, execute)
                .await
        };
        if !command.is_some_and(|command| command.changes) {
            return running.await;
        }
        // A change of roles must not stop halfway because its caller has gone.
        let ended = tokio::spawn(running).await;
        ended.unwrap_or_else(|_| Err(Status::unknown(format!("{call} has ended unexpectedly"))))
    }
}
