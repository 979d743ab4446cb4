//! Files and a collection for tests.

use holdfast_runtime::MemoryBudget;
use holdfast_types::{CollectionSchema, DataType, Failure, FieldId, FieldSchema};

use crate::{CsvOptions, Memory, Piece, Place, read};

/// `id`, and `vector` with two dimensions, `text`, `flag`, `json`, `tags`, which can be null.
pub(crate) fn schema() -> CollectionSchema {
    let field = |id, name, data_type| FieldSchema::plain(FieldId(id), name, data_type);
    let nullable = |field| FieldSchema {
        nullable: true,
        ..field
    };
    let text = FieldSchema {
        max_length: Some(100),
        ..field(102, "text", DataType::VarChar)
    };
    let tags = FieldSchema {
        max_capacity: Some(8),
        ..field(105, "tags", DataType::array(DataType::Int32))
    };
    CollectionSchema {
        description: String::new(),
        fields: vec![
            FieldSchema {
                is_primary: true,
                ..field(100, "id", DataType::Int64)
            },
            FieldSchema {
                dim: Some(2),
                nullable: true,
                type_params: vec![("dim".to_owned(), "2".to_owned())],
                ..field(101, "vector", DataType::FLOAT_VECTOR)
            },
            nullable(text),
            nullable(field(103, "flag", DataType::Bool)),
            nullable(field(104, "json", DataType::Json)),
            nullable(tags),
        ],
        functions: Vec::new(),
        structs: Vec::new(),
        enable_dynamic_field: false,
        version: 0,
    }
}

/// Like [`schema`], with a dynamic field.
pub(crate) fn dynamic_schema() -> CollectionSchema {
    let mut schema = schema();
    schema.fields.push(FieldSchema::dynamic(FieldId(200)));
    schema.enable_dynamic_field = true;
    schema
}

/// Reads a group of files, each with its name and content, from row `from` on.
pub(crate) fn read_files(
    files: &[(&str, &[u8])],
    options: &CsvOptions,
    schema: &CollectionSchema,
    from: u64,
) -> Result<(u64, Vec<Piece>), Failure> {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _entered = runtime.enter();
    let dir = tempfile::tempdir().unwrap();
    let place = Place::Folder(dir.path().canonicalize().unwrap());
    let group = files.iter().map(|(name, content)| {
        std::fs::write(dir.path().join(name), content).unwrap();
        place.open(name, None).unwrap()
    });
    let group: Vec<_> = group.collect();
    let budget = MemoryBudget::new(1 << 30);
    let mut memory = Memory::new(&budget);
    let mut pieces = Vec::new();
    let all = crate::Selection::starting_at(from);
    let rows = read(&group, options, schema, all, &mut memory, &mut |piece| {
        // So that the pieces of different formats can be compared.
        pieces.push(Piece {
            lines: Vec::new(),
            ..piece
        });
        Ok(())
    })?;
    Ok((rows, pieces))
}

/// Reads a file of this name and content from row `from` on.
pub(crate) fn read_from(
    name: &str,
    content: &[u8],
    from: u64,
) -> Result<(u64, Vec<Piece>), Failure> {
    read_files(&[(name, content)], &CsvOptions::default(), &schema(), from)
}

/// All pieces of a file.
#[track_caller]
pub(crate) fn read_all(name: &str, content: &[u8]) -> Vec<Piece> {
    let (rows, pieces) = read_from(name, content, 0).unwrap();
    let read = pieces.iter().map(|piece| u64::from(piece.rows));
    assert_eq!(rows, read.sum::<u64>());
    pieces
}

/// The first row and the row count of each piece.
pub(crate) fn rows_of(pieces: &[Piece]) -> Vec<(u64, u32)> {
    pieces
        .iter()
        .map(|piece| (piece.first, piece.rows))
        .collect()
}

#[track_caller]
pub(crate) fn check_refused(name: &str, content: &[u8], expect: &str) {
    let refused = read_from(name, content, 0).unwrap_err();
    assert!(refused.message.contains(expect), "{refused}");
}
