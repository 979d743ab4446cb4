//! The names of index kinds, and which kind an index file has.
//!
//! The files of one index differ while it is replaced, and where `AUTOINDEX` chooses. So a manifest
//! has a label for each: a plain name for the kind with which the index was created, and otherwise
//! the encoded kind. A label thus means the same with every version of the definition.

use std::fmt;

use holdfast_types::{Bm25Params, Code, Failure, MinHashParams};

use crate::{GraphLayout, IndexKind, IndexMeta};

/// The `efConstruction` of the first graphs of `AUTOINDEX`.
const AUTO_EF_CONSTRUCTION: u32 = 80;
/// The `efConstruction` of refined graphs, and of all that `AUTOINDEX` has built up to release 0.5.0. Such
/// a build takes twice as long.
const DENSE_EF_CONSTRUCTION: u32 = 200;

impl IndexKind {
    /// What `AUTOINDEX` builds first for dense vectors, and keeps if memory is short.
    pub const AUTO_LISTS: Self = Self::Ivf {
        nlist: None,
        refine: false,
    };
    /// The lists of [`Self::AUTO_LISTS`] once a graph was tried in their place, and searches would not have
    /// walked it. No client can ask for this `nlist`, and earlier releases can read it.
    pub const AUTO_KEPT_LISTS: Self = Self::Ivf {
        nlist: Some(u32::MAX),
        refine: false,
    };
    /// What `AUTOINDEX` usually builds for dense vectors.
    pub const AUTO_COMPACT: Self = Self::auto_graph(AUTO_EF_CONSTRUCTION, GraphLayout::Compact);
    /// What replaces [`Self::AUTO_COMPACT`] in a shard that rests and is searched.
    pub const AUTO_DERIVED: Self = Self::auto_graph(DENSE_EF_CONSTRUCTION, GraphLayout::Derived);
    /// What such a shard gets in place of [`Self::AUTO_DERIVED`] if memory is too short for blocks.
    pub const AUTO_DENSE: Self = Self::auto_graph(DENSE_EF_CONSTRUCTION, GraphLayout::Compact);
    /// What `AUTOINDEX` builds if it is asked for the fast layout. Releases up to 0.6.0 also chose it.
    pub const AUTO_FAST: Self = Self::auto_graph(AUTO_EF_CONSTRUCTION, GraphLayout::Fast);

    const fn auto_graph(ef_construction: u32, layout: GraphLayout) -> Self {
        Self::Hnsw {
            m: 16,
            ef_construction,
            layout,
        }
    }

    /// Whether `AUTOINDEX` of this or an earlier release builds this kind for dense vectors.
    #[must_use]
    pub fn is_auto_choice(&self) -> bool {
        let choices = [
            Self::AUTO_LISTS,
            Self::AUTO_KEPT_LISTS,
            Self::AUTO_COMPACT,
            Self::AUTO_FAST,
            Self::AUTO_DENSE,
            Self::AUTO_DERIVED,
            Self::auto_graph(DENSE_EF_CONSTRUCTION, GraphLayout::Fast),
        ];
        choices.contains(self)
    }

