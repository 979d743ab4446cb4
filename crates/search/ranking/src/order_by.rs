//! `order_by_fields`: its syntax, and the order that it gives the hits of a search.

use std::sync::Arc;

use holdfast_expr::FieldAccess;
use holdfast_proto::kv::Params;
use holdfast_segment::{Cell, Direction, Hit, RowRef, is_sortable, json_path_reader};
use holdfast_types::{CollectionSchema, DataType, Failure, FieldId};

use crate::groups;

/// The name of the request parameter that sets the sort order.
pub const ORDER_BY: &str = "order_by_fields";
/// Maximum number of items in `order_by_fields`.
pub(crate) const ITEMS_MAX: usize = 64;
/// Maximum length of a JSON path that a query sorts by, groups by or aggregates. Nodes copy the path for each
/// batch of rows.
const PATH_BYTES_MAX: usize = 1_024;

/// The items of `order_by_fields`, each `name[:direction[:nulls]]`. Nulls count as larger than all
/// values unless an item says otherwise, as in Postgres.
///
/// `expected` is the phrase that introduces the valid keywords in an error message. Milvus words it
/// differently for queries and searches.
pub(crate) fn items<'p>(
    params: &'p Params,
    expected: &str,
) -> Result<Vec<(&'p str, Direction)>, Failure> {
    let items = split(params.text(ORDER_BY).unwrap_or(""), ',');
    let items: Vec<&str> = items.filter(|item| !item.is_empty()).collect();
    if items.len() > ITEMS_MAX {
        let problem = format_args!("{} fields, at most {ITEMS_MAX} are allowed", items.len());
        return Err(params.invalid(ORDER_BY, problem));
    }
    let items = items.into_iter().map(|text| item(text, expected));
    let items: Result<_, String> = items.collect();
    items.map_err(|problem| params.invalid(ORDER_BY, problem))
}

/// The items of a query's `order_by_fields`.
pub fn items_of_query(params: &Params) -> Result<Vec<(&str, Direction)>, Failure> {
    let items = items(params, "must be")?;
    if items.is_empty() {
        return Ok(items);
    }
    if params.text("limit").is_none() {
        return Err(params.invalid(ORDER_BY, "ORDER BY requires explicit limit"));
    }
    if params.boolean("iterator")? == Some(true) {
        return Err(params.invalid(
            ORDER_BY,
            "ORDER BY with iterator is not supported: use limit and offset",
        ));
    }
    Ok(items)
}

fn item<'t>(text: &'t str, expected: &str) -> Result<(&'t str, Direction), String> {
    let mut parts = split(text, ':');
    let [name, direction, nulls] = [(); 3].map(|()| parts.next().unwrap_or(""));
    if parts.next().is_some() {
        return Err(format!(
            "too many order_by field options in '{text}': write it as price:desc:nulls_last"
        ));
    }
    if name.is_empty() {
        return Err("empty field name in order_by_fields".to_owned());
    }
    let descending = match direction.to_ascii_lowercase().as_str() {
        "" | "asc" | "ascending" => false,
        "desc" | "descending" => true,
        _ => {
            return Err(format!(
                "invalid order direction '{direction}' for field '{name}', {expected} 'asc' or 'desc'"
            ));
        }
    };
    let nulls_first = match nulls.to_ascii_lowercase().as_str() {
        "" => descending,
        "nulls_first" => true,
        "nulls_last" => false,
        _ => {
            return Err(format!(
                "invalid null ordering '{nulls}', {expected} 'nulls_first' or 'nulls_last'"
            ));
        }
    };
    let direction = Direction {
        descending,
        nulls_first,
    };
    Ok((name, direction))
}

/// Splits `text` at `separator` and trims the parts. Separators inside the brackets of a JSON path
/// are ignored.
pub(crate) fn split(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut depth = 0_usize;
    let parts = text.split(move |c: char| {
        match c {
            '[' => depth += 1,
            ']' => depth = depth.saturating_sub(1),
            _ => {}
        }
        c == separator && depth == 0
    });
    parts.map(str::trim)
}

/// The name of a type in Milvus's error messages.
pub fn type_name(data_type: &DataType) -> &'static str {
    DataType::name_of(data_type.wire_number()).unwrap_or("Array")
}

/// The order of the hits of a search. It does not change which rows are hits.
#[derive(Clone, Debug)]
pub struct HitOrder {
    keys: Arc<[(FieldAccess, Direction)]>,
}

impl HitOrder {
    /// Parses a search's `order_by_fields`. Returns `None` if hits stay ordered by score.
    pub fn of(schema: &CollectionSchema, params: &Params) -> Result<Option<Self>, Failure> {
        let mut keys = Vec::new();
        for (name, direction) in items(params, "expected")? {
            let access = access(schema, name).map_err(|p| params.invalid(ORDER_BY, p))?;
            keys.push((access, direction));
        }
        Ok((!keys.is_empty()).then(|| Self { keys: keys.into() }))
    }

    /// Sorts the hits of each query. Groups stay together, and are sorted by their best hit. Ties stay
    /// in the order of their scores.
    ///
    /// `cells` has the values of [`Self::fields`] in the [`best_rows`].
    pub fn sort(&self, found: &[Vec<Hit>], cells: Vec<Vec<Cell>>) -> Vec<Vec<Hit>> {
        let fields = self.fields();
        let readers: Vec<_> = self
            .keys
            .iter()
            .map(|(access, _)| key_reader(access, &fields))
            .collect();
        let mut values = cells
            .into_iter()
            .map(|row| readers.iter().map(|read| read(&row)).collect());
        let lists = found.iter().map(|list| self.sorted(list, &mut values));
        lists.collect()
    }

