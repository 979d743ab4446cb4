//! Fields, properties and partitions.

use std::fs;

use anyhow::ensure;
use holdfast_proto::{
    kv::pair,
    milvus::{
        milvus::{
            DescribeCollectionResponse, ShowPartitionsResponse,
            alter_collection_schema_request::{
                Action, DropRequest, action::Op, drop_request::Identifier,
            },
        },
        schema::{DataType, FieldSchema, StructArrayFieldSchema},
    },
};
use prost::Message;

use crate::{
    Client, Context, Done, Invariant, Operation,
    model::{Item, Table, View},
    now, rows,
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!(Definition, 12, add_field, calls: &["AddCollectionField"]),
    operation!(Definition, 6, drop_field, calls: &["AlterCollectionSchema"]),
    operation!(Definition, 2, add_struct_field, calls: &["AddCollectionStructField"]),
    operation!(Definition, 3, alter_field, calls: &["AlterCollectionField"]),
    operation!(Definition, 4, set_property, calls: &["AlterCollection"]),
    operation!(Definition, 10, create_partition, calls: &["CreatePartition"]),
    operation!(Definition, 8, drop_partition, calls: &["DropPartition"]),
    operation!(Definition, 4, release_partition, calls: &["ReleasePartitions"]),
    operation!(Definition, 2, use_file_resource, calls: &["AddFileResource", "RemoveFileResource"]),
    operation!(Rows, 3, describe),
];

/// A property that means nothing to the server.
const PROPERTY: &str = "edition";

async fn add_field(cx: Context) -> Done {
    let table = cx.table()?;
    cx.client()?.add_field(&table).await?;
    // The next node may not have heard of the field.
    cx.client()?.write(&table).await
}

async fn drop_field(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.table()?;
    if cx.fields(&table).is_empty() {
        client.add_field(&table).await?;
        client.write(&table).await?;
    }
    let number = cx.pick(cx.fields(&table))?;
    let name = rows::field_name(number);
    client.note(format_args!("{name} of {table}"));
    let write = cx.model.begin(Some(&table), [(Item::Field(number), None)]);
    let drop = DropRequest {
        identifier: Some(Identifier::FieldName(name)),
        ..DropRequest::default()
    };
    let action = Some(Action {
        op: Some(Op::DropRequest(drop)),
    });
    let request = request!(AlterCollectionSchemaRequest for table { action });
    Ok(client.end(write, client.call("AlterCollectionSchema", request).await)?)
}

async fn add_struct_field(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.table()?;
    client.note(&table);
    let pages = FieldSchema {
        element_type: DataType::Int64.into(),
        type_params: vec![pair("max_capacity", "4")],
        nullable: true,
        ..rows::field("page", DataType::Array)
    };
    let field = StructArrayFieldSchema {
        name: format!("chapters_{}", cx.model.serial()),
        fields: vec![pages],
        nullable: true,
        ..StructArrayFieldSchema::default()
    };
    let request = request!(AddCollectionStructFieldRequest for table { struct_array_field_schema: Some(field) });
    Ok(client.change("AddCollectionStructField", request).await?)
}

async fn alter_field(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.table()?;
    client.note(&table);
    let properties = vec![pair("max_length", (61_000 + cx.model.serial()).to_string())];
    let request = request!(AlterCollectionFieldRequest for table { field_name: "text".to_owned(), properties });
    Ok(client.change("AlterCollectionField", request).await?)
}

async fn set_property(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.table()?;
    let value = cx.model.serial();
    client.note(format_args!("{value} for {table}"));
    let write = cx.model.begin(
        Some(&table),
        [(Item::Named(PROPERTY.to_owned()), Some(value))],
    );
    let request = request!(AlterCollectionRequest for table { properties: vec![pair(PROPERTY, value.to_string())] });
    Ok(client.end(write, client.change("AlterCollection", request).await)?)
}

async fn create_partition(cx: Context) -> Done {
    fill_partition(&cx, &cx.table()?).await.map(drop)
}

async fn release_partition(cx: Context) -> Done {
    let table = cx.table()?;
    let number = some_partition(&cx, &table).await?;
    cx.client()?.release_partition(&table, number).await
}

async fn drop_partition(cx: Context) -> Done {
    let table = cx.table()?;
    let number = some_partition(&cx, &table).await?;
    cx.client()?.drop_partition(&table, number).await?;
    cx.client()?.check_table(&table).await
}

/// A partition other than the default one, which is created if there is none.
pub(super) async fn some_partition(cx: &Context, table: &Table) -> anyhow::Result<i64> {
    match cx.pick(cx.partitions(table)) {
        Ok(number) => Ok(number),
        Err(_) => fill_partition(cx, table).await,
    }
}

async fn fill_partition(cx: &Context, table: &Table) -> anyhow::Result<i64> {
    ensure!(
        !table.spec.partition_key && !table.spec.auto_id && !table.spec.has_namespaces(),
        "{table} has no partitions of clients"
    );
    let number = cx.client()?.create_partition(table).await?;
    let keys: Vec<i64> = rows::keys_of(number).take(4).collect();
    cx.client()?.write_keys(table, &keys).await?;
    cx.client()?.check_table(table).await?;
    Ok(number)
}

