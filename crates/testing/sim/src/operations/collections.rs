//! Databases, collections, and their names.

use anyhow::ensure;
use holdfast_proto::{
    kv::pair,
    milvus::milvus::{BoolResponse, ListDatabasesResponse},
};
use prost::Message;

use crate::{
    Client, ConsistencyLevel, Context, Done, Invariant, Operation,
    model::{Contents, Item, Namespaces, Outcome, Spec, Table, View},
    now, rows,
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(Definition, 10, create_collection, calls: &["CreateCollection"]),
    operation!(Definition, 6, drop_collection, calls: &["DropCollection"]),
    operation!(Definition, 5, rename_collection, calls: &["RenameCollection"]),
    operation!(Definition, 5, move_alias, calls: &["CreateAlias", "AlterAlias", "DropAlias"]),
    operation!(Definition, 5, use_database, calls: &["CreateDatabase", "AlterDatabase", "DropDatabase"]),
];

/// The maximum number of collections in use. With more, operations would rarely overlap on one.
const TABLES_MAX: usize = 4;
/// Milvus's code for a database that does not exist.
const NO_DATABASE: i32 = 800;

async fn create_collection(cx: Context) -> Done {
    ensure!(
        cx.model.tables().len() < TABLES_MAX,
        "there are enough collections"
    );
    let client = cx.client()?;
    client.write(&client.create_table("default").await?).await
}

async fn drop_collection(cx: Context) -> Done {
    let table = cx.pick(cx.model.tables().into_iter().skip(1))?;
    cx.client()?.drop_table(&table).await
}

async fn rename_collection(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.table()?;
    // A rename during a restore in place would leave two collections, and the model can't tell
    // which of them a call has reached.
    ensure!(!cx.is_being_replaced(&table), "it is being restored");
    client.rename(&table).await
}

async fn move_alias(cx: Context) -> Done {
    let client = cx.client()?;
    let first = cx.table()?;
    let created = now();
    let second = cx.pick(
        cx.model
            .tables()
            .into_iter()
            .filter(|table| table.database == first.database),
    )?;
    let alias = format!("alias_{}", cx.model.serial());
    let check = async |table: &Table| -> Done {
        cx.sleep(0..1500).await;
        let began = now();
        let rows = client
            .read_all(&table.database, &alias, ConsistencyLevel::Strong)
            .await?;
        if !cx.model.has_loss(created, now()) {
            cx.verify(
                Invariant::Consistency,
                cx.model
                    .check_each_namespace(table, &rows, &View::strong(began, now())),
            );
        }
        Ok(())
    };
    client.note(format_args!("{alias} for {first}, then for {second}"));
    client
        .change(
            "CreateAlias",
            request!(CreateAliasRequest for first { alias: alias.clone() }),
        )
        .await?;
    check(&first).await?;
    client
        .change(
            "AlterAlias",
            request!(AlterAliasRequest for second { alias: alias.clone() }),
        )
        .await?;
    check(&second).await?;
    let request = request!(DropAliasRequest {
        db_name: first.database.clone(),
        alias
    });
    Ok(client.change("DropAlias", request).await?)
}

async fn use_database(cx: Context) -> Done {
    let client = cx.client()?;
    let name = format!("database_{}", cx.model.serial());
    client.note(&name);
    let begin = |value| cx.model.begin(None, [(Item::Named(name.clone()), value)]);
    let request = request!(CreateDatabaseRequest {
        db_name: name.clone()
    });
    client.end(
        begin(Some(1)),
        client.change("CreateDatabase", request).await,
    )?;
    let properties = vec![pair("database.max.collections", "100")];
    client
        .change(
            "AlterDatabase",
            request!(AlterDatabaseRequest {
                db_name: name.clone(),
                properties
            }),
        )
        .await?;
    if cx.model.tables().len() < TABLES_MAX && cx.chance(0.6) {
        return client.write(&client.create_table(&name).await?).await;
    }
    cx.sleep(0..3000).await;
    let request = request!(DropDatabaseRequest {
        db_name: name.clone()
    });
    Ok(client.end(begin(None), client.change("DropDatabase", request).await)?)
}

