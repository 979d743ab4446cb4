//! Evaluates conditions on one or two operands.

use std::cmp::Ordering;

use arrow_array::{Array, ListArray, PrimitiveArray, StringArray, types::ArrowPrimitiveType};
use holdfast_expr::{
    CompareOp, ContainsMode, FieldAccess, Function, InList, LikePattern, Operand, Predicate,
};
use holdfast_types::{DataType, Value};
use serde_json::Value as Json;

use super::{
    Evaluation, Truth,
    calculation::{Calculation, Numbers},
    members::{self, Key, Members},
    operand::{Reader, Scalar, ScalarColumn, rounded},
    truth,
};
use crate::{SegmentError, fields::downcast};

/// If fewer than one in this many rows are selected, rows are evaluated one by one, not in a
/// vectorised loop.
const SPARSE_SELECTION: usize = 16;

impl Evaluation<'_> {
    pub(super) fn leaf(&self, leaf: &Predicate, selected: &[u64]) -> Result<Truth, SegmentError> {
        match leaf {
            Predicate::Elements { quantifier, .. } => self.elements(leaf, *quantifier, selected),
            Predicate::Compare { left, op, right } => self.compare(left, *op, right, selected),
            Predicate::In { operand, values } => self.is_in(operand, values, selected),
            Predicate::Like { operand, pattern } => self.like(operand, pattern, selected),
            Predicate::Call {
                function,
                arguments,
            } => self.call(function, arguments, selected),
            Predicate::IsNull { access } => self.is_null(access, selected),
            Predicate::Exists { access } => Ok(self.is_null(access, selected)?.not()),
            Predicate::Contains {
                access,
                mode,
                values,
            } => self.contains(access, *mode, values, selected),
            Predicate::Spatial { access, condition } => self.spatial(access, condition, selected),
            Predicate::BoolColumn(access) => {
                let reader = self.access(access)?;
                Ok(self.each(selected, |row| match reader.get(row)? {
                    Scalar::Bool(b) => Some(b),
                    _ => Some(false),
                }))
            }
            Predicate::TextMatch { access, text, mode } => {
                self.text_match(access, text, *mode, selected)
            }
            Predicate::Const(_) | Predicate::And(_) | Predicate::Or(_) | Predicate::Not(_) => Err(
                SegmentError::Internal("a branch was evaluated as a leaf".to_owned()),
            ),
        }
    }

    /// Evaluates a condition row by row, until the work is cancelled. One row may take milliseconds.
    pub(super) fn each(
        &self,
        selected: &[u64],
        condition: impl FnMut(usize) -> Option<bool>,
    ) -> Truth {
        Truth::of_selected(self.rows, selected, &self.cancel, condition)
    }

    fn compare(
        &self,
        left: &Operand,
        op: CompareOp,
        right: &Operand,
        selected: &[u64],
    ) -> Result<Truth, SegmentError> {
        if let (Operand::Column(access), Operand::Literal(literal)) = (left, right) {
            if let Value::List(items) = literal {
                return self.compare_list(access, op, items, selected);
            }
            let Some(literal) = literal_for(literal, access.result_type()) else {
                return Ok(Truth::unknown(self.rows));
            };
            let reader = self.access(access)?;
            if let Reader::Column(column) = &reader
                && truth::count(selected) * SPARSE_SELECTION >= self.rows
                && let Some(truth) = compare_column(*column, op, literal)
            {
                return Ok(truth);
            }
            return Ok(self.each(selected, |row| Some(holds(op, reader.get(row)?, literal))));
        }
        let calculation = Calculation { left, op, right };
        let left = self.reader(left)?;
        let right = self.reader(right)?;
        let numbers_of = |access: &FieldAccess| Numbers::of_column(self.column(access).ok()?);
        let one_row = |row| Some(holds(op, left.get(row)?, right.get(row)?));
        Ok(calculation.evaluate(self.rows, selected, &numbers_of, one_row, &self.cancel))
    }

    /// Compares a whole array, or a JSON array, with a list. For `==` and `!=` only.
    fn compare_list(
        &self,
        access: &FieldAccess,
        op: CompareOp,
        items: &[Value],
        selected: &[u64],
    ) -> Result<Truth, SegmentError> {
        if !op.is_equality() {
            return Ok(Truth::unknown(self.rows));
        }
        let wanted_equal = op == CompareOp::Eq;
        if access.data_type == DataType::Json {
            let (column, slot) = self.json(access)?;
            return Ok(self.each(selected, |row| {
                let found = column.value(row, slot).filter(|found| !found.is_null())?;
                let equal = found.as_array().is_some_and(|list| {
                    list.len() == items.len()
                        && list.iter().zip(items).all(|(a, b)| json_equals(a, b))
                });
                Some(equal == wanted_equal)
            }));
        }
        let list: &ListArray = downcast(self.column(access)?)?;
        let elements = ScalarColumn::new(list.values())?;
        let items = prepared(items, access.data_type.element());
        Ok(self.each(selected, |row| {
            let range = list_range(list, row)?;
            let equal = range.len() == items.len()
                && range
                    .zip(&items)
                    .all(|(i, item)| item.is_some_and(|item| elements.value(i).equals(item)));
            Some(equal == wanted_equal)
        }))
    }

    fn is_in(
        &self,
        operand: &Operand,
        values: &InList,
        selected: &[u64],
    ) -> Result<Truth, SegmentError> {
        let reader = self.reader(operand)?;
        let float_column = operand.result_type() == Some(&DataType::Float);
        if float_column {
            // Rounded like the column's values. Rounding does not change their order.
            let floats: Vec<f64> = values.floats().iter().map(|x| rounded(*x)).collect();
            return Ok(self.each(selected, |row| match reader.get(row)? {
                Scalar::Float(x) => Some(
                    floats.binary_search_by(|f| f.total_cmp(&(x + 0.0))).is_ok()
                        || values.contains_float(x),
                ),
                _ => None,
            }));
        }
        Ok(self.each(selected, |row| Some(is_member(reader.get(row)?, values))))
    }

    fn like(
        &self,
        operand: &Operand,
        pattern: &LikePattern,
        selected: &[u64],
    ) -> Result<Truth, SegmentError> {
        let reader = self.reader(operand)?;
        Ok(self.each(selected, |row| is_like(reader.get(row)?, pattern)))
    }

    fn call(
        &self,
        function: &Function,
        arguments: &[Operand],
        selected: &[u64],
    ) -> Result<Truth, SegmentError> {
        let readers = arguments.iter().map(|argument| self.reader(argument));
        let readers: Vec<Reader<'_>> = readers.collect::<Result<_, _>>()?;
        Ok(self.each(selected, |row| {
            call_holds(function, |at| readers.get(at)?.get(row))
        }))
    }

    /// Evaluates `is null`, whose result is never unknown.
    fn is_null(&self, access: &FieldAccess, selected: &[u64]) -> Result<Truth, SegmentError> {
        if access.data_type == DataType::Json && !access.path.is_empty() {
            let (column, slot) = self.json(access)?;
            return Ok(self.each(selected, |row| {
                Some(column.value(row, slot).is_none_or(Json::is_null))
            }));
        }
        if access.path.is_empty() {
            let column = self.column(access)?;
            return Ok(self.each(selected, |row| Some(column.is_null(row))));
        }
        let reader = self.access(access)?;
        Ok(self.each(selected, |row| Some(reader.get(row).is_none())))
    }

    fn contains(
        &self,
        access: &FieldAccess,
        mode: ContainsMode,
        values: &[Value],
        selected: &[u64],
    ) -> Result<Truth, SegmentError> {
        let are_many = values.len() > members::COMPARED_MAX;
        let mut members = are_many.then(|| Members::new(values, access.data_type.element(), mode));
        if access.data_type == DataType::Json {
            let (column, slot) = self.json(access)?;
            return Ok(self.each(selected, |row| {
                let found = column.value(row, slot).filter(|found| !found.is_null())?;
                let Some(list) = found.as_array() else {
                    return Some(false);
                };
                if let Some(members) = &mut members {
                    return Some(members.are_in(row, list.iter().filter_map(Key::of_json)));
                }
                let found = values
                    .iter()
                    .map(|value| list.iter().any(|item| json_equals(item, value)));
                Some(enough(mode, found))
            }));
        }
        let list: &ListArray = downcast(self.column(access)?)?;
        let elements = ScalarColumn::new(list.values())?;
        if let Some(members) = &mut members {
            return Ok(self.each(selected, |row| {
                let keys = list_range(list, row)?.filter_map(|i| Key::of_scalar(elements.value(i)));
                Some(members.are_in(row, keys))
            }));
        }
        let values = prepared(values, access.data_type.element());
        Ok(self.each(selected, |row| {
            let range = list_range(list, row)?;
            let found = values.iter().map(|value| {
                value.is_some_and(|value| range.clone().any(|i| elements.value(i).equals(value)))
            });
            Some(enough(mode, found))
        }))
    }
}

