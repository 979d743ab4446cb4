//! Opens index files, and evaluates conditions with scalar indexes.

use bytes::Bytes;
use holdfast_expr::{
    CompareOp, ContainsMode, FieldAccess, LikePattern, Operand, PathStep, Predicate,
};
use holdfast_index::{Cancel, HnswIndex, IvfIndex, RTreeIndex, ScalarIndex, SparseIndex};
use holdfast_text::inverted::TextIndex;
use holdfast_types::{DataType, FieldId, IndexId, Metric, MinHashParams, Value};
use roaring::RoaringBitmap;

use super::{Core, Prefetch, RangedIndex, SealedSegment, graph::Graph};
use crate::{
    DamagedSegment, IndexBuild, IndexFile, JsonCast, Prefilter, file::blocks::damaged,
    filter::text, vectors::VectorColumn,
};

/// One index of a segment.
#[derive(Debug)]
pub(super) struct OpenIndex {
    id: IndexId,
    field: FieldId,
    kind: Kind,
    file: (String, Bytes),
}

#[derive(Debug)]
enum Kind {
    Vectors(VectorIndex),
    RTree(Box<RTreeIndex>),
    Scalar(Box<ScalarIndex>),
    Text(Box<TextIndex>),
    Prefilter(Prefilter, Box<TextIndex>),
    JsonPath {
        path: Vec<PathStep>,
        cast: JsonCast,
        index: Box<ScalarIndex>,
    },
}

/// An index that finds the nearest rows.
#[derive(Debug)]
pub(super) enum VectorIndex {
    Hnsw(Graph),
    Ivf(Box<IvfIndex>),
    Sparse(Box<SparseIndex>),
    MinHash(Box<ScalarIndex>, MinHashParams),
}

impl OpenIndex {
    /// Whether this index helps with conditions on a field, other than text matches.
    pub(super) fn filters_values_of(&self, field: FieldId) -> bool {
        self.field == field && !matches!(self.kind, Kind::Text(_))
    }

    /// Opens an index file and checks that it was built over these rows.
    pub(super) fn open(
        core: &Core,
        file: IndexFile,
        prefetch: Prefetch<'_>,
    ) -> Result<Self, DamagedSegment> {
        let name = file.name;
        let bytes = file.bytes.clone();
        let broken = |error: holdfast_index::DamagedIndex| DamagedSegment {
            file: name.clone(),
            offset: error.offset,
            problem: error.to_string(),
        };
        let foreign = |problem: String| damaged(&name, 0, problem);
        let data = || {
            let column = core.vectors(file.field);
            column
                .and_then(|column| column.data())
                .map_err(|e| foreign(e.to_string()))
        };
        let rows = core.keys.len();
        let scalar = |bytes| -> Result<Box<ScalarIndex>, DamagedSegment> {
            let index = ScalarIndex::open(bytes, rows).map_err(broken)?;
            Ok(Box::new(index))
        };
        let terms = |bytes| -> Result<Box<TextIndex>, DamagedSegment> {
            let index = TextIndex::open(bytes).map_err(|e| foreign(e.to_string()))?;
            if index.len() != rows {
                return Err(foreign("the index was built over other rows".to_owned()));
            }
            Ok(Box::new(index))
        };
        let kind = match file.build {
            IndexBuild::Hnsw { metric, .. } => {
                let graph = HnswIndex::open(file.bytes).map_err(broken)?;
                if !graph.fits(&data()?) || graph.metric() != metric {
                    return Err(foreign("the index was built over other vectors".to_owned()));
                }
                if graph.len() >= super::plan::FLAT_ROWS {
                    let data = data()?;
                    let vector = |row: u32| std::iter::once(data.row_bytes(row as usize));
                    graph.prepare(&data, &|row| prefetch(&mut vector(row)));
                }
                let signs = core.vectors(file.field).ok().and_then(VectorColumn::signs);
                let graph = graph
                    .calibrated(&data()?, &Cancel::new())
                    .expect("nothing cancels the calibration")
                    .with_sign_codes(signs.cloned().unwrap_or_default());
                Kind::Vectors(VectorIndex::Hnsw(Graph::new(graph)))
            }
            IndexBuild::Ivf { metric, .. } => {
                let lists = IvfIndex::open(file.bytes).map_err(broken)?;
                ivf_kind(core, file.field, metric, lists, &name)?
            }
            IndexBuild::Sparse | IndexBuild::SparseBm25 => {
                let lists = SparseIndex::open(file.bytes).map_err(broken)?;
                let column = core.vectors(file.field);
                if !column.is_ok_and(|column| column.fits_sparse(&lists)) {
                    return Err(foreign("the index was built over other vectors".to_owned()));
                }
                Kind::Vectors(VectorIndex::Sparse(lists.into()))
            }
            IndexBuild::MinHash(params) => {
                Kind::Vectors(VectorIndex::MinHash(scalar(file.bytes)?, params))
            }
            IndexBuild::RTree => {
                Kind::RTree(RTreeIndex::open(file.bytes, rows).map_err(broken)?.into())
            }
            IndexBuild::Scalar(_) => Kind::Scalar(scalar(file.bytes)?),
            IndexBuild::Text => Kind::Text(terms(file.bytes)?),
            IndexBuild::Prefilter(prefilter) => Kind::Prefilter(prefilter, terms(file.bytes)?),
            IndexBuild::JsonPath { path, cast, .. } => Kind::JsonPath {
                path,
                cast,
                index: scalar(file.bytes)?,
            },
        };
        Ok(Self {
            id: file.index,
            field: file.field,
            kind,
            file: (name, bytes),
        })
    }

