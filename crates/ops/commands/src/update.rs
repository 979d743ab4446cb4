//! `holdfast update`.

use anyhow::Context;
use clap::{ArgGroup, Args, builder::NonEmptyStringValueParser};
use holdfast_client::server::{Collection, request};
use holdfast_proto::{
    ids,
    kv::DELETE_IDS,
    milvus::{
        common::MsgBase,
        milvus::{FieldChange, UpdateRequest, field_change::Operation},
        schema::{CollectionSchema, DataType, FieldSchema, IDs},
    },
};
use holdfast_types::{PkList, counted};
use serde_json::{json, value::RawValue};

use crate::{
    answer::Answer,
    confirm::ConfirmFlags,
    connection::RemoteFlags,
    names,
    rows::{connect, undo_advice, undo_command},
};

/// The flags of `holdfast update`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("rows").required(true).multiple(true)))]
#[command(group(ArgGroup::new("changes").required(true).multiple(true)))]
pub struct UpdateFlags {
    /// The collection.
    #[arg(value_name = "[DATABASE.]COLLECTION")]
    collection: String,
    /// The namespace, if the collection has namespaces.
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Change only rows of this partition.
    #[arg(long, value_name = "NAME")]
    partition: Option<String>,
    /// The primary key of a row to change. Can be given several times.
    #[arg(
        long,
        group = "rows",
        value_name = "KEY",
        allow_negative_numbers = true
    )]
    key: Vec<String>,
    /// The rows to change, such as 'stock > 0'. With --key, a row must match too.
    #[arg(long, group = "rows", value_name = "EXPRESSION", value_parser = NonEmptyStringValueParser::new())]
    filter: Option<String>,
    /// Set a field or a dynamic key, such as price=9.5. A text field takes the value as it is. Any other
    /// takes JSON, or else text. Like the next flags, it can be given several times.
    #[arg(long, group = "changes", value_name = "FIELD=VALUE", value_parser = parse_change)]
    set: Vec<(String, String)>,
    /// Add a number, such as stock=-1.
    #[arg(long, group = "changes", value_name = "FIELD=NUMBER", value_parser = parse_change)]
    increment: Vec<(String, String)>,
    /// Add an element to an array, such as tags=sale, or those of a JSON list.
    #[arg(long, group = "changes", value_name = "FIELD=VALUE", value_parser = parse_change)]
    append: Vec<(String, String)>,
    /// Remove an element from an array, or those of a JSON list.
    #[arg(long, group = "changes", value_name = "FIELD=VALUE", value_parser = parse_change)]
    remove: Vec<(String, String)>,
    /// Remove a dynamic key, or make a field null.
    #[arg(long, group = "changes", value_name = "FIELD")]
    unset: Vec<String>,
    #[command(flatten)]
    confirm: ConfirmFlags,
}

fn parse_change(text: &str) -> Result<(String, String), &'static str> {
    let (field, value) = text.split_once('=').ok_or("it has no =")?;
    Ok((field.to_owned(), value.to_owned()))
}