/// Whether `left op right` is true. NaN and values of different types are unequal and unordered.
pub(super) fn holds(op: CompareOp, left: Scalar<'_>, right: Scalar<'_>) -> bool {
    match left.compare(right) {
        Some(order) => op.holds(order),
        None => op == CompareOp::Ne,
    }
}

pub(super) fn is_member(value: Scalar<'_>, values: &InList) -> bool {
    match value {
        Scalar::Int(i) => values.contains_int(i),
        Scalar::Float(x) => values.contains_float(x),
        Scalar::Str(s) => values.contains_str(s),
        Scalar::Bool(b) => values.contains_bool(b),
        Scalar::Other => false,
    }
}

/// Matches a value against a pattern. For a value that is not a string, `like` is false and a
/// regular expression is unknown.
pub(super) fn is_like(value: Scalar<'_>, pattern: &LikePattern) -> Option<bool> {
    match value {
        Scalar::Str(text) => Some(pattern.matches(text)),
        _ => (!pattern.is_regex()).then_some(false),
    }
}

/// The result of a function. `argument` returns the value at a position of its arguments.
pub(super) fn call_holds<'a>(
    function: &Function,
    argument: impl Fn(usize) -> Option<Scalar<'a>>,
) -> Option<bool> {
    match (function, argument(0)?) {
        (Function::StartsWith, Scalar::Str(text)) => match argument(1)? {
            Scalar::Str(prefix) => Some(text.starts_with(prefix)),
            _ => None,
        },
        (Function::BloomMatch(set), Scalar::Int(i)) => Some(set.may_have_int(i)),
        (Function::BloomMatch(set), Scalar::Str(s)) => Some(set.may_have_text(s)),
        (Function::RandomSample(sample), Scalar::Int(key)) => {
            Some(sample.rank_of_int(key) < sample.share)
        }
        (Function::RandomSample(sample), Scalar::Str(key)) => {
            Some(sample.rank_of_text(key) < sample.share)
        }
        _ => None,
    }
}

