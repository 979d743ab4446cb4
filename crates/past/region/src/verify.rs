//! Compares the sites at one timestamp while they are in use, and names what differs.
//!
//! Each site exports its shards at that timestamp, reads the files, and sums a hash of each row into
//! buckets of keys. Only the sums travel. For buckets that differ, the sites then list keys and hashes.
//! Definitions, users and roles have no timestamps: they differ if they stay unequal while both sites
//! catch up.
//!
//! | module    | responsibility                        |
//! |-----------|---------------------------------------|
//! | `answers` | what one site says about its own data |
//! | `digest`  | hashes of rows, and their sums        |
//! | `report`  | the outcome                           |

mod answers;
mod digest;
mod report;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use async_trait::async_trait;
use futures::future::{try_join, try_join_all};
use holdfast_meta::topology::{Group, Topology};
use holdfast_proto::admin::{RegionCommand, regions_client::RegionsClient};
use holdfast_proxy::Sites;
use holdfast_sites::failure_of;
use holdfast_types::{Code, Failure, Timestamp, counted};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

use self::digest::{BUCKETS, Digest};
pub use self::report::{Difference, Verified};
use crate::{Region, switchover::not_following, terms::within};

/// How many times a definition must be found unequal, with the same values, to count as a
/// difference.
const ROUNDS: usize = 3;
/// How often a collection is compared while its definition changes or it is truncated.
const TRIES_MAX: usize = 5;
const PAUSE: Duration = Duration::from_millis(200);
const CATCH_UP_MAX: Duration = Duration::from_secs(60);
/// About how many keys a site lists, and how many of a collection are named.
const LISTED_MAX: u64 = 100_000;
const NAMED_MAX: usize = 20;
/// Rows that expire within this time are left out, because merges may drop them meanwhile.
const EXPIRY_MARGIN_MS: u64 = 60_000;

/// What a site is asked.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "question", content = "about")]
enum VerifyRequest {
    /// A timestamp after every acknowledged write.
    Now,
    /// A revision of its metadata after every acknowledged definition.
    Revision,
    /// [`Definitions`], with all that was acknowledged anywhere.
    Definitions,
    /// [`Rows`].
    Rows(RowsQuestion),
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
struct RowsQuestion {
    collection: i64,
    at: u64,
    /// Rows that have expired at this Unix millisecond are left out.
    expiry_ms: u64,
    /// The buckets whose keys are to be listed.
    listed: BTreeSet<u16>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
struct Definitions {
    /// By a name such as `user alice`.
    hashes: BTreeMap<String, u64>,
    /// The full name of each collection, by its id.
    collections: BTreeMap<i64, String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Rows {
    /// With the timestamp of the partitions and fields that were read.
    Read {
        redefined: u64,
        digest: Digest,
    },
    /// The collection does not exist.
    Absent,
    /// The timestamp can't be read any more.
    Outdated(String),
    Damaged(String),
}

/// A site that answers the requests of a verification.
#[async_trait]
trait Site: Send + Sync {
    fn name(&self) -> &str;
    async fn answer(&self, question: VerifyRequest) -> Result<Value, Failure>;
}

/// A [`Site`] reached over the network, or this site itself if there is no address.
struct Linked<'r> {
    region: &'r Region,
    name: String,
    address: Option<String>,
}

#[async_trait]
impl Site for Linked<'_> {
    fn name(&self) -> &str {
        &self.name
    }

    async fn answer(&self, question: VerifyRequest) -> Result<Value, Failure> {
        let Some(address) = &self.address else {
            return answers::answer(self.region, question).await;
        };
        let command = RegionCommand {
            name: "verify/read".to_owned(),
            json: to_json(&question)?.to_string(),
        };
        let client = RegionsClient::new(self.region.link.connect(address)?);
        let mut client = client.max_decoding_message_size(usize::MAX);
        let answer = client.run(command).await;
        let answer = answer.map_err(|status| failure_of(address, &status))?;
        serde_json::from_str(&answer.into_inner().json).map_err(|e| not_understood(&e))
    }
}

impl Region {
    /// Compares this site with each other one.
    ///
    /// # Errors
    /// There is no other site, or one does not answer or can't catch up.
    pub async fn verify(&self) -> Result<Verified, Failure> {
        let snapshot = self.catalog.snapshot();
        let topology = snapshot.topology().filter(|it| it.sites.len() > 1);
        let topology = topology.ok_or_else(|| {
            Failure::invalid("there is no other site to compare with: start one with --standby-of")
        })?;
        let sites = topology.sites.iter().map(|site| Linked {
            region: self,
            name: site.name.clone(),
            address: (site.id != topology.me).then(|| site.address.clone()),
        });
        let mut sites: Vec<Linked<'_>> = sites.collect();
        sites.sort_by_key(|site| site.address.is_some());
        let sites: Vec<&dyn Site> = sites.iter().map(|site| site as &dyn Site).collect();
        compare(&sites).await
    }

