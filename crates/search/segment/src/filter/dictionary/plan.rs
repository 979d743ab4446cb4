//! Translates conditions into lookups. Each gives the same answers as [`crate::filter::leaf`].
//!
//! A condition can be true, false or unknown, so `not` is not a set complement. It looks up the
//! rows for which its child is false.

use std::{ops::Range, sync::Arc};

use holdfast_expr::{
    CompareOp, ContainsMode, FieldAccess, Function, InList, LikePattern, Operand, PathStep,
    Predicate,
};
use holdfast_types::{DataType, Value};

use super::{
    CodeSet, Dictionary, Kind, Lookup, Postings,
    arithmetic::Arithmetic,
    calculated::{self, Calculated},
};
use crate::filter::{
    calculation::Calculation,
    leaf,
    operand::{Scalar, rounded},
};

/// A path that takes more memory than this gets no dictionary, because each segment would remember it.
const PATH_BYTES_MAX: usize = 512;
/// A calculation is evaluated while a lookup is planned if there are at most this many distinct values.
const CALCULATED_VALUES_MAX: usize = 64;
/// A comparison of more fields and paths than this is evaluated row by row.
const INPUTS_MAX: usize = 16;

/// Whether dictionaries could answer a condition.
pub(super) fn is_answerable(condition: &Predicate) -> bool {
    !condition.has(&|part| match part {
        Predicate::Const(_) | Predicate::And(_) | Predicate::Or(_) | Predicate::Not(_) => false,
        leaf => inputs(leaf).is_none(),
    })
}

/// Whether dictionaries, once they are built, find the rows of a condition without testing each value.
pub(crate) fn lists_rows_of(condition: &Predicate) -> bool {
    is_answerable(condition)
        && !condition.has(&|part| match part {
            Predicate::Like { pattern, .. } => !matches!(pattern, LikePattern::Prefix(_)),
            Predicate::Call { .. } => true,
            Predicate::Compare { .. } => inputs(part).is_some_and(|it| it.len() > 1),
            _ => false,
        })
}

/// For a comparison with a list, a weaker condition that dictionaries answer. They know the length and
/// the elements of each list, but not their order.
pub(super) fn relaxed(condition: &Predicate) -> Option<Predicate> {
    let Predicate::Compare {
        left: Operand::Column(access),
        op: CompareOp::Eq,
        right: Operand::Literal(Value::List(items)),
    } = condition
    else {
        return None;
    };
    let has_length = Predicate::Compare {
        left: Operand::ArrayLength(access.clone()),
        op: CompareOp::Eq,
        right: Operand::Literal(Value::Int(items.len().try_into().ok()?)),
    };
    let has_items = Predicate::Contains {
        access: access.clone(),
        mode: ContainsMode::All,
        values: items.clone(),
    };
    Some(Predicate::And(vec![has_length, has_items])).filter(is_answerable)
}

/// The lookup of the rows in which a condition has the result `wanted`. `None` if a dictionary is
/// missing, or can't answer its part.
pub(super) fn lookup<'p>(
    condition: &'p Predicate,
    wanted: bool,
    dictionary_of: &dyn Fn(&FieldAccess) -> Option<Arc<Dictionary>>,
) -> Option<Lookup<'p>> {
    match condition {
        Predicate::Const(value) if *value == wanted => Some(Lookup::all(Vec::new())),
        Predicate::Const(_) => Some(Lookup::any(Vec::new())),
        Predicate::Not(child) => lookup(child, !wanted, dictionary_of),
        Predicate::And(children) | Predicate::Or(children) => {
            let children = children.iter().map(|it| lookup(it, wanted, dictionary_of));
            let children = children.collect::<Option<_>>()?;
            if matches!(condition, Predicate::And(_)) == wanted {
                Some(Lookup::all(children))
            } else {
                Some(Lookup::any(children))
            }
        }
        Predicate::Compare { left, op, right }
            if !matches!((left, right), (Operand::Column(_), Operand::Literal(_))) =>
        {
            let inputs = inputs(condition)?
                .into_iter()
                .map(|it| Some((it, dictionary_of(it)?)));
            let inputs: Vec<_> = inputs.collect::<Option<_>>()?;
            let calculation = Calculation {
                left,
                op: *op,
                right,
            };
            if let [(_, dictionary)] = &inputs[..]
                && let Some(codes) = quick_codes(calculation, &dictionary.values, wanted)
            {
                return Some(Lookup::Values(Arc::clone(dictionary), codes));
            }
            Some(Lookup::Calculated(Calculated {
                calculation,
                wanted,
                inputs,
            }))
        }
        leaf => {
            let access = inputs(leaf)?.pop()?;
            Some(leaf_lookup(leaf, access, wanted, dictionary_of(access)?))
        }
    }
}

