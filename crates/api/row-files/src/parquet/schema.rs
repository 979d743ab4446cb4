//! The schema of a Parquet file.
//!
//! The decoder recurses for each level of a schema, and a file can have a level in a few bytes. So
//! the columns are walked here first, in a loop, and a schema that is too deep or too large is
//! refused. The decoder reads the fields of a message whatever types the file gives them. Therefore
//! only the fields that the format defines are accepted, with their types: what is counted here is
//! what the decoder finds.

use std::{iter::Copied, slice::Iter};

use ::parquet::{file::metadata::ParquetMetaDataReader, schema::types::SchemaDescPtr};

use super::header::{FALSE, INT32, STRUCT, TRUE, int32, size};

/// Maximum number of levels. A column of lists has three below the root.
const LEVELS_MAX: usize = 32;
/// Maximum number of columns, with the groups that they are in.
const COLUMNS_MAX: u64 = 4_096;

/// Further types in the compact protocol.
const BYTE: u8 = 3;
const BINARY: u8 = 8;
const LIST: u8 = 9;
/// A Thrift field header has the difference to the previous field number in its upper bits, and the
/// type in its lower bits.
const FIRST_INT32: u8 = (1 << 4) | INT32;
const NEXT_LIST: u8 = (1 << 4) | LIST;
/// A list has its length in the upper bits, or after them if they have this value.
const LENGTH_FOLLOWS: u8 = 15;