fn enough(mode: ContainsMode, mut found: impl Iterator<Item = bool>) -> bool {
    match mode {
        ContainsMode::One | ContainsMode::All => found.all(|f| f),
        ContainsMode::Any => found.any(|f| f),
    }
}

/// The range of a row's elements. `None` if the row is null.
pub(super) fn list_range(list: &ListArray, row: usize) -> Option<std::ops::Range<usize>> {
    let offsets = list.value_offsets();
    (!list.is_null(row)).then(|| offsets[row] as usize..offsets[row + 1] as usize)
}

/// Converts literals for the comparison with elements of this type.
pub(super) fn prepared<'a>(
    values: &'a [Value],
    element: Option<&DataType>,
) -> Vec<Option<Scalar<'a>>> {
    values
        .iter()
        .map(|value| literal_for(value, element))
        .collect()
}

/// Converts a literal for the comparison with values of this type. `None` for null and lists.
pub(super) fn literal_for<'a>(
    value: &'a Value,
    data_type: Option<&DataType>,
) -> Option<Scalar<'a>> {
    match value {
        Value::Float(x) if data_type == Some(&DataType::Float) => Some(Scalar::Float(rounded(*x))),
        other => Scalar::of_value(other),
    }
}

/// Compares numbers by value. The recursion is as deep as the literal, which the parser limits.
fn json_equals(json: &Json, value: &Value) -> bool {
    match (json, value) {
        (Json::Null, Value::Null) => true,
        (Json::Array(list), Value::List(items)) => {
            list.len() == items.len() && list.iter().zip(items).all(|(a, b)| json_equals(a, b))
        }
        _ => match (Scalar::of_json(json), Scalar::of_value(value)) {
            (Some(a), Some(b)) => a.equals(b),
            _ => false,
        },
    }
}

