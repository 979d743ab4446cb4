//! One scalar value, and primary keys.

use std::{cmp::Ordering, fmt};

use arrow_array::{Array, ArrayRef, Int64Array, StringArray, cast::AsArray, types::Int64Type};
use xxhash_rust::xxh3::xxh3_64;

/// A scalar that is not stored in a column: a literal, a default, a template argument.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// SQL-style null.
    Null,
    /// True or false.
    Bool(bool),
    /// An integer of any width.
    Int(i64),
    /// A float of any width.
    Float(f64),
    /// Text.
    Str(String),
    /// A list, possibly of mixed types.
    List(Vec<Value>),
}

impl Value {
    /// The boolean, if this is one.
    #[must_use]
    pub fn as_bool(&self) -> Option<bool> {
        let Self::Bool(b) = self else { return None };
        Some(*b)
    }

    /// The integer, if this is one that `T` can hold.
    #[must_use]
    pub fn as_int<T: TryFrom<i64>>(&self) -> Option<T> {
        let Self::Int(i) = self else { return None };
        T::try_from(*i).ok()
    }

    /// The number, if this is one. Large integers are rounded.
    #[must_use]
    pub fn as_float(&self) -> Option<f64> {
        match self {
            Self::Int(i) => Some(*i as f64),
            Self::Float(x) => Some(*x),
            Self::Null | Self::Bool(_) | Self::Str(_) | Self::List(_) => None,
        }
    }

    /// The text, if this is one.
    #[must_use]
    pub fn as_str(&self) -> Option<&str> {
        let Self::Str(text) = self else { return None };
        Some(text)
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => f.write_str("null"),
            Self::Bool(b) => b.fmt(f),
            Self::Int(i) => i.fmt(f),
            Self::Float(x) => write!(f, "{x:?}"),
            Self::Str(s) => write!(f, "{s:?}"),
            Self::List(values) => {
                f.write_str("[")?;
                for (i, v) in values.iter().enumerate() {
                    if i > 0 {
                        f.write_str(", ")?;
                    }
                    v.fmt(f)?;
                }
                f.write_str("]")
            }
        }
    }
}

/// One primary key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Pk {
    /// An `Int64` key.
    Int(i64),
    /// A `VarChar` key.
    Str(Box<str>),
}

impl Pk {
    /// The hash that chooses the shard. It must never change, because stored rows were assigned by
    /// it.
    #[must_use]
    pub fn stable_hash(&self) -> u64 {
        match self {
            Self::Int(i) => xxh3_64(&i.to_le_bytes()),
            Self::Str(s) => xxh3_64(s.as_bytes()),
        }
    }
}

impl PartialOrd for Pk {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Integers are ordered by value, text by bytes. One collection never has both kinds.
impl Ord for Pk {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Int(a), Self::Int(b)) => a.cmp(b),
            (Self::Str(a), Self::Str(b)) => a.as_bytes().cmp(b.as_bytes()),
            (Self::Int(_), Self::Str(_)) => Ordering::Less,
            (Self::Str(_), Self::Int(_)) => Ordering::Greater,
        }
    }
}

impl fmt::Display for Pk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Int(i) => i.fmt(f),
            Self::Str(s) => s.fmt(f),
        }
    }
}

/// Many primary keys of one kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PkList {
    /// `Int64` keys.
    Int(Vec<i64>),
    /// `VarChar` keys.
    Str(Vec<Box<str>>),
}

/// Collects keys that are all of the same kind. Without any key, the list is an empty one of
/// integers.
///
/// # Panics
/// When the kinds are mixed, which the keys of one collection never are.
impl FromIterator<Pk> for PkList {
    fn from_iter<I: IntoIterator<Item = Pk>>(keys: I) -> Self {
        let mut keys = keys.into_iter().peekable();
        match keys.peek() {
            Some(Pk::Str(_)) => Self::Str(
                keys.map(|key| match key {
                    Pk::Str(s) => s,
                    Pk::Int(_) => panic!("an integer key among text keys"),
                })
                .collect(),
            ),
            Some(Pk::Int(_)) | None => Self::Int(
                keys.map(|key| match key {
                    Pk::Int(i) => i,
                    Pk::Str(_) => panic!("a text key among integer keys"),
                })
                .collect(),
            ),
        }
    }
}

impl PkList {
    /// Number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Self::Int(v) => v.len(),
            Self::Str(v) => v.len(),
        }
    }

    /// Whether there is no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Memory that the keys take, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let bytes = match self {
            Self::Int(v) => v.len() * size_of::<i64>(),
            Self::Str(v) => v.iter().map(|s| size_of::<Box<str>>() + s.len()).sum(),
        };
        bytes as u64
    }

    /// The key at `i`.
    ///
    /// # Panics
    /// If `i` is not below [`Self::len`].
    #[must_use]
    pub fn get(&self, i: usize) -> Pk {
        match self {
            Self::Int(v) => Pk::Int(v[i]),
            Self::Str(v) => Pk::Str(v[i].clone()),
        }
    }

    /// All keys in order.
    pub fn iter(&self) -> impl Iterator<Item = Pk> + '_ {
        (0..self.len()).map(|i| self.get(i))
    }

    /// The keys as an Arrow column (`Int64` or `Utf8`).
    #[must_use]
    pub fn to_array(&self) -> ArrayRef {
        match self {
            Self::Int(v) => std::sync::Arc::new(Int64Array::from(v.clone())),
            Self::Str(v) => std::sync::Arc::new(StringArray::from_iter_values(v.iter())),
        }
    }

    /// The keys of an Arrow column. `None` unless the column is `Int64` or `Utf8` and has no nulls.
    #[must_use]
    pub fn from_array(array: &dyn Array) -> Option<Self> {
        if array.null_count() > 0 {
            return None;
        }
        if let Some(ints) = array.as_primitive_opt::<Int64Type>() {
            return Some(Self::Int(ints.values().to_vec()));
        }
        let strings = array.as_string_opt::<i32>()?;
        Some(Self::Str(
            strings.iter().flatten().map(Into::into).collect(),
        ))
    }
}