    /// Waits until this site has the definitions and users that the primary of a group has now.
    pub(crate) async fn catch_up_definitions(
        &self,
        topology: &Topology,
        group: &Group,
    ) -> Result<(), Failure> {
        if topology.is_home(group) {
            return Ok(());
        }
        let primary = topology.site(group.primary);
        let primary = primary.filter(|_| topology.follows(group));
        let primary = primary.ok_or_else(|| not_following(group))?;
        let linked = Linked {
            region: self,
            name: primary.name.clone(),
            address: Some(primary.address.clone()),
        };
        let catching_up = async {
            let revision = ask(&linked, VerifyRequest::Revision).await?;
            Sites::catch_up(self, &group.name, group.term, revision).await
        };
        within(CATCH_UP_MAX, &primary.name, Box::pin(catching_up)).await
    }

    /// Answers a question of another site's [`Self::verify`].
    ///
    /// # Errors
    /// The question is not understood, or this site can't catch up.
    pub async fn verify_read(&self, question: Value) -> Result<Value, Failure> {
        let question = serde_json::from_value(question).map_err(|e| not_understood(&e))?;
        answers::answer(self, question).await
    }

    /// Returns the JSON schema of the requests of [`Self::verify_read`].
    pub fn verify_question_schema(types: &mut SchemaGenerator) -> Schema {
        types.subschema_for::<VerifyRequest>()
    }