    /// Checks that an IVF index which is read by ranges was built over these rows.
    pub(super) fn ranged(
        core: &Core,
        of: &RangedIndex,
        lists: IvfIndex,
    ) -> Result<Self, DamagedSegment> {
        let name = of.file.name();
        Ok(Self {
            id: of.index,
            field: of.field,
            kind: ivf_kind(core, of.field, of.metric, lists, name)?,
            file: (name.to_owned(), Bytes::new()),
        })
    }

    /// Returns the field and the IVF index, if this is an IVF index.
    pub(super) fn ivf(&self) -> Option<(FieldId, &IvfIndex)> {
        match &self.kind {
            Kind::Vectors(VectorIndex::Ivf(lists)) => Some((self.field, lists)),
            _ => None,
        }
    }

    /// Name and bytes of the index file. No bytes if it is read by ranges.
    pub(super) fn file(&self) -> &(String, Bytes) {
        &self.file
    }

    pub(super) fn id(&self) -> IndexId {
        self.id
    }

    /// The index, if it can search for vectors of this field by this metric.
    pub(super) fn vectors(&self, field: FieldId, metric: Metric) -> Option<&VectorIndex> {
        match &self.kind {
            Kind::Vectors(index) if self.field == field => match index {
                VectorIndex::Hnsw(graph) if graph.stored().metric() != metric => None,
                VectorIndex::Ivf(lists) if lists.metric() != metric => None,
                VectorIndex::Sparse(lists) if lists.metric() != metric => None,
                VectorIndex::MinHash(..) if metric != Metric::MhJaccard => None,
                index => Some(index),
            },
            _ => None,
        }
    }

    /// Returns the text index, if this is a text index over `field`.
    fn text_index(&self, field: FieldId) -> Option<&TextIndex> {
        match &self.kind {
            Kind::Text(index) if self.field == field => Some(index),
            _ => None,
        }
    }

    /// The field and the index, if it is a prefilter.
    pub(super) fn prefilter(&self) -> Option<(FieldId, &Prefilter, &TextIndex)> {
        match &self.kind {
            Kind::Prefilter(prefilter, index) => Some((self.field, prefilter, index)),
            _ => None,
        }
    }

    /// Returns the R-tree, if this is an R-tree over `field`.
    pub(super) fn rtree(&self, field: FieldId) -> Option<&RTreeIndex> {
        match &self.kind {
            Kind::RTree(index) if self.field == field => Some(index),
            _ => None,
        }
    }

    /// Returns the graph, if this is an HNSW index.
    pub(super) fn graph(&self) -> Option<&Graph> {
        match &self.kind {
            Kind::Vectors(VectorIndex::Hnsw(graph)) => Some(graph),
            _ => None,
        }
    }

    /// Returns the scalar index, if this index covers the values that `access` reads. For a JSON
    /// path index, also returns the type of the indexed values.
    fn scalar_index(&self, access: &FieldAccess) -> Option<(&ScalarIndex, Option<JsonCast>)> {
        if self.field != access.field {
            return None;
        }
        match &self.kind {
            Kind::Scalar(index) if access.path.is_empty() => Some((index, None)),
            Kind::JsonPath { path, cast, index } if *path == access.path => {
                Some((index, Some(*cast)))
            }
            _ => None,
        }
    }
}