    /// The kind's name in the public API.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Flat => "FLAT",
            Self::Hnsw { .. } => "HNSW",
            Self::Ivf { .. } => "IVF_RABITQ",
            Self::SparseInverted | Self::SparseBm25(_) => "SPARSE_INVERTED_INDEX",
            Self::BinFlat => "BIN_FLAT",
            Self::MinHashLsh(_) => "MINHASH_LSH",
            Self::RTree => "RTREE",
            Self::Inverted => "INVERTED",
            Self::Bitmap => "BITMAP",
            Self::StlSort => "STL_SORT",
            Self::Ngram { .. } => "NGRAM",
        }
    }

    /// Whether segments have an index file for this kind.
    #[must_use]
    pub fn has_files(&self) -> bool {
        !matches!(self, Self::Flat | Self::BinFlat)
    }

    /// Whether both are graphs, and this one's links are good enough to build `other` from them.
    #[must_use]
    pub fn has_links_for(&self, other: &Self) -> bool {
        let params = |kind: &Self| match *kind {
            Self::Hnsw {
                m, ef_construction, ..
            } => Some((m, ef_construction)),
            _ => None,
        };
        let both = params(self).zip(params(other));
        both.is_some_and(|((m, ef), (other_m, other_ef))| m == other_m && ef >= other_ef)
    }

    /// Encodes the kind's name and all parameters as the text that is stored.
    #[must_use]
    pub fn encode(&self) -> String {
        let params = match self {
            Self::Hnsw {
                m,
                ef_construction,
                layout,
            } => {
                let layout = match layout {
                    GraphLayout::Compact => "false",
                    // Release 0.7.0 ignores the comma, and can search the file as a compact one.
                    GraphLayout::Derived => "false,",
                    GraphLayout::Fast => "true",
                };
                format!("{m},{ef_construction},{layout}")
            }
            Self::Ivf { nlist, refine } => format!("{},{refine}", nlist.unwrap_or(0)),
            Self::SparseBm25(Bm25Params { k1, b }) => format!("{k1},{b}"),
            Self::MinHashLsh(params) => format!("{},{}", params.element_bits, params.bands),
            Self::Ngram { min_gram, max_gram } => format!("{min_gram},{max_gram}"),
            Self::Flat
            | Self::SparseInverted
            | Self::BinFlat
            | Self::RTree
            | Self::Inverted
            | Self::Bitmap
            | Self::StlSort => String::new(),
        };
        format!("{}({params})", self.name())
    }

    /// The inverse of [`Self::encode`].
    ///
    /// # Errors
    /// `Corrupt` for any other text.
    pub fn decode(text: &str) -> Result<Self, Failure> {
        let unknown = || Failure::new(Code::Corrupt, format!("{text:?} is not a kind of index"));
        Self::parse(text).ok_or_else(unknown)
    }

    fn parse(text: &str) -> Option<Self> {
        let (name, params) = text.strip_suffix(')')?.split_once('(')?;
        let has_last_comma = params.ends_with(',');
        let params: Vec<&str> = params.split_terminator(',').collect();
        let positive = |text: &str| text.parse::<u32>().ok().filter(|number| *number > 0);
        Some(match (name, &params[..]) {
            ("FLAT", []) => Self::Flat,
            ("HNSW", &[m, ef_construction, fast]) => Self::Hnsw {
                m: positive(m)?,
                ef_construction: positive(ef_construction)?,
                layout: if has_last_comma {
                    GraphLayout::Derived
                } else {
                    GraphLayout::of(fast.parse().ok()?)
                },
            },
            ("IVF_RABITQ", &[nlist, refine]) => Self::Ivf {
                nlist: Some(nlist.parse::<u32>().ok()?).filter(|lists| *lists > 0),
                refine: refine.parse().ok()?,
            },
            ("SPARSE_INVERTED_INDEX", []) => Self::SparseInverted,
            ("SPARSE_INVERTED_INDEX", &[k1, b]) => {
                let params = Bm25Params {
                    k1: k1.parse().ok()?,
                    b: b.parse().ok()?,
                };
                params.check().ok()?;
                Self::SparseBm25(params)
            }
            ("BIN_FLAT", []) => Self::BinFlat,
            ("MINHASH_LSH", &[element_bits, bands]) => Self::MinHashLsh(MinHashParams {
                element_bits: positive(element_bits)?,
                bands: positive(bands)?,
            }),
            ("RTREE", []) => Self::RTree,
            ("INVERTED", []) => Self::Inverted,
            ("BITMAP", []) => Self::Bitmap,
            ("STL_SORT", []) => Self::StlSort,
            ("NGRAM", &[min, max]) if positive(min) <= positive(max) => Self::Ngram {
                min_gram: positive(min)?,
                max_gram: positive(max)?,
            },
            _ => return None,
        })
    }
}

/// Formats the kind as it appears in the description of an index.
impl fmt::Display for IndexKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())?;
        match *self {
            Self::Hnsw {
                m,
                ef_construction,
                layout,
            } => {
                let layout = match layout {
                    GraphLayout::Compact => "compact",
                    GraphLayout::Derived => "derived",
                    GraphLayout::Fast => "fast",
                };
                write!(
                    f,
                    " (M {m}, efConstruction {ef_construction}, layout {layout})"
                )
            }
            Self::Ivf { .. } if *self == Self::AUTO_KEPT_LISTS => f.write_str(
                " (nlist by rows, refine false, kept because searches would not walk a graph)",
            ),
            Self::Ivf { nlist, refine } => {
                let nlist = nlist.map_or("by rows".to_owned(), |n| n.to_string());
                write!(f, " (nlist {nlist}, refine {refine})")
            }
            _ => Ok(()),
        }
    }
}