/// Runs `holdfast update`. Returns its output.
pub async fn run(remote: &RemoteFlags, flags: &UpdateFlags) -> anyhow::Result<String> {
    let collection = &flags.collection;
    let (server, name) = connect(remote, collection).await?;
    let at = Collection {
        server: &server,
        name,
    };
    let describe = server.call(request!(DescribeCollectionRequest, at));
    let described = names::needing(remote, collection, describe).await?;
    let schema = described.schema.unwrap_or_default();
    let update = request!(UpdateRequest, at,
        base: Some(MsgBase {
            properties: [(DELETE_IDS.to_owned(), "true".to_owned())].into(),
            ..MsgBase::default()
        }),
        namespace: flags.namespace.clone(),
        partition_name: flags.partition.clone().unwrap_or_default(),
        primary_keys: flags.keys(&schema)?,
        filter: flags.filter.clone().unwrap_or_default(),
        changes: flags.changes(&schema),
    );
    let effect = async {
        let dry_run = UpdateRequest {
            dry_run: true,
            ..update.clone()
        };
        let found = names::needing(remote, collection, server.call(dry_run)).await?;
        let rows = counted(found.changed_cnt.unsigned_abs(), "row");
        Ok(format!("This changes {rows} of {collection}."))
    };
    if !flags.confirm.allows(remote.json, effect).await? {
        return Ok(String::new());
    }

    // The call is repeated after a lost answer, and an increment must count once.
    let once = server.with_idempotency_key(format!("update-{:032x}", rand::random::<u128>()));
    let done = names::needing(remote, collection, once.call(update)).await?;
    let updated = done.changed_cnt.unsigned_abs();
    let status = done.status.unwrap_or_default();
    let ids = status.extra_info.get(DELETE_IDS).filter(|_| updated > 0);
    let namespace = flags.namespace.as_deref();
    let undo = ids.map(|ids| undo_command(remote, collection, namespace, ("--undo-update", ids)));
    let text = match &undo {
        Some(undo) => format!("Updated {}. {}", counted(updated, "row"), undo_advice(undo)),
        None => "No rows match.\n".to_owned(),
    };
    let json = json!({ "updated": updated, "undo": undo });
    Ok(Answer { json, text }.shown(remote.json))
}

impl UpdateFlags {
    fn keys(&self, schema: &CollectionSchema) -> anyhow::Result<Option<IDs>> {
        if self.key.is_empty() {
            return Ok(None);
        }
        let primary = schema.fields.iter().find(|field| field.is_primary_key);
        let keys = if primary
            .context("the server names no primary key")?
            .data_type()
            == DataType::Int64
        {
            let number = |key: &String| {
                key.parse()
                    .with_context(|| format!("--key: {key:?} is no integer"))
            };
            PkList::Int(self.key.iter().map(number).collect::<Result<_, _>>()?)
        } else {
            PkList::Str(self.key.iter().map(|key| key.as_str().into()).collect())
        };
        Ok(Some(ids::to_wire(keys)))
    }

    fn changes(&self, schema: &CollectionSchema) -> Vec<FieldChange> {
        let change = |operation: Operation, name: &String, json_value| FieldChange {
            field_name: name.clone(),
            operation: operation.into(),
            json_value,
        };
        let field = |name: &str| schema.fields.iter().find(|field| field.name == name);
        let mut changes = Vec::new();
        for (name, value) in &self.set {
            let data_type = field(name).map(FieldSchema::data_type);
            changes.push(change(Operation::Set, name, as_json(value, data_type)));
        }
        for (name, number) in &self.increment {
            let number = number.strip_prefix('+').unwrap_or(number);
            changes.push(change(Operation::Increment, name, number.to_owned()));
        }
        for (operation, given) in [
            (Operation::Append, &self.append),
            (Operation::Remove, &self.remove),
        ] {
            // The elements of all flags for one field make one list.
            let mut lists: Vec<(&String, Vec<String>)> = Vec::new();
            for (name, value) in given {
                let elements = match serde_json::from_str::<Vec<&RawValue>>(value) {
                    Ok(list) => list.iter().map(|it| it.get().to_owned()).collect(),
                    Err(_) => vec![as_json(value, field(name).map(FieldSchema::element_type))],
                };
                match lists.iter_mut().find(|(of, _)| *of == name) {
                    Some((_, list)) => list.extend(elements),
                    None => lists.push((name, elements)),
                }
            }
            let list = |elements: Vec<String>| format!("[{}]", elements.join(","));
            changes.extend(
                lists
                    .into_iter()
                    .map(|(name, it)| change(operation, name, list(it))),
            );
        }
        changes.extend(
            self.unset
                .iter()
                .map(|name| change(Operation::Unset, name, String::new())),
        );
        changes
    }
}

/// A value of the command line as JSON, for a field of this type or a dynamic key.
fn as_json(value: &str, data_type: Option<DataType>) -> String {
    let is_text = matches!(data_type, Some(DataType::VarChar | DataType::Text));
    if is_text || serde_json::from_str::<&RawValue>(value).is_err() {
        json!(value).to_string()
    } else {
        value.to_owned()
    }
}
