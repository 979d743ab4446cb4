//! Wire conversions for a filter's values, field paths, operators and functions.

use std::vec;

use holdfast_expr::{
    ArithOp, BloomFilter, CompareOp, ContainsMode, FieldAccess, Function, InList, MAX_DEPTH,
    PathStep, Quantifier, Sample,
};
use holdfast_proto::internal::node as pb;
use holdfast_types::{DataType, Failure, FieldId, Value};

use crate::codec::{Malformed, WireMessage, present, size, unknown};

/// Returns a list's length as `u32`. The parser limits lists to far less than `u32::MAX`.
pub(super) fn length<T>(list: &[T]) -> u32 {
    u32::try_from(list.len()).expect("a filter has at most 2 million operands")
}

/// Takes one level from the remaining nesting depth. Fails if none is left.
pub(super) fn next_level(levels: usize) -> Result<usize, Malformed> {
    let left = levels.checked_sub(1);
    left.ok_or_else(|| Malformed::new("node", format!("nested deeper than {MAX_DEPTH} levels")))
}

pub(super) fn in_to_wire(values: &InList) -> pb::InList {
    let bools = [false, true].into_iter();
    pb::InList {
        bools: bools.filter(|b| values.contains_bool(*b)).collect(),
        ints: values.ints().to_vec(),
        floats: values.floats().to_vec(),
        strings: values.strs().iter().map(|s| s.to_string()).collect(),
    }
}

pub(super) fn in_from_wire(wire: pb::InList) -> Result<InList, Malformed> {
    let pb::InList {
        bools,
        ints,
        floats,
        strings,
    } = wire;
    if floats.iter().any(|float| !float.is_finite()) {
        return Err(Malformed::new("in.floats", "not finite"));
    }
    let bools = bools.into_iter().map(Value::Bool);
    let ints = ints.into_iter().map(Value::Int);
    let floats = floats.into_iter().map(Value::Float);
    let strings = strings.into_iter().map(Value::Str);
    Ok(InList::new(bools.chain(ints).chain(floats).chain(strings)))
}

pub(super) fn values_to_wire(values: &[Value]) -> pb::Values {
    fn add(value: &Value, out: &mut Vec<pb::Value>) {
        use pb::value::Value as Wire;
        let wire = match value {
            Value::Null => Wire::Null(pb::Done {}),
            Value::Bool(truth) => Wire::Bool(*truth),
            Value::Int(int) => Wire::Int(*int),
            Value::Float(float) => Wire::Float(*float),
            Value::Str(string) => Wire::String(string.clone()),
            Value::List(items) => Wire::List(length(items)),
        };
        out.push(pb::Value { value: Some(wire) });
        if let Value::List(items) = value {
            items.iter().for_each(|item| add(item, out));
        }
    }
    let mut out = Vec::with_capacity(values.len());
    values.iter().for_each(|value| add(value, &mut out));
    pb::Values { values: out }
}

pub(super) fn values_from_wire(pb::Values { values }: pb::Values) -> Result<Vec<Value>, Malformed> {
    fn next(left: &mut vec::IntoIter<pb::Value>, levels: usize) -> Result<Value, Malformed> {
        use pb::value::Value as Wire;
        let levels = next_level(levels)?;
        Ok(match present("value", left.next().and_then(|v| v.value))? {
            Wire::Null(pb::Done {}) => Value::Null,
            Wire::Bool(truth) => Value::Bool(truth),
            Wire::Int(int) => Value::Int(int),
            Wire::Float(float) if float.is_finite() => Value::Float(float),
            Wire::Float(_) => return Err(Malformed::new("value.float", "not finite")),
            Wire::String(string) => Value::Str(string),
            Wire::List(count) if count as usize <= left.len() => {
                let items = (0..count).map(|_| next(left, levels));
                Value::List(items.collect::<Result<_, _>>()?)
            }
            Wire::List(count) => {
                return Err(Malformed::new("value.list", format!("{count} are absent")));
            }
        })
    }
    let mut left = values.into_iter();
    let mut found = Vec::with_capacity(left.len());
    while left.len() > 0 {
        found.push(next(&mut left, MAX_DEPTH)?);
    }
    Ok(found)
}

impl WireMessage for FieldAccess {
    type Wire = pb::Access;

    fn into_wire(self) -> Result<pb::Access, Failure> {
        Ok(access_to_wire(&self))
    }