impl IndexMeta {
    /// Whether the client left the choice of a dense index to the server: `AUTOINDEX` without a layout.
    #[must_use]
    pub fn is_automatic(&self) -> bool {
        let get = |key: &str| {
            self.asked
                .iter()
                .find(|(k, _)| k == key)
                .map(|(_, v)| v.as_str())
        };
        // No parameter of `AUTOINDEX` is free text, so these words can mean nothing else.
        let is_nested = |word: &str| get("params").is_some_and(|json| json.contains(word));
        matches!(self.kind, IndexKind::Hnsw { .. } | IndexKind::Ivf { .. })
            && get("index_type").map_or_else(|| is_nested("\"AUTOINDEX\""), |it| it == "AUTOINDEX")
            && get("layout").is_none()
            && !is_nested("\"layout\"")
    }

    /// The kind with which the index was created.
    #[must_use]
    pub fn first_kind(&self) -> &IndexKind {
        self.original.as_ref().unwrap_or(&self.kind)
    }

    /// Returns the label that a manifest stores for an index file of this kind.
    #[must_use]
    pub fn label_of(&self, kind: &IndexKind) -> String {
        if kind == self.first_kind() {
            kind.name().to_owned()
        } else {
            kind.encode()
        }
    }

    /// The kind of the file with this label.
    ///
    /// # Errors
    /// As [`IndexKind::decode`].
    pub fn kind_of_file(&self, label: &str) -> Result<IndexKind, Failure> {
        if label.contains('(') {
            IndexKind::decode(label)
        } else {
            Ok(self.first_kind().clone())
        }
    }

    /// Whether a file of this kind is what the client asked for.
    #[must_use]
    pub fn accepts(&self, kind: &IndexKind) -> bool {
        // The constants of BM25 apply to searches, and are not in the file.
        *kind == self.kind
            || matches!(kind, IndexKind::SparseBm25(_))
            || (kind.is_auto_choice() && self.is_automatic())
    }

    /// The same index with another kind.
    #[must_use]
    pub fn with_kind(&self, kind: IndexKind) -> Self {
        Self {
            original: Some(self.first_kind().clone()).filter(|first| *first != kind),
            kind,
            ..self.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_graphs_of_earlier_releases_stay_and_lend_their_links() {
        let earlier = IndexKind::decode("HNSW(16,200,false)").unwrap();
        assert!(earlier.is_auto_choice() && earlier.has_links_for(&IndexKind::AUTO_FAST));
        assert!(!IndexKind::AUTO_COMPACT.has_links_for(&earlier));
        let named = IndexKind::decode("HNSW(8,200,false)").unwrap();
        assert!(!named.is_auto_choice() && !named.has_links_for(&IndexKind::AUTO_COMPACT));
    }

    #[test]
    fn stored_kinds_keep_their_meaning() {
        let minhash = MinHashParams {
            element_bits: 32,
            bands: 8,
        };
        let ngram = IndexKind::Ngram {
            min_gram: 2,
            max_gram: 3,
        };
        for (kind, text) in [
            (IndexKind::Flat, "FLAT()"),
            (IndexKind::AUTO_FAST, "HNSW(16,80,true)"),
            (
                IndexKind::auto_graph(200, GraphLayout::Fast),
                "HNSW(16,200,true)",
            ),
            (IndexKind::AUTO_DENSE, "HNSW(16,200,false)"),
            (IndexKind::AUTO_DERIVED, "HNSW(16,200,false,)"),
            (IndexKind::AUTO_KEPT_LISTS, "IVF_RABITQ(4294967295,false)"),
            (IndexKind::AUTO_LISTS, "IVF_RABITQ(0,false)"),
            (IndexKind::SparseInverted, "SPARSE_INVERTED_INDEX()"),
            (
                IndexKind::SparseBm25(Bm25Params::default()),
                "SPARSE_INVERTED_INDEX(1.2,0.75)",
            ),
            (IndexKind::BinFlat, "BIN_FLAT()"),
            (IndexKind::MinHashLsh(minhash), "MINHASH_LSH(32,8)"),
            (IndexKind::RTree, "RTREE()"),
            (IndexKind::Inverted, "INVERTED()"),
            (IndexKind::Bitmap, "BITMAP()"),
            (IndexKind::StlSort, "STL_SORT()"),
            (ngram, "NGRAM(2,3)"),
        ] {
            assert_eq!(kind.encode(), text);
            assert_eq!(IndexKind::decode(text).unwrap(), kind);
        }
        for text in [
            "",
            "HNSW",
            "HNSW(16)",
            "NGRAM(3,2)",
            "NGRAM(0,2)",
            "OTHER()",
        ] {
            assert_eq!(IndexKind::decode(text).unwrap_err().code, Code::Corrupt);
        }
    }
}