/// Compares a column with a literal, in loops that the compiler can vectorise. `None` if there is
/// no such loop for these types.
fn compare_column(column: ScalarColumn<'_>, op: CompareOp, literal: Scalar<'_>) -> Option<Truth> {
    match (column, literal) {
        (ScalarColumn::Int8(a), Scalar::Int(x)) => Some(integers(a, op, x)),
        (ScalarColumn::Int16(a), Scalar::Int(x)) => Some(integers(a, op, x)),
        (ScalarColumn::Int32(a), Scalar::Int(x)) => Some(integers(a, op, x)),
        (ScalarColumn::Int64(a), Scalar::Int(x)) => Some(integers(a, op, x)),
        (ScalarColumn::Float(a), Scalar::Float(x)) => Some(floats(a, op, x)),
        (ScalarColumn::Double(a), Scalar::Float(x)) => Some(floats(a, op, x)),
        (ScalarColumn::Int64(a), Scalar::Float(x)) => {
            let values = a.values();
            Some(Truth::of_column(a, |row| {
                holds(op, Scalar::Int(values[row]), Scalar::Float(x))
            }))
        }
        (ScalarColumn::Str(a), Scalar::Str(x)) => Some(text(a, op, x)),
        _ => None,
    }
}

fn integers<T>(column: &PrimitiveArray<T>, op: CompareOp, literal: i64) -> Truth
where
    T: ArrowPrimitiveType,
    i64: From<T::Native>,
{
    let wide = |value: T::Native| i64::from(value);
    match op {
        CompareOp::Eq => Truth::of_numbers(column, |value| wide(value) == literal),
        CompareOp::Ne => Truth::of_numbers(column, |value| wide(value) != literal),
        CompareOp::Lt => Truth::of_numbers(column, |value| wide(value) < literal),
        CompareOp::Le => Truth::of_numbers(column, |value| wide(value) <= literal),
        CompareOp::Gt => Truth::of_numbers(column, |value| wide(value) > literal),
        CompareOp::Ge => Truth::of_numbers(column, |value| wide(value) >= literal),
    }
}

fn floats<T>(column: &PrimitiveArray<T>, op: CompareOp, literal: f64) -> Truth
where
    T: ArrowPrimitiveType,
    f64: From<T::Native>,
{
    let wide = |value: T::Native| f64::from(value);
    match op {
        CompareOp::Eq => Truth::of_numbers(column, |value| wide(value) == literal),
        CompareOp::Ne => Truth::of_numbers(column, |value| wide(value) != literal),
        CompareOp::Lt => Truth::of_numbers(column, |value| wide(value) < literal),
        CompareOp::Le => Truth::of_numbers(column, |value| wide(value) <= literal),
        CompareOp::Gt => Truth::of_numbers(column, |value| wide(value) > literal),
        CompareOp::Ge => Truth::of_numbers(column, |value| wide(value) >= literal),
    }
}

fn text(column: &StringArray, op: CompareOp, literal: &str) -> Truth {
    match op {
        CompareOp::Eq => Truth::of_column(column, |row| column.value(row) == literal),
        CompareOp::Ne => Truth::of_column(column, |row| column.value(row) != literal),
        CompareOp::Lt | CompareOp::Le | CompareOp::Gt | CompareOp::Ge => {
            Truth::of_column(column, |row| {
                let order: Ordering = column.value(row).cmp(literal);
                op.holds(order)
            })
        }
    }
}