    fn from_wire(wire: pb::Access) -> Result<Self, Malformed> {
        access_from_wire(wire, AllowedFields::Scalars)
    }
}

pub(super) fn access_to_wire(access: &FieldAccess) -> pb::Access {
    use pb::path_step::Step;
    let FieldAccess {
        field,
        data_type,
        path,
    } = access;
    let step = |step: &PathStep| match step {
        PathStep::Key(key) => Step::Key(key.clone()),
        PathStep::Index(index) => Step::Index(*index as u64),
    };
    let steps = path.iter().map(step);
    pb::Access {
        field: field.0,
        data_type: data_type.wire_number(),
        element: data_type.element().map(DataType::wire_number),
        path: steps
            .map(|step| pb::PathStep { step: Some(step) })
            .collect(),
    }
}

/// The fields that a condition may read.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum AllowedFields {
    Scalars,
    AnyField,
}

pub(super) fn access_from_wire(
    wire: pb::Access,
    allowed: AllowedFields,
) -> Result<FieldAccess, Malformed> {
    let pb::Access {
        field,
        data_type,
        element,
        path,
    } = wire;
    let known = |path, number| DataType::name_of(number).ok_or_else(|| unknown(path, number));
    known("access.data_type", data_type)?;
    element.map(|e| known("access.element", e)).transpose()?;
    let data_type = DataType::from_wire(data_type, element.unwrap_or(0))
        .filter(|t| t.is_array() == element.is_some())
        .ok_or_else(|| Malformed::new("access.element", "not that of the type"))?;
    if data_type.is_vector() && allowed == AllowedFields::Scalars {
        return Err(Malformed::new("access.data_type", "a vector"));
    }
    let steps = path.into_iter().map(step_from_wire);
    let access = FieldAccess {
        field: FieldId(field),
        data_type,
        path: steps.collect::<Result<_, _>>()?,
    };
    if access.has_valid_path() {
        Ok(access)
    } else {
        Err(Malformed::new("access.path", "not one into the type"))
    }
}

fn step_from_wire(pb::PathStep { step }: pb::PathStep) -> Result<PathStep, Malformed> {
    use pb::path_step::Step;
    Ok(match present("access.path", step)? {
        Step::Key(key) => PathStep::Key(key),
        Step::Index(index) => PathStep::Index(size("access.path.index", index)?),
    })
}

pub(super) fn quantifier_to_wire(quantifier: Quantifier) -> pb::elements::Quantifier {
    use pb::elements::Quantifier as Wire;
    match quantifier {
        Quantifier::Filter => Wire::Filter(pb::Done {}),
        Quantifier::Any => Wire::Any(pb::Done {}),
        Quantifier::All => Wire::All(pb::Done {}),
        Quantifier::AtLeast(threshold) => Wire::AtLeast(threshold),
        Quantifier::AtMost(threshold) => Wire::AtMost(threshold),
        Quantifier::Exactly(threshold) => Wire::Exactly(threshold),
    }
}

pub(super) fn quantifier_from_wire(wire: pb::elements::Quantifier) -> Quantifier {
    use pb::elements::Quantifier as Wire;
    match wire {
        Wire::Filter(pb::Done {}) => Quantifier::Filter,
        Wire::Any(pb::Done {}) => Quantifier::Any,
        Wire::All(pb::Done {}) => Quantifier::All,
        Wire::AtLeast(threshold) => Quantifier::AtLeast(threshold),
        Wire::AtMost(threshold) => Quantifier::AtMost(threshold),
        Wire::Exactly(threshold) => Quantifier::Exactly(threshold),
    }
}

pub(super) fn compare_to_wire(op: CompareOp) -> pb::CompareOp {
    match op {
        CompareOp::Eq => pb::CompareOp::Eq,
        CompareOp::Ne => pb::CompareOp::Ne,
        CompareOp::Lt => pb::CompareOp::Lt,
        CompareOp::Le => pb::CompareOp::Le,
        CompareOp::Gt => pb::CompareOp::Gt,
        CompareOp::Ge => pb::CompareOp::Ge,
    }
}