/// The distinct fields and paths that a leaf reads, if their dictionaries can answer it. Only a
/// comparison may have several.
fn inputs(leaf: &Predicate) -> Option<Vec<&FieldAccess>> {
    let is_ordered = |value: &Value| Scalar::of_value(value).is_some_and(|it| it.equals(it));
    let is_supported = match leaf {
        Predicate::Compare {
            right: Operand::Literal(value),
            ..
        } => is_ordered(value),
        Predicate::Contains { values, .. } => values.iter().all(is_ordered),
        Predicate::Call { function, .. } => !matches!(function, Function::RandomSample(_)),
        // A dictionary does not tell a null column from the document `null`.
        Predicate::IsNull { access } | Predicate::Exists { access } => {
            access.data_type != DataType::Json || !access.path.is_empty()
        }
        Predicate::Compare { .. }
        | Predicate::In { .. }
        | Predicate::Like { .. }
        | Predicate::BoolColumn(_) => true,
        Predicate::Const(_)
        | Predicate::And(_)
        | Predicate::Or(_)
        | Predicate::Not(_)
        | Predicate::Elements { .. }
        | Predicate::Spatial { .. }
        | Predicate::TextMatch { .. } => false,
    };
    let mut inputs = Vec::new();
    leaf.visit_accesses(&mut |access| {
        if inputs.len() <= INPUTS_MAX && !inputs.contains(&access) {
            inputs.push(access);
        }
    });
    // Several declared fields are read faster from their columns.
    let reads_json = inputs.iter().any(|it| it.data_type == DataType::Json);
    let inputs_max = match leaf {
        Predicate::Compare { .. } if reads_json => INPUTS_MAX,
        _ => 1,
    };
    let is_answerable = is_supported
        && (1..=inputs_max).contains(&inputs.len())
        && inputs.iter().copied().all(can_have_dictionary);
    is_answerable.then_some(inputs)
}

pub(super) fn can_have_dictionary(access: &FieldAccess) -> bool {
    let step_bytes = |step: &PathStep| match step {
        PathStep::Key(key) => size_of::<PathStep>() + key.len(),
        PathStep::Index(_) => size_of::<PathStep>(),
    };
    !access.data_type.has_vectors()
        && access.data_type != DataType::Geometry
        && access.path.iter().map(step_bytes).sum::<usize>() <= PATH_BYTES_MAX
}

fn leaf_lookup<'p>(
    leaf: &'p Predicate,
    access: &FieldAccess,
    wanted: bool,
    dictionary: Arc<Dictionary>,
) -> Lookup<'p> {
    let values = &dictionary.values;
    let nulls = values.codes_of_kind(Kind::Null);
    let not_null = nulls.end..values.len();
    let value_type = access.data_type.element_or_self();
    let true_codes = match leaf {
        Predicate::IsNull { .. } | Predicate::Exists { .. } => {
            let wants_null = matches!(leaf, Predicate::IsNull { .. }) == wanted;
            let codes = if wants_null { nulls } else { not_null };
            return Lookup::Values(dictionary, codes.into());
        }
        Predicate::Contains { mode, values, .. } => {
            let elements = leaf::prepared(values, Some(value_type));
            let found = containing(&dictionary, *mode, elements.into_iter().flatten());
            if wanted {
                return found;
            }
            let known = Lookup::Values(dictionary, not_null.into());
            return Lookup::all(vec![known, Lookup::Except(Box::new(found))]);
        }
        Predicate::Compare {
            left: Operand::Column(_),
            op,
            right: Operand::Literal(value),
        } if let Some(literal) = leaf::literal_for(value, Some(value_type)) => {
            comparing(values, not_null, *op, literal)
        }
        Predicate::In {
            operand: Operand::Column(_),
            values: list,
        } if list.len() <= dictionary.codes.len() || *value_type == DataType::Float => {
            members(values, list, value_type)
        }
        Predicate::Like {
            operand: Operand::Column(_),
            pattern: LikePattern::Prefix(prefix),
        } => values.codes_with_prefix(prefix).into(),
        Predicate::BoolColumn(_) => values.codes_equal_to(Scalar::Bool(true)).into(),
        _ => {
            return Lookup::Tested {
                dictionary,
                leaf,
                wanted,
            };
        }
    };
    if wanted {
        return Lookup::Values(dictionary, true_codes);
    }
    let not_false = CodeSet::union(true_codes.into_ranges().into_iter().chain([nulls]));
    let false_codes = not_false.complement(values.len());
    Lookup::Values(dictionary, false_codes)
}

