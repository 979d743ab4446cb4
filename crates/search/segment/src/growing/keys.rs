//! Finds all versions of a row by its key.

use ahash::{HashMap, HashMapExt};
use holdfast_types::{FieldSchema, Pk, PkList, namespace::name_of_key};

use crate::SegmentError;

/// Stands for a row without an older version.
const NONE: u32 = u32::MAX;
/// Memory that a hash table takes per entry in addition to the entry: a control byte, and free
/// slots.
const SLOT_OVERHEAD: usize = 9;

/// Maps each key to its newest row, and each row to the next older row with the same key.
#[derive(Debug)]
pub(super) struct KeyMap {
    newest: Newest,
    older: Vec<u32>,
    text_bytes: usize,
    /// The rows of each namespace, ascending. `None` if the collection has no namespaces.
    namespaces: Option<HashMap<Box<str>, Vec<u32>>>,
    /// Memory of `namespaces`, in bytes. An estimate.
    namespace_bytes: usize,
}

/// The newest row of each key. Clients choose the keys, so the map uses a keyed hash, but a faster
/// one than the standard library's.
#[derive(Debug)]
enum Newest {
    Int(HashMap<i64, u32>),
    Str(HashMap<Box<str>, u32>),
}

impl KeyMap {
    pub(super) fn new(primary: &FieldSchema) -> Self {
        let newest = if primary.data_type.is_text() {
            Newest::Str(HashMap::new())
        } else {
            Newest::Int(HashMap::new())
        };
        Self {
            newest,
            older: Vec::new(),
            text_bytes: 0,
            namespaces: primary.is_stored_key().then(HashMap::new),
            namespace_bytes: 0,
        }
    }

    pub(super) fn check_kind(&self, keys: &PkList) -> Result<(), SegmentError> {
        match (&self.newest, keys) {
            (Newest::Int(_), PkList::Int(_)) | (Newest::Str(_), PkList::Str(_)) => Ok(()),
            _ => Err(SegmentError::Internal(
                "keys are not of the primary key's type".to_owned(),
            )),
        }
    }

    /// Adds the next row, whose key is the i-th of `keys`. Returns the row that was the newest with
    /// this key.
    pub(super) fn insert(&mut self, keys: &PkList, i: usize, row: u32) -> Option<u32> {
        debug_assert_eq!(self.older.len(), row as usize, "rows are added in order");
        let before = match (&mut self.newest, keys) {
            (Newest::Int(map), PkList::Int(keys)) => map.insert(keys[i], row),
            (Newest::Str(map), PkList::Str(keys)) => {
                let before = map.insert(keys[i].clone(), row);
                if before.is_none() {
                    self.text_bytes += keys[i].len();
                }
                before
            }
            // Cannot happen: `check_kind` refuses other types.
            _ => None,
        };
        if let (Some(namespaces), PkList::Str(keys)) = (&mut self.namespaces, keys)
            && let Some(name) = name_of_key(&keys[i])
        {
            self.namespace_bytes += 2 * size_of::<u32>();
            if let Some(rows) = namespaces.get_mut(name) {
                rows.push(row);
            } else {
                self.namespace_bytes += name.len() + 2 * size_of::<(Box<str>, Vec<u32>)>();
                namespaces.insert(name.into(), vec![row]);
            }
        }
        self.older.push(before.unwrap_or(NONE));
        before
    }

    /// The rows with this key, newest first.
    pub(super) fn versions(&self, key: &Pk) -> impl Iterator<Item = u32> + '_ {
        let newest = match (&self.newest, key) {
            (Newest::Int(map), Pk::Int(key)) => map.get(key).copied(),
            (Newest::Str(map), Pk::Str(key)) => map.get(key).copied(),
            _ => None,
        };
        std::iter::successors(newest, |row| {
            Some(self.older[*row as usize]).filter(|older| *older != NONE)
        })
    }

    /// The rows of the namespace with this name, ascending, if it has any.
    pub(super) fn rows_of_namespace(&self, name: &str) -> Option<&[u32]> {
        Some(self.namespaces.as_ref()?.get(name)?)
    }

    pub(super) fn bytes(&self) -> usize {
        let table = match &self.newest {
            Newest::Int(map) => map.capacity() * (size_of::<(i64, u32)>() + SLOT_OVERHEAD),
            Newest::Str(map) => map.capacity() * (size_of::<(Box<str>, u32)>() + SLOT_OVERHEAD),
        };
        table + self.text_bytes + self.namespace_bytes + self.older.capacity() * size_of::<u32>()
    }
}
