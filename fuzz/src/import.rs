//! The files of bulk imports.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::LazyLock,
};

use holdfast_row_files::{CsvOptions, Files, Memory, Options, Place, Selection, read};
use holdfast_runtime::MemoryBudget;
use holdfast_types::{CollectionSchema, DataType, FieldId, FieldSchema};
use tokio::runtime::Runtime;

/// Readers wait for memory within it.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(1).enable_time().build();
    runtime.expect("a runtime can be made")
});

/// A file of text, perhaps compressed or in UTF-16, as CSV and as JSON.
pub fn text(input: &[u8]) {
    for name in ["rows.csv", "rows.json"] {
        read_file(name, input);
    }
}

/// A NumPy file, as the values of a vector field and of a dynamic key.
pub fn numpy(input: &[u8]) {
    for name in ["vector.npy", "other.npy"] {
        read_file(name, input);
    }
}

/// A Parquet file. Its decoder panics on some damage, which an import reports as that. So this finds
/// what takes too much memory or time.
pub fn parquet(input: &[u8]) {
    let read = AssertUnwindSafe(|| read_file("rows.parquet", input));
    drop(catch_unwind(read));
}

/// Any column may be left out, and any may be added.
fn schema() -> CollectionSchema {
    let field = |id, name, data_type| FieldSchema {
        nullable: true,
        ..FieldSchema::plain(FieldId(id), name, data_type)
    };
    CollectionSchema {
        description: String::new(),
        fields: vec![
            FieldSchema {
                is_primary: true,
                auto_id: true,
                ..FieldSchema::plain(FieldId(100), "id", DataType::Int64)
            },
            FieldSchema {
                dim: Some(2),
                type_params: vec![("dim".to_owned(), "2".to_owned())],
                ..field(101, "vector", DataType::FLOAT_VECTOR)
            },
            field(102, "text", DataType::VarChar),
            field(103, "price", DataType::Double),
            field(104, "sparse", DataType::SPARSE_VECTOR),
            FieldSchema {
                parent: Some(FieldId(106)),
                ..field(107, "parts[n]", DataType::array(DataType::Int64))
            },
            FieldSchema {
                parent: Some(FieldId(106)),
                dim: Some(2),
                type_params: vec![("dim".to_owned(), "2".to_owned())],
                ..field(108, "parts[v]", DataType::array(DataType::FLOAT_VECTOR))
            },
            FieldSchema::dynamic(FieldId(105)),
        ],
        functions: Vec::new(),
        structs: vec![holdfast_types::StructSchema {
            id: FieldId(106),
            name: "parts".to_owned(),
            description: String::new(),
            nullable: true,
            type_params: Vec::new(),
        }],
        enable_dynamic_field: true,
        version: 0,
    }
}

/// Checks that the pieces of a file follow each other, and are all of its rows.
fn read_file(name: &str, content: &[u8]) {
    let _entered = RUNTIME.enter();
    let dir = tempfile::tempdir().expect("a folder can be made");
    std::fs::write(dir.path().join(name), content).expect("a file can be written");
    let options = Options {
        location: dir.path().display().to_string(),
        file_bytes_max: 1 << 20,
        ..Options::default()
    };
    let folder = dir.path().to_owned();
    let files = Files::new(options, move || Ok(Place::Folder(folder.clone())));
    let Ok(source) = files.open("default", name) else {
        return;
    };
    let mut memory = Memory::new(&MemoryBudget::new(256 << 20));
    let options = CsvOptions::default();
    let mut next = 0;
    let rows = read(
        &[source],
        &options,
        &schema(),
        Selection::starting_at(0),
        &mut memory,
        &mut |piece| {
            assert_eq!(piece.first, next);
            next += u64::from(piece.rows);
            Ok(())
        },
    );
    assert!(rows.is_err() || rows == Ok(next));
}