/// The codes for which a comparison of a calculated number has the result `wanted`, if they are quick to find.
fn quick_codes(calculation: Calculation<'_>, values: &Postings, wanted: bool) -> Option<CodeSet> {
    let is_calculation = matches!(
        calculation.left,
        Operand::Arith { .. } | Operand::ArrayLength(_)
    );
    let passes =
        |&code: &usize| calculated::test(calculation, &|_| Some((values, code))) == Some(wanted);
    let searched = Arithmetic::of(calculation).and_then(|it| it.search(values, wanted));
    searched.or_else(|| {
        (is_calculation && values.len() <= CALCULATED_VALUES_MAX)
            .then(|| (0..values.len()).filter(passes).collect())
    })
}

/// The codes for which a comparison with a literal is true.
fn comparing(
    values: &Postings,
    not_null: Range<usize>,
    op: CompareOp,
    literal: Scalar<'_>,
) -> CodeSet {
    let comparable = values.codes_of_kind(Kind::of(literal));
    let equal = values.codes_equal_to(literal);
    match op {
        CompareOp::Eq => equal.into(),
        CompareOp::Ne => CodeSet::union([not_null.start..equal.start, equal.end..not_null.end]),
        CompareOp::Lt => (comparable.start..equal.start).into(),
        CompareOp::Le => (comparable.start..equal.end).into(),
        CompareOp::Gt => (equal.end..comparable.end).into(),
        CompareOp::Ge => (equal.start..comparable.end).into(),
    }
}

/// The codes of the values that are in a list.
fn members(values: &Postings, list: &InList, value_type: &DataType) -> CodeSet {
    let precision: fn(f64) -> f64 = if *value_type == DataType::Float {
        rounded
    } else {
        std::convert::identity
    };
    let members = [false, true]
        .into_iter()
        .filter(|it| list.contains_bool(*it))
        .map(Scalar::Bool)
        .chain(list.ints().iter().map(|it| Scalar::Int(*it)))
        .chain(list.floats().iter().map(|it| Scalar::Float(precision(*it))))
        .chain(list.strs().iter().map(|it| Scalar::Str(it)));
    CodeSet::union(values.codes_equal_to_each(members))
}

/// The lookup of the rows whose list has enough of these elements.
fn containing<'v>(
    dictionary: &Arc<Dictionary>,
    mode: ContainsMode,
    elements: impl Iterator<Item = Scalar<'v>>,
) -> Lookup<'static> {
    let with_any = |codes: CodeSet| Lookup::Elements(Arc::clone(dictionary), codes);
    let ranges = dictionary.elements.codes_equal_to_each(elements);
    if mode == ContainsMode::Any {
        return with_any(CodeSet::union(ranges));
    }
    let mut ranges: Vec<_> = ranges.collect();
    if ranges.is_empty() {
        let lists = dictionary.values.codes_of_kind(Kind::List);
        return Lookup::Values(Arc::clone(dictionary), lists.into());
    }
    ranges.sort_unstable_by_key(|range| (range.start, range.end));
    ranges.dedup();
    Lookup::all(ranges.into_iter().map(|it| with_any(it.into())).collect())
}