pub(super) fn compare_from_wire(number: i32) -> Result<CompareOp, Malformed> {
    Ok(match pb::CompareOp::try_from(number) {
        Ok(pb::CompareOp::Eq) => CompareOp::Eq,
        Ok(pb::CompareOp::Ne) => CompareOp::Ne,
        Ok(pb::CompareOp::Lt) => CompareOp::Lt,
        Ok(pb::CompareOp::Le) => CompareOp::Le,
        Ok(pb::CompareOp::Gt) => CompareOp::Gt,
        Ok(pb::CompareOp::Ge) => CompareOp::Ge,
        Ok(pb::CompareOp::Unset) | Err(_) => return Err(unknown("compare", number)),
    })
}

pub(super) fn arith_to_wire(op: ArithOp) -> pb::ArithOp {
    match op {
        ArithOp::Add => pb::ArithOp::Add,
        ArithOp::Sub => pb::ArithOp::Sub,
        ArithOp::Mul => pb::ArithOp::Mul,
        ArithOp::Div => pb::ArithOp::Div,
        ArithOp::Mod => pb::ArithOp::Mod,
        ArithOp::BitAnd => pb::ArithOp::BitAnd,
        ArithOp::BitOr => pb::ArithOp::BitOr,
        ArithOp::BitXor => pb::ArithOp::BitXor,
        ArithOp::ShiftLeft => pb::ArithOp::ShiftLeft,
        ArithOp::ShiftRight => pb::ArithOp::ShiftRight,
    }
}

pub(super) fn arith_from_wire(number: i32) -> Result<ArithOp, Malformed> {
    Ok(match pb::ArithOp::try_from(number) {
        Ok(pb::ArithOp::Add) => ArithOp::Add,
        Ok(pb::ArithOp::Sub) => ArithOp::Sub,
        Ok(pb::ArithOp::Mul) => ArithOp::Mul,
        Ok(pb::ArithOp::Div) => ArithOp::Div,
        Ok(pb::ArithOp::Mod) => ArithOp::Mod,
        Ok(pb::ArithOp::BitAnd) => ArithOp::BitAnd,
        Ok(pb::ArithOp::BitOr) => ArithOp::BitOr,
        Ok(pb::ArithOp::BitXor) => ArithOp::BitXor,
        Ok(pb::ArithOp::ShiftLeft) => ArithOp::ShiftLeft,
        Ok(pb::ArithOp::ShiftRight) => ArithOp::ShiftRight,
        Ok(pb::ArithOp::Unset) | Err(_) => return Err(unknown("arith", number)),
    })
}

pub(super) fn mode_to_wire(mode: ContainsMode) -> pb::ContainsMode {
    match mode {
        ContainsMode::One => pb::ContainsMode::One,
        ContainsMode::All => pb::ContainsMode::All,
        ContainsMode::Any => pb::ContainsMode::Any,
    }
}

pub(super) fn mode_from_wire(number: i32) -> Result<ContainsMode, Malformed> {
    Ok(match pb::ContainsMode::try_from(number) {
        Ok(pb::ContainsMode::One) => ContainsMode::One,
        Ok(pb::ContainsMode::All) => ContainsMode::All,
        Ok(pb::ContainsMode::Any) => ContainsMode::Any,
        Ok(pb::ContainsMode::Unset) | Err(_) => return Err(unknown("contains.mode", number)),
    })
}

pub(super) fn function_to_wire(function: &Function) -> pb::FilterFunction {
    use pb::filter_function::Function as Wire;
    let function = match function {
        Function::StartsWith => Wire::StartsWith(pb::Done {}),
        Function::BloomMatch(filter) => Wire::BloomMatch(filter.bytes().to_vec().into()),
        &Function::RandomSample(Sample { share, seed }) => {
            Wire::RandomSample(pb::RandomSample { share, seed })
        }
    };
    pb::FilterFunction {
        function: Some(function),
    }
}

pub(super) fn function_from_wire(wire: pb::FilterFunction) -> Result<Function, Malformed> {
    use pb::filter_function::Function as Wire;
    match present("call", wire.function)? {
        Wire::StartsWith(pb::Done {}) => Ok(Function::StartsWith),
        Wire::BloomMatch(bytes) => BloomFilter::new(bytes[..].into())
            .map(Function::BloomMatch)
            .map_err(|problem| Malformed::new("call.bloom_match", problem)),
        Wire::RandomSample(pb::RandomSample { share, seed }) if (0.0..=1.0).contains(&share) => {
            Ok(Function::RandomSample(Sample { share, seed }))
        }
        Wire::RandomSample(_) => Err(Malformed::new("call.random_sample", "not from 0 to 1")),
    }
}
