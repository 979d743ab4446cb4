//! Evaluates `text_match`, `text_match_fuzzy` and `phrase_match`: by the text index of a segment if
//! there is one, else by splitting the texts of the rows into terms.

use std::{collections::HashMap, sync::Arc};

use arrow_array::{Array, StringArray};
use holdfast_expr::{FieldAccess, MatchMode, Predicate};
use holdfast_index::Cancel;
use holdfast_text::{Analyzer, FieldAnalyzer, inverted::TextIndex, matching::TextQuery};
use holdfast_types::{CollectionSchema, FieldId};
use roaring::RoaringBitmap;

use super::{Evaluation, Truth};
use crate::{SegmentError, built_on_use::BuiltOnUse, cancellable, fields::downcast};

/// Maximum number of a filter's text matches that are answered by an index in advance. Each holds a
/// bit per row of the segment. Further matches are evaluated row by row.
const INDEXED_MAX: usize = 256;

/// Maximum total bytes of the query texts whose terms are cached while a segment is read. Terms
/// take many times as much memory. Further texts are analyzed again for each slice of rows.
const KEPT_BYTES_MAX: usize = 256 << 10;
/// The overhead of a condition, besides its text.
const CONDITION_BYTES: usize = 32;

/// Identifies a text match by its field, query text and mode.
type Key<'p> = (FieldId, &'p str, MatchMode);

/// The text matches of a predicate, prepared once for all rows of a segment.
#[derive(Default)]
pub(crate) struct TextMatches<'p>(HashMap<Key<'p>, Matcher>);

/// Decides whether the text of a row matches.
#[derive(Clone)]
enum Matcher {
    /// The matching rows, as the text index of the segment has them.
    Indexed(RoaringBitmap),
    /// Analyzes each row's text. Holds the analyzed query if it is cached.
    Analyzed(Analyzer, Option<Arc<TextQuery>>),
}

impl<'p> TextMatches<'p> {
    /// Prepares all text matches of a predicate. `by_index` returns the rows of a condition if an
    /// index knows them.
    ///
    /// # Errors
    /// [`SegmentError::UnknownField`] if the predicate was parsed for another schema.
    pub(crate) fn prepare(
        predicate: &'p Predicate,
        schema: &CollectionSchema,
        cancel: &Cancel,
        by_index: impl Fn(&Predicate) -> Option<RoaringBitmap>,
    ) -> Result<Self, SegmentError> {
        let mut conditions = Vec::new();
        collect(predicate, &mut conditions);
        let mut matches = HashMap::with_capacity(conditions.len());
        let mut bytes = 0;
        for condition in conditions {
            let Predicate::TextMatch { access, text, mode } = condition else {
                continue;
            };
            let key = (access.field, text.as_str(), *mode);
            if matches.contains_key(&key) {
                continue;
            }
            let rows = (matches.len() < INDEXED_MAX).then(|| by_index(condition));
            let matcher = match rows.flatten() {
                Some(rows) => Matcher::Indexed(rows),
                None => {
                    let analyzer = analyzer(schema, access.field, cancel)?;
                    let query = text_query(&analyzer, text, *mode)?;
                    bytes += CONDITION_BYTES + text.len();
                    Matcher::Analyzed(analyzer, (bytes <= KEPT_BYTES_MAX).then(|| Arc::new(query)))
                }
            };
            cancel.check()?;
            matches.insert(key, matcher);
        }
        Ok(Self(matches))
    }

    /// The same matches for one batch of rows. `index_of` returns the text index of a field if it is
    /// built, and is asked once for each field.
    pub(crate) fn with_indexes(
        &self,
        mut index_of: impl FnMut(FieldId, &Analyzer) -> Option<Arc<BuiltOnUse<TextIndex>>>,
    ) -> Self {
        let mut indexes = HashMap::new();
        let matches = self.0.iter().map(|(key, matcher)| {
            let Matcher::Analyzed(analyzer, Some(query)) = matcher else {
                return (*key, matcher.clone());
            };
            let field = key.0;
            let index = indexes
                .entry(field)
                .or_insert_with(|| index_of(field, analyzer));
            match index.as_ref().and_then(|index| index.get()) {
                Some(index) => (*key, Matcher::Indexed(index.rows(query))),
                None => (*key, matcher.clone()),
            }
        });
        Self(matches.collect())
    }

    /// Whether a condition is a text match that an index has answered.
    pub(crate) fn is_indexed(&self, condition: &Predicate) -> bool {
        matches!(condition, Predicate::TextMatch { access, text, mode }
            if matches!(self.0.get(&(access.field, text.as_str(), *mode)), Some(Matcher::Indexed(_))))
    }