    /// The fields that the sort keys read.
    pub fn fields(&self) -> Vec<FieldId> {
        let mut fields: Vec<FieldId> = self.keys.iter().map(|(access, _)| access.field).collect();
        fields.sort_unstable();
        fields.dedup();
        fields
    }

    /// How often sorting may copy field values: once for each additional sort key in the same
    /// field.
    pub fn copies(&self) -> u64 {
        (self.keys.len() - self.fields().len()) as u64
    }

    /// Sorts one query's hits, taking one row of `values` for each group.
    fn sorted(&self, hits: &[Hit], values: &mut impl Iterator<Item = Vec<Cell>>) -> Vec<Hit> {
        let mut groups: Vec<(&[Hit], Vec<Cell>)> = groups::each(hits).zip(values).collect();
        let directions = self.keys.iter().map(|(_, direction)| *direction);
        groups.sort_by(|(_, a), (_, b)| Direction::compare_rows(directions.clone(), a, b));
        let hits = groups.into_iter().flat_map(|(hits, _)| hits);
        hits.cloned().collect()
    }
}

/// Returns a function that reads a sort key from a row, which has the values of `fields`.
fn key_reader(access: &FieldAccess, fields: &[FieldId]) -> impl Fn(&[Cell]) -> Cell {
    let column = fields.partition_point(|field| *field < access.field);
    let read_path = json_path_reader(&access.path);
    move |row| match &row[column] {
        Cell::Text(document) if access.data_type == DataType::Json => {
            Cell::of_json(read_path(document))
        }
        value => value.clone(),
    }
}

/// The row of each group's best hit.
pub fn best_rows(found: &[Vec<Hit>]) -> Vec<RowRef> {
    let groups = found.iter().flat_map(|list| groups::each(list));
    groups.map(|group| group[0].row).collect()
}

/// Refuses a name that is too long to be a field or a JSON path of a query.
pub fn check_path_length(name: &str) -> Result<(), String> {
    if name.len() <= PATH_BYTES_MAX {
        return Ok(());
    }
    Err(format!(
        "the name that begins with '{name:.40}' has {} bytes, at most {PATH_BYTES_MAX} are allowed: use shorter keys",
        name.len()
    ))
}

/// Refuses an array of structs where each row needs one value. `usage` completes "it can't be".
pub fn check_not_struct(schema: &CollectionSchema, name: &str, usage: &str) -> Result<(), String> {
    match schema.struct_named(name) {
        None => Ok(()),
        Some(_) => Err(format!(
            "field {name} is an array of structs, so it can't be {usage}: name a scalar field outside it"
        )),
    }
}

/// The field, JSON path or dynamic key with this name, if rows can be sorted by it.
pub fn access(schema: &CollectionSchema, name: &str) -> Result<FieldAccess, String> {
    check_not_struct(schema, name, "sorted by")?;
    if let Some(field) = schema.field(name) {
        return if is_sortable(&field.data_type) {
            Ok(FieldAccess::column(field))
        } else {
            Err(format!(
                "order_by field '{name}' has unsortable type {}; supported types: bool, int8/16/32/64, float, double, string, varchar; for JSON fields use path syntax like field[\"key\"]",
                type_name(&field.data_type)
            ))
        };
    }
    let base = name.split('[').next().unwrap_or(name);
    match (schema.field(base), schema.dynamic()) {
        (Some(field), _) if field.data_type != DataType::Json => Err(format!(
            "order_by field '{name}' has brackets but is not a JSON type"
        )),
        (None, None) if base == name => Err(format!(
            "order_by field '{name}' does not exist in collection schema"
        )),
        (None, None) => Err(format!(
            "order_by field '{base}' not found in schema and no dynamic field available"
        )),
        _ => match holdfast_expr::parse_json_path(name, schema) {
            Ok(access) if access.data_type == DataType::Json => Ok(access),
            Ok(_) => Err(format!("order_by field '{name}' is not a JSON path")),
            Err(error) if base == name => Err(format!(
                "invalid dynamic field key '{name}': {}",
                error.message
            )),
            Err(error) => Err(format!(
                "invalid JSON path in order_by field '{name}': {}",
                error.message
            )),
        },
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::kv::pair;

    use super::*;

    /// Each item as its name, whether it descends, and whether nulls come first.
    fn read(text: &str) -> Result<Vec<(String, bool, bool)>, Failure> {
        let params = Params::new("params", &[pair(ORDER_BY, text)])?;
        let items = items(&params, "expected")?.into_iter();
        let plain = |(name, d): (&str, Direction)| (name.to_owned(), d.descending, d.nulls_first);
        Ok(items.map(plain).collect())
    }

    #[test]
    fn nulls_are_the_largest_values_unless_an_item_says_otherwise() {
        let found = read(" a , b:DESC,, j[\"x:y,z\"] : descending : nulls_last,c::nulls_first");
        let expect = [
            ("a", false, false),
            ("b", true, true),
            ("j[\"x:y,z\"]", true, false),
            ("c", false, true),
        ];
        assert_eq!(found.unwrap(), expect.map(|(n, d, f)| (n.to_owned(), d, f)));
    }

    #[test]
    fn wrong_items_are_refused() {
        for (text, problem) in [
            ("a:up", "invalid order direction 'up'"),
            ("a:asc:first", "invalid null ordering 'first'"),
            ("a:asc:nulls_first:x", "too many"),
            (":asc", "empty field name"),
            (&"a,".repeat(ITEMS_MAX + 1), "at most"),
        ] {
            let refused = read(text).unwrap_err();
            assert!(refused.message.contains(problem), "{refused}");
        }
    }
}