fn ivf_kind(
    core: &Core,
    field: FieldId,
    metric: Metric,
    lists: IvfIndex,
    name: &str,
) -> Result<Kind, DamagedSegment> {
    if !core.vectors(field).is_ok_and(|column| column.fits(&lists)) || lists.metric() != metric {
        return Err(damaged(name, 0, "the index was built over other vectors"));
    }
    Ok(Kind::Vectors(VectorIndex::Ivf(lists.into())))
}

impl SealedSegment {
    /// The graph of this index.
    pub(crate) fn graph(&self, index: IndexId) -> Option<&HnswIndex> {
        let index = self.indexes.iter().find(|i| i.id() == index)?;
        index.graph().map(Graph::stored)
    }

    /// The rows for which the condition is true. `None` if it cannot be evaluated with indexes
    /// alone, or the work is cancelled. Whether a vector is null is known without an index.
    pub(super) fn eval_by_index(
        &self,
        condition: &Predicate,
        cancel: &Cancel,
    ) -> Option<RoaringBitmap> {
        cancel.check().ok()?;
        match condition {
            Predicate::Const(true) => Some(self.every_row()),
            Predicate::Const(false) => Some(RoaringBitmap::new()),
            Predicate::And(children) => {
                let mut all = self.every_row();
                let mut children = &children[..];
                while !children.is_empty() {
                    let (passing, answered) = self.eval_first_by_index(children, cancel)?;
                    all &= passing;
                    children = &children[answered..];
                }
                Some(all)
            }
            Predicate::Or(children) => {
                let mut any = RoaringBitmap::new();
                for child in children {
                    any |= self.eval_by_index(child, cancel)?;
                }
                Some(any)
            }
            Predicate::Not(child) => self.eval_not_by_index(child, cancel),
            Predicate::Elements {
                quantifier,
                predicate,
                ..
            } => self.elements_by_index(*quantifier, predicate, cancel),
            Predicate::Compare {
                left: Operand::Column(access),
                op: CompareOp::Ne,
                right: Operand::Literal(literal),
            } => self.ask_indexes(access, |index, cast| {
                // `!=` is also true for values of other types, which are not in the index.
                if cast.is_some() {
                    return None;
                }
                let equal = index.equal(&literal_for(access, cast, literal)?)?;
                Some(self.every_row() - index.is_null() - equal)
            }),
            Predicate::Compare { .. } | Predicate::In { .. } => {
                let found = self.look_up(std::slice::from_ref(condition), |it| it.to_rows());
                found.map(|(rows, _)| rows)
            }
            Predicate::Like {
                operand: Operand::Column(access),
                pattern,
            } => self.ask_indexes(access, |index, cast| {
                if cast.is_some_and(|cast| cast != JsonCast::VarChar) {
                    return None;
                }
                match pattern {
                    LikePattern::Prefix(prefix) => index.prefix(prefix),
                    pattern => index
                        .matching(|text| !cancel.is_cancelled() && pattern.matches(text))
                        .filter(|_| !cancel.is_cancelled()),
                }
            }),
            Predicate::IsNull { access } if access.data_type.has_vectors() => {
                let schema = self.core.read_schema.get();
                let field = schema.field_by_id(access.field)?;
                Some(self.core.vectors_or_null(field).ok()?.null_rows())
            }
            // Not for a JSON path index: values of other types are missing there, but they are not
            // null.
            Predicate::IsNull { access } => self.ask_indexes(access, |index, cast| {
                cast.is_none().then(|| index.is_null())
            }),
            // An R-tree only finds candidates.
            Predicate::Spatial { .. } => None,
            Predicate::BoolColumn(access) => {
                self.ask_indexes(access, |index, _| index.equal(&Value::Bool(true)))
            }
            Predicate::Contains {
                access,
                mode,
                values,
            } => self.ask_indexes(access, |index, cast| {
                if !index.is_over_arrays() {
                    return None;
                }
                let mut rows = match mode {
                    ContainsMode::One | ContainsMode::All => self.every_row() - index.is_null(),
                    ContainsMode::Any => RoaringBitmap::new(),
                };
                for value in values {
                    cancel.check().ok()?;
                    let element = cast.and_then(JsonCast::element);
                    let found = index.contains(&literal_for(access, element, value)?)?;
                    match mode {
                        ContainsMode::One | ContainsMode::All => rows &= found,
                        ContainsMode::Any => rows |= found,
                    }
                }
                Some(rows)
            }),
            Predicate::TextMatch { access, text, mode } => {
                let mut indexes = self.indexes.iter();
                let index = indexes.find_map(|index| index.text_index(access.field))?;
                let schema = self.core.read_schema.get();
                let analyzer = text::analyzer(&schema, access.field, cancel).ok()?;
                let query = text::text_query(&analyzer, text, *mode).ok()?;
                let rows = index.rows(&query);
                (!cancel.is_cancelled()).then_some(rows)
            }
            Predicate::Like { .. } | Predicate::Call { .. } | Predicate::Exists { .. } => None,
        }
    }