/// What a field holds.
enum Kind {
    Bool,
    Byte,
    Int32,
    Binary,
    Struct(&'static [Known]),
}

/// The number of a field, and what it holds.
type Known = (u8, Kind);

/// The Thrift fields of a schema element, which is a column or a group.
const COLUMN: &[Known] = &[
    (1, Kind::Int32),
    (2, Kind::Int32),
    (3, Kind::Int32),
    (4, Kind::Binary),
    (CHILDREN, Kind::Int32),
    (6, Kind::Int32),
    (7, Kind::Int32),
    (8, Kind::Int32),
    (9, Kind::Int32),
    (10, Kind::Struct(LOGICAL_TYPE)),
];
/// The Thrift field with a group's number of children, which follow the group.
const CHILDREN: u8 = 5;
const LOGICAL_TYPE: &[Known] = &[
    (1, EMPTY),
    (2, EMPTY),
    (3, EMPTY),
    (4, EMPTY),
    // A decimal number.
    (5, Kind::Struct(&[(1, Kind::Int32), (2, Kind::Int32)])),
    (6, EMPTY),
    (7, Kind::Struct(TIME)),
    (8, Kind::Struct(TIME)),
    // An integer.
    (10, Kind::Struct(&[(1, Kind::Byte), (2, Kind::Bool)])),
    (11, EMPTY),
    (12, EMPTY),
    (13, EMPTY),
    (14, EMPTY),
    (15, EMPTY),
    // A variant, and two kinds of geospatial types.
    (16, Kind::Struct(&[(1, Kind::Byte)])),
    (17, Kind::Struct(&[(1, Kind::Binary)])),
    (18, Kind::Struct(&[(1, Kind::Binary), (2, Kind::Int32)])),
    (19, EMPTY),
];
const EMPTY: Kind = Kind::Struct(&[]);
/// The Thrift fields of a time type: the UTC flag and the unit.
const TIME: &[Known] = &[
    (1, Kind::Bool),
    (2, Kind::Struct(&[(1, EMPTY), (2, EMPTY), (3, EMPTY)])),
];

/// Reads the schema in the footer of a file.
pub(super) fn read(description: &[u8]) -> Result<SchemaDescPtr, String> {
    check(description)?;
    let read = ParquetMetaDataReader::decode_schema(description);
    read.map_err(|error| error.to_string())
}

/// Refuses a schema that the decoder should not read.
fn check(description: &[u8]) -> Result<(), String> {
    let damaged = || "its schema is damaged, or has types that are not known".to_owned();
    let mut rest = description.iter().copied();
    let columns = length(&mut rest).ok_or_else(damaged)?;
    if columns > COLUMNS_MAX {
        return Err(format!(
            "it has {columns} columns and groups of columns, more than {COLUMNS_MAX}"
        ));
    }
    // How many columns and groups are missing in each group that is not complete yet.
    let mut groups: Vec<u64> = Vec::new();
    for _ in 0..columns {
        while groups.pop_if(|missing| *missing == 0).is_some() {}
        if let Some(missing) = groups.last_mut() {
            *missing -= 1;
        }
        let children = read_struct(&mut rest, COLUMN).ok_or_else(damaged)?;
        if children > 0 {
            groups.push(children);
        }
        if groups.len() > LEVELS_MAX {
            return Err(format!(
                "its columns are nested in more than {LEVELS_MAX} levels"
            ));
        }
    }
    Ok(())
}

/// Reads up to the first column. Returns the number of columns and groups. A footer begins with the
/// version of the format, and the schema follows.
fn length(rest: &mut Copied<Iter<'_, u8>>) -> Option<u64> {
    if rest.next()? != FIRST_INT32 {
        return None;
    }
    int32(rest)?;
    if rest.next()? != NEXT_LIST {
        return None;
    }
    let list = rest.next()?;
    match (list >> 4, list & 0x0f) {
        (LENGTH_FOLLOWS, STRUCT) => int32(rest),
        (length, STRUCT) => Some(length.into()),
        _ => None,
    }
}

/// Reads a struct that may have these fields. Returns the number of children, for a column. `None`
/// if it has other fields. It recurses as deep as the constants above are nested.
fn read_struct(rest: &mut Copied<Iter<'_, u8>>, fields: &[Known]) -> Option<u64> {
    let mut number = 0;
    let mut children = 0;
    loop {
        let next = rest.next()?;
        if next == 0 {
            return Some(children);
        }
        number = match next >> 4 {
            0 => size(int32(rest)?)?,
            step => number + u64::from(step),
        };
        let field = fields.iter().find(|(known, _)| u64::from(*known) == number);
        match (&field?.1, next & 0x0f) {
            (Kind::Bool, TRUE | FALSE) => {}
            (Kind::Byte, BYTE) => {
                rest.next()?;
            }
            (Kind::Int32, INT32) => {
                let value = int32(rest)?;
                if number == u64::from(CHILDREN) {
                    children = size(value)?;
                }
            }
            (Kind::Binary, BINARY) => {
                let length = usize::try_from(int32(rest)?).ok()?;
                if let Some(last) = length.checked_sub(1) {
                    rest.nth(last)?;
                }
            }
            (Kind::Struct(fields), STRUCT) => {
                read_struct(rest, fields)?;
            }
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::check_refused;

    /// A footer with a schema of this many columns, and nothing else.
    fn description(columns: u32, schema: &[u8]) -> Vec<u8> {
        let mut bytes = vec![FIRST_INT32, 2, NEXT_LIST, (LENGTH_FOLLOWS << 4) | STRUCT];
        let digit = |at: u32| u8::try_from((columns >> (7 * at)) & 0x7f).unwrap();
        bytes.extend((0..4).map(|at| digit(at) | 0x80));
        bytes.push(digit(4));
        bytes.extend(schema);
        bytes
    }

    /// Builds a schema of `levels` nested groups named `a`, with an integer in the innermost.
    fn nested(levels: u32) -> Vec<u8> {
        const GROUP: [u8; 8] = [0x35, 0, 0x18, 1, b'a', 0x15, 2, 0];
        const INTEGER: [u8; 8] = [0x15, 4, 0x25, 0, 0x18, 1, b'b', 0];
        let groups = GROUP.repeat(levels as usize);
        description(levels + 1, &[&groups[..], &INTEGER].concat())
    }

    #[test]
    fn a_schema_that_is_nested_too_deep_is_refused() {
        let deepest = read(&nested(32)).unwrap();
        assert_eq!(deepest.num_columns(), 1);
        assert_eq!(deepest.column(0).path().parts().len(), 32);
        let refused = |levels| read(&nested(levels)).unwrap_err();
        assert!(refused(33).contains("more than 32 levels"));
        assert!(refused(4_000).contains("more than 32 levels"));

        let description = nested(100_000);
        let length = u32::try_from(description.len()).unwrap().to_le_bytes();
        let file = [b"PAR1", &description[..], &length, b"PAR1"].concat();
        check_refused("a.parquet", &file, "file a.parquet: it has 100001 columns");
    }

    #[test]
    fn fields_that_the_decoder_takes_for_others_are_refused() {
        // The decoder would read a name of two bytes, and a true value has none.
        let wrong_type = [0x41, 2, 0x15, 2, 0];
        let unknown = [0x48, 0, 0x85, 0x15, 0];
        let logical_type = [0x48, 0, 0x6c, 0x1c, 0x15, 2, 0, 0, 0];
        for schema in [&wrong_type[..], &unknown, &logical_type] {
            let refused = read(&description(1, schema)).unwrap_err();
            assert!(refused.contains("damaged"), "{refused}");
        }
        assert!(read(&[]).is_err());
    }
}