    /// The fields of a filter, without those that only occur in matches that an index has answered.
    pub(crate) fn fields_whose_values_are_read(&self, filter: &Predicate) -> Vec<FieldId> {
        let mut conditions = Vec::new();
        collect(filter, &mut conditions);
        let mut uses: HashMap<FieldId, usize> = HashMap::new();
        filter.visit_accesses(&mut |access| *uses.entry(access.field).or_default() += 1);
        for condition in conditions {
            if let Predicate::TextMatch { access, text, mode } = condition
                && let Some(Matcher::Indexed(_)) = self.0.get(&(access.field, text.as_str(), *mode))
            {
                uses.entry(access.field).and_modify(|count| *count -= 1);
            }
        }
        let mut fields = filter.fields();
        fields.retain(|field| uses[field] > 0);
        fields
    }

    /// Whether texts have to be split into terms, which takes long.
    pub(super) fn analyzes(&self) -> bool {
        let mut matchers = self.0.values();
        matchers.any(|matcher| matches!(matcher, Matcher::Analyzed(..)))
    }
}

/// Returns the analyzer of a field with `enable_match`. The analyzer stops early when `cancel` is
/// set.
pub(crate) fn analyzer(
    schema: &CollectionSchema,
    field: FieldId,
    cancel: &Cancel,
) -> Result<Analyzer, SegmentError> {
    let field = schema
        .field_by_id(field)
        .ok_or(SegmentError::UnknownField(field))?;
    let analyzer = FieldAnalyzer::of(field)
        .map_err(|e| SegmentError::Invalid(format!("field {}: {e}", field.name)))?;
    Ok(cancellable(analyzer.for_name(None), cancel))
}

/// Analyzes the text of a match condition into a query of terms.
///
/// # Errors
/// [`SegmentError::Invalid`]: it is a phrase that is too long.
pub(crate) fn text_query(
    analyzer: &Analyzer,
    text: &str,
    mode: MatchMode,
) -> Result<TextQuery, SegmentError> {
    match mode {
        MatchMode::Terms { minimum } => Ok(TextQuery::any_of(analyzer, text, minimum)),
        MatchMode::Fuzzy { distance } => Ok(TextQuery::fuzzy(analyzer, text, distance)),
        MatchMode::Phrase { slop } => TextQuery::phrase(analyzer, text, slop)
            .map_err(|e| SegmentError::Invalid(format!("phrase_match: {e}"))),
    }
}

/// The text matches in a predicate. The parser's limit on nesting also limits this recursion.
fn collect<'p>(predicate: &'p Predicate, found: &mut Vec<&'p Predicate>) {
    match predicate {
        Predicate::TextMatch { .. } => found.push(predicate),
        Predicate::And(children) | Predicate::Or(children) => {
            children.iter().for_each(|child| collect(child, found));
        }
        Predicate::Not(child) => collect(child, found),
        Predicate::Const(_)
        | Predicate::Elements { .. }
        | Predicate::Compare { .. }
        | Predicate::In { .. }
        | Predicate::Like { .. }
        | Predicate::Call { .. }
        | Predicate::IsNull { .. }
        | Predicate::Exists { .. }
        | Predicate::Spatial { .. }
        | Predicate::Contains { .. }
        | Predicate::BoolColumn(_) => {}
    }
}

impl Evaluation<'_> {
    /// Evaluates a text match. The result is unknown for a row whose text is null.
    pub(super) fn text_match(
        &self,
        access: &FieldAccess,
        text: &str,
        mode: MatchMode,
        selected: &[u64],
    ) -> Result<Truth, SegmentError> {
        let matcher = self.texts.0.get(&(access.field, text, mode));
        let matcher = matcher.ok_or_else(|| {
            SegmentError::Internal("a text match was not prepared before its evaluation".to_owned())
        })?;
        let column: &StringArray = downcast(self.column(access)?)?;
        let truth = match matcher {
            Matcher::Indexed(rows) => self.each(selected, |row| {
                let in_segment = (self.first_row + row) as u32;
                column.is_valid(row).then(|| rows.contains(in_segment))
            }),
            Matcher::Analyzed(analyzer, kept) => {
                let query = match kept {
                    Some(query) => &**query,
                    None => &text_query(analyzer, text, mode)?,
                };
                self.each(selected, |row| {
                    let wanted = column.is_valid(row) && !self.cancel.is_cancelled();
                    wanted.then(|| query.matches(analyzer, column.value(row)))
                })
            }
        };
        self.cancel.check()?;
        Ok(truth)
    }
}