    /// Evaluates the first conjunct by index. Returns the passing rows, and the number of leading
    /// conjuncts that the lookup has answered.
    pub(super) fn eval_first_by_index(
        &self,
        conjuncts: &[Predicate],
        cancel: &Cancel,
    ) -> Option<(RoaringBitmap, usize)> {
        let found = self.look_up(conjuncts, |lists| lists.to_rows());
        found.or_else(|| Some((self.eval_by_index(conjuncts.first()?, cancel)?, 1)))
    }

    /// The rows for which a condition is false: all except those for which it is true or unknown.
    fn eval_not_by_index(&self, condition: &Predicate, cancel: &Cancel) -> Option<RoaringBitmap> {
        let access = match condition {
            Predicate::IsNull { .. } => {
                return Some(self.every_row() - self.eval_by_index(condition, cancel)?);
            }
            Predicate::TextMatch { access, .. } => {
                let found = self.eval_by_index(condition, cancel)?;
                return Some(self.every_row() - self.core.null_rows(access.field).ok()? - found);
            }
            Predicate::Compare {
                left: Operand::Column(access),
                ..
            }
            | Predicate::In {
                operand: Operand::Column(access),
                ..
            }
            | Predicate::Like {
                operand: Operand::Column(access),
                ..
            }
            | Predicate::Elements { array: access, .. }
            | Predicate::Contains { access, .. }
            | Predicate::BoolColumn(access) => access,
            _ => return None,
        };
        let known = self.ask_indexes(access, |index, cast| {
            // Not for a JSON path index, which does not distinguish values of other types from
            // missing ones.
            cast.is_none().then(|| self.every_row() - index.is_null())
        })?;
        Some(known - self.eval_by_index(condition, cancel)?)
    }

    /// Calls `ask` for each index over `access`, and returns the first result.
    pub(super) fn ask_indexes<T>(
        &self,
        access: &FieldAccess,
        ask: impl Fn(&ScalarIndex, Option<JsonCast>) -> Option<T>,
    ) -> Option<T> {
        self.indexes
            .iter()
            .filter_map(|index| index.scalar_index(access))
            .find_map(|(index, cast)| {
                // Inside a condition on elements, a field has the type of one element.
                if index.is_over_arrays() && access.data_type.is_primitive() {
                    ask(&index.by_any_element(), cast)
                } else {
                    ask(index, cast)
                }
            })
    }

    fn every_row(&self) -> RoaringBitmap {
        let mut rows = RoaringBitmap::new();
        rows.insert_range(0..self.len() as u32);
        rows
    }
}

/// Converts a literal to the type of the indexed values. `None` if the index cannot be used for it.
pub(super) fn literal_for(
    access: &FieldAccess,
    cast: Option<JsonCast>,
    literal: &Value,
) -> Option<Value> {
    match (cast, literal) {
        (_, Value::Null | Value::List(_)) => None,
        (None, literal) => Some(rounded_for(access, literal)),
        (Some(JsonCast::Bool), Value::Bool(_)) | (Some(JsonCast::VarChar), Value::Str(_)) => {
            Some(literal.clone())
        }
        // Integers above 2^53 were rounded when the index was built. Literals below that are still
        // compared correctly, with rounded values too.
        (Some(JsonCast::Double), Value::Int(i)) if i.unsigned_abs() < 1 << 53 => {
            Some(literal.clone())
        }
        (Some(JsonCast::Double), Value::Float(x)) if x.abs() < (1_u64 << 53) as f64 => {
            Some(literal.clone())
        }
        (Some(_), _) => None,
    }
}

/// Rounds a float literal to binary32 if it is compared with a `Float` column or element.
fn rounded_for(access: &FieldAccess, literal: &Value) -> Value {
    let binary32 = *access.data_type.element_or_self() == DataType::Float;
    match literal {
        Value::Float(x) if binary32 => Value::Float(f64::from(*x as f32)),
        other => other.clone(),
    }
}