impl Client {
    /// Creates and loads a collection of a random kind. In the first collection, clients always
    /// choose the primary keys.
    pub async fn create_table(&self, database: &str) -> anyhow::Result<Table> {
        let cx = &self.cx;
        let is_first = cx.model.tables().is_empty();
        let mut spec = Spec {
            shards: cx.range(1..3),
            auto_id: !is_first && cx.chance(0.4),
            partition_key: cx.chance(0.2),
            ..Spec::PLAIN
        };
        if cx.layout.namespaces && (is_first || cx.chance(0.7)) {
            spec.namespaces = cx.pick([Namespaces::InOneShard, Namespaces::Spread])?;
            spec.partition_key = false;
        } else if cx.layout.division && is_first {
            // The bulk rows are only enough for one shard and one partition.
            spec = Spec::PLAIN;
        }
        self.create_table_with(database, spec).await
    }

    /// Creates and loads a collection with one shard, in which clients choose primary keys and
    /// partitions.
    pub async fn create_plain_table(&self) -> anyhow::Result<Table> {
        self.create_table_with("default", Spec::PLAIN).await
    }

    /// Creates and loads a collection.
    pub async fn create_table_with(&self, database: &str, spec: Spec) -> anyhow::Result<Table> {
        let name = format!("books_{}", self.cx.model.serial());
        let table = self
            .cx
            .model
            .add_table(database, &name, spec, Contents::new());
        self.note(format_args!("creates {table} with {spec:?}"));
        let is_spread = spec.namespaces == Namespaces::Spread;
        let spread = is_spread.then(|| pair("namespace.sharding.enabled", "false"));
        let request = request!(CreateCollectionRequest for table {
            properties: spread.into_iter().collect(),
            schema: rows::schema(&name, spec).encode_to_vec().into(),
            shards_num: spec.shards,
            num_partitions: if spec.partition_key { 3 } else { 0 },
        });
        self.change("CreateCollection", request).await?;
        table.publish();
        self.load(database, &name).await?;
        Ok(table)
    }

    /// Gives a collection a new name.
    pub(crate) async fn rename(&self, table: &Table) -> Done {
        let name = format!("renamed_{}", self.cx.model.serial());
        self.note(format_args!("{table} to {name}"));
        table.names.borrow_mut().insert(0, name.clone());
        let request = request!(RenameCollectionRequest {
            db_name: table.database.clone(),
            old_name: table.name(),
            new_name: name.clone(),
            new_db_name: table.database.clone(),
        });
        table.renamed.set(Some(std::time::Duration::MAX));
        let count = table.names.borrow().len();
        self.change("RenameCollection", request).await?;
        // A rename that began meanwhile may have replaced this name.
        if table.names.borrow().len() == count {
            table.renamed.set(Some(now()));
            table.names.borrow_mut().sort_by_key(|other| *other == name);
        }
        Ok(())
    }

    /// Drops a collection.
    pub async fn drop_table(&self, table: &Table) -> Done {
        self.note(format_args!("drops {table}"));
        self.cx.model.note_drop(table.to_string());
        let was_retired = table.is_retired.replace(true);
        let dropped = self
            .change(
                "DropCollection",
                request!(DropCollectionRequest for table {}),
            )
            .await;
        table
            .is_retired
            .set(was_retired || Outcome::of(&dropped) != Outcome::Rejected);
        Ok(dropped?)
    }

    /// Finds out which of its names a collection has, and says whether it has any.
    pub async fn locate(&self, table: &Table) -> anyhow::Result<bool> {
        let names = table.names.borrow().clone();
        for name in names.iter().rev() {
            let request = request!(HasCollectionRequest {
                db_name: table.database.clone(),
                collection_name: name.clone()
            });
            match self.call::<BoolResponse>("HasCollection", request).await {
                Ok(answer) if answer.value => {
                    // The proxy may be behind.
                    if *name != table.name() {
                        table.renamed.set(Some(std::time::Duration::MAX));
                    }
                    table.names.borrow_mut().sort_by_key(|other| other == name);
                    return Ok(true);
                }
                Err(error) if error.code != NO_DATABASE => return Err(error.into()),
                _ => {}
            }
        }
        Ok(false)
    }

    /// Compares the list of databases with the model.
    pub(crate) async fn check_databases(&self, view: &View) -> Done {
        let listed: ListDatabasesResponse = self.call("ListDatabases", ()).await?;
        for item in self.cx.model.items(None) {
            if let Item::Named(name) = &item
                && name.starts_with("database_")
            {
                let value = listed.db_names.contains(name).then_some(1);
                self.cx.verify(
                    Invariant::Durability,
                    self.cx.model.check(None, &item, value, view),
                );
            }
        }
        Ok(())
    }
}