async fn use_file_resource(cx: Context) -> Done {
    let name = format!("words_{}", cx.model.serial());
    fs::write(cx.import_dir().join(&name), "the\nand\n")?;
    let request = request!(AddFileResourceRequest {
        name: name.clone(),
        path: name.clone()
    });
    cx.client()?.change("AddFileResource", request).await?;
    cx.sleep(0..5000).await;
    Ok(cx
        .client()?
        .change(
            "RemoveFileResource",
            request!(RemoveFileResourceRequest { name }),
        )
        .await?)
}

async fn describe(cx: Context) -> Done {
    let client = cx.client()?;
    let table = cx.table()?;
    let began = now();
    client.note(&table);
    client
        .compare_definition(&table, &table.name(), &|| cx.definition_view(began))
        .await
}

impl Client {
    /// Adds a nullable field, which later writes fill.
    pub async fn add_field(&self, table: &Table) -> Done {
        let number = self.cx.model.serial();
        let field = FieldSchema {
            nullable: true,
            ..rows::field(&rows::field_name(number), DataType::Int64)
        };
        self.note(format_args!("adds {} to {table}", field.name));
        let write = self
            .cx
            .model
            .begin(Some(table), [(Item::Field(number), Some(1))]);
        let request =
            request!(AddCollectionFieldRequest for table { schema: field.encode_to_vec().into() });
        Ok(self.end(write, self.change("AddCollectionField", request).await)?)
    }

    /// Creates a partition, and returns its number.
    pub async fn create_partition(&self, table: &Table) -> anyhow::Result<i64> {
        let number = self.cx.model.serial();
        let partition_name = rows::partition_name(number);
        self.note(format_args!("adds {partition_name} to {table}"));
        let write = self
            .cx
            .model
            .begin(Some(table), [(Item::Partition(number), Some(1))]);
        let request = request!(CreatePartitionRequest for table { partition_name });
        self.end(write, self.change("CreatePartition", request).await)?;
        Ok(number)
    }

    /// Releases a partition. Its rows are not demanded again before the last checks.
    pub async fn release_partition(&self, table: &Table, number: i64) -> Done {
        let partition_name = rows::partition_name(number);
        self.note(format_args!("releases {partition_name} of {table}"));
        table.released.borrow_mut().push(number..number + 1);
        let request =
            request!(ReleasePartitionsRequest for table { partition_names: vec![partition_name] });
        Ok(self.change("ReleasePartitions", request).await?)
    }

    /// Releases a partition and drops it.
    pub async fn drop_partition(&self, table: &Table, number: i64) -> Done {
        self.release_partition(table, number).await?;
        let partition_name = rows::partition_name(number);
        self.note(format_args!("drops {partition_name} of {table}"));
        let rows = rows::keys_of(number).flat_map(|key| [Item::Row(key), Item::Note(key)]);
        let items = rows.chain([Item::Partition(number)]);
        let write = self
            .cx
            .model
            .begin(Some(table), items.map(|item| (item, None)));
        let request = request!(DropPartitionRequest for table { partition_name });
        Ok(self.end(write, self.change("DropPartition", request).await)?)
    }

    /// Compares the fields, partitions and properties of the collection `name` with those of `table`.
    pub async fn check_definition(&self, table: &Table, name: &str, view: &View) -> Done {
        self.compare_definition(table, name, &|| view.clone()).await
    }

    async fn compare_definition(&self, table: &Table, name: &str, view: &dyn Fn() -> View) -> Done {
        let request = request!(DescribeCollectionRequest {
            db_name: table.database.clone(),
            collection_name: name.to_owned()
        });
        let described: DescribeCollectionResponse =
            self.call("DescribeCollection", request).await?;
        let fields = described.schema.unwrap_or_default().fields;
        // The partitions of a past moment can't be listed.
        let mut partitions = None;
        if !name.contains('@') {
            let request = request!(ShowPartitionsRequest {
                db_name: table.database.clone(),
                collection_name: name.to_owned()
            });
            partitions = Some(
                self.call::<ShowPartitionsResponse>("ShowPartitions", request)
                    .await?
                    .partition_names,
            );
        }
        let view = view();
        for item in self.cx.model.items(Some(table)) {
            let value = match (&item, &partitions) {
                (Item::Field(number), _) => fields
                    .iter()
                    .any(|field| field.name == rows::field_name(*number))
                    .then_some(1),
                (Item::Partition(number), Some(names)) => {
                    names.contains(&rows::partition_name(*number)).then_some(1)
                }
                (Item::Named(key), _) => {
                    let property = described
                        .properties
                        .iter()
                        .find(|property| property.key == *key);
                    property.and_then(|property| property.value.parse().ok())
                }
                _ => continue,
            };
            let checked = self.cx.model.check(Some(table), &item, value, &view);
            self.cx.verify(
                Invariant::Durability,
                checked.map_err(|text| format!("{name} at {}: {text}", self.node.name)),
            );
        }
        Ok(())
    }
}