    /// Returns the JSON schema of the responses of [`Self::verify_read`].
    pub fn verify_answer_schema(types: &mut SchemaGenerator) -> Schema {
        let answers = [
            types.subschema_for::<u64>(),
            types.subschema_for::<Definitions>(),
            types.subschema_for::<Rows>(),
        ];
        json_schema!({ "anyOf": answers })
    }
}

/// Compares the first site with each of the others.
async fn compare(sites: &[&dyn Site]) -> Result<Verified, Failure> {
    let at = now(sites).await?;
    let mut verified = Verified {
        sites: sites.iter().map(|site| site.name().to_owned()).collect(),
        at: at.to_utc(),
        ..Verified::default()
    };
    for other in &sites[1..] {
        let pair = [sites[0], *other];
        let here = compare_definitions(pair, &mut verified.differences).await?;
        verified.definitions = here.hashes.len();
        verified.collections = 0;
        verified.rows = 0;
        for (id, name) in &here.collections {
            compare_collection(pair, (*id, name), at, &mut verified).await?;
        }
    }
    Ok(verified)
}

async fn now(sites: &[&dyn Site]) -> Result<Timestamp, Failure> {
    let asked = sites
        .iter()
        .map(|site| ask::<u64>(*site, VerifyRequest::Now));
    let all = try_join_all(asked.collect::<Vec<_>>()).await?;
    Ok(Timestamp(all.into_iter().max().unwrap_or_default()))
}

/// Compares the definitions of two sites, and adds to `differences`. Returns the first site's
/// definitions.
async fn compare_definitions(
    pair: [&dyn Site; 2],
    differences: &mut Vec<Difference>,
) -> Result<Definitions, Failure> {
    let [first, second]: [Definitions; 2] = ask_both(pair, VerifyRequest::Definitions).await?;
    let mut suspects = unequal(&first.hashes, &second.hashes);
    for _ in 1..ROUNDS {
        if suspects.is_empty() {
            break;
        }
        tokio::time::sleep(PAUSE).await;
        let again: [Definitions; 2] = ask_both(pair, VerifyRequest::Definitions).await?;
        let again = unequal(&again[0].hashes, &again[1].hashes);
        suspects.retain(|name, hashes| again.get(name) == Some(hashes));
    }
    differences.extend(suspects.into_iter().map(|(what, hashes)| Difference {
        what,
        how: how(pair, hashes),
    }));
    Ok(first)
}

async fn compare_collection(
    pair: [&dyn Site; 2],
    (id, name): (i64, &str),
    mut at: Timestamp,
    verified: &mut Verified,
) -> Result<(), Failure> {
    let what = format!("the rows of {name}");
    let mut obstacle = String::new();
    for tries in 0..TRIES_MAX {
        let present = now(&pair).await?;
        if tries > 0 {
            at = present;
        }
        let question = RowsQuestion {
            collection: id,
            at: at.0,
            expiry_ms: present.unix_ms() + EXPIRY_MARGIN_MS,
            listed: BTreeSet::new(),
        };
        obstacle = match ask_both(pair, VerifyRequest::Rows(question.clone())).await? {
            // The collection was dropped meanwhile.
            [Rows::Absent, Rows::Absent] => return Ok(()),
            [
                Rows::Read {
                    redefined,
                    digest: here,
                },
                Rows::Read {
                    redefined: other,
                    digest: there,
                },
            ] if redefined == other => {
                (verified.collections, verified.rows) =
                    (verified.collections + 1, verified.rows + here.rows);
                if tries > 0 {
                    let note = format!("{what} were compared at {}: {obstacle}", at.to_utc());
                    verified.notes.push(note);
                }
                let found = name_rows(pair, name, question, [&here, &there]).await?;
                verified.differences.extend(found);
                return Ok(());
            }
            answers => {
                let mut why = "its definition is not the same at both sites".to_owned();
                for (site, answer) in pair.iter().zip(answers) {
                    match answer {
                        Rows::Damaged(problem) => {
                            let how = format!("are damaged at {}: {problem}", site.name());
                            verified.differences.push(Difference { what, how });
                            return Ok(());
                        }
                        Rows::Outdated(problem) => why = problem,
                        Rows::Absent | Rows::Read { .. } => {}
                    }
                }
                why
            }
        };
        tokio::time::sleep(PAUSE).await;
    }
    let how = format!("could not be compared: {obstacle}");
    verified.differences.push(Difference { what, how });
    Ok(())
}

/// Describes how two digests differ: the row counts, and some of the differing keys. Empty if they
/// are equal.
async fn name_rows(
    pair: [&dyn Site; 2],
    name: &str,
    mut question: RowsQuestion,
    [here, there]: [&Digest; 2],
) -> Result<Vec<Difference>, Failure> {
    let buckets = unequal(&here.sums, &there.sums);
    if buckets.is_empty() && here.rows == there.rows {
        return Ok(Vec::new());
    }
    let mut found = vec![Difference {
        what: format!("the rows of {name}"),
        how: format!(
            "differ in at least {} of their keys: {} has {}, {} has {}",
            buckets.len(),
            pair[0].name(),
            counted(here.rows, "row"),
            pair[1].name(),
            there.rows
        ),
    }];
    let bucket_rows = here.rows.max(there.rows) / BUCKETS + 1;
    let count = usize::try_from(LISTED_MAX / bucket_rows).unwrap_or(NAMED_MAX);
    question.listed = buckets
        .into_keys()
        .take(count.clamp(1, NAMED_MAX))
        .collect();
    // If the timestamp can't be read any more, the difference stays without keys.
    if let [
        Rows::Read { digest: here, .. },
        Rows::Read { digest: there, .. },
    ] = ask_both(pair, VerifyRequest::Rows(question)).await?
    {
        let keys = unequal(&here.keys, &there.keys).into_iter().take(NAMED_MAX);
        found.extend(keys.map(|(key, hashes)| Difference {
            what: format!("row {key} of {name}"),
            how: how(pair, hashes),
        }));
    }
    Ok(found)
}

/// The keys that have other values in two maps, with these values.
fn unequal<K: Clone + Ord>(
    first: &BTreeMap<K, u64>,
    second: &BTreeMap<K, u64>,
) -> BTreeMap<K, [Option<u64>; 2]> {
    let keys = first.keys().chain(second.keys());
    let values = keys.map(|key| (key, [first.get(key).copied(), second.get(key).copied()]));
    let values = values.filter(|(_, [first, second])| first != second);
    values.map(|(key, values)| (key.clone(), values)).collect()
}

fn how([first, second]: [&dyn Site; 2], hashes: [Option<u64>; 2]) -> String {
    let first = first.name();
    let second = second.name();
    match hashes {
        [None, _] => format!("is at {second}, but not at {first}"),
        [_, None] => format!("is at {first}, but not at {second}"),
        [Some(_), Some(_)] => format!("differs between {first} and {second}"),
    }
}

async fn ask_both<T: DeserializeOwned>(
    [first, second]: [&dyn Site; 2],
    question: VerifyRequest,
) -> Result<[T; 2], Failure> {
    let both = try_join(ask(first, question.clone()), ask(second, question));
    Ok(both.await?.into())
}

async fn ask<T: DeserializeOwned>(site: &dyn Site, question: VerifyRequest) -> Result<T, Failure> {
    let answer = site.answer(question).await;
    let answer = answer.map_err(|failure| failure.within(format_args!("site {}", site.name())))?;
    serde_json::from_value(answer).map_err(|e| not_understood(&e))
}

fn to_json(value: &impl Serialize) -> Result<Value, Failure> {
    serde_json::to_value(value).map_err(|error| Failure::internal(error.to_string()))
}

fn not_understood(error: &serde_json::Error) -> Failure {
    let problem = format!("the sites do not understand each other; upgrade both: {error}");
    Failure::new(Code::Unsupported, problem)
}

#[cfg(test)]
mod tests;
