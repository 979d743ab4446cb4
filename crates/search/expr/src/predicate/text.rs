//! Writes predicates as text of the filter language.

use std::fmt::{self, Display, Formatter, Write as _};

use holdfast_types::{CollectionSchema, DataType, Value, Zone};

use super::{
    ArithOp, CompareOp, ContainsMode, FieldAccess, Function, LikePattern, MatchMode, Operand,
    PathStep, Predicate,
};

/// Displays a predicate with the names of its fields. The text parses back to an equal predicate.
#[derive(Clone, Copy, Debug)]
pub struct PredicateText<'a> {
    predicate: &'a Predicate,
    schema: &'a CollectionSchema,
}

/// Displays a path with the name of its field. The text parses back to an equal path.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PathText<'a>(pub(crate) &'a FieldAccess, pub(crate) &'a CollectionSchema);

impl Display for PathText<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        Printer(Some(self.1)).access(self.0, f)
    }
}

impl Predicate {
    /// The predicate as text of the filter language.
    #[must_use]
    pub fn to_text<'a>(&'a self, schema: &'a CollectionSchema) -> PredicateText<'a> {
        PredicateText {
            predicate: self,
            schema,
        }
    }
}

impl Display for PredicateText<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let printer = Printer(Some(self.schema));
        printer.predicate(self.predicate, f)
    }
}

/// Writes fields as numbers: `#101 > 5`.
impl Display for Predicate {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        Printer(None).predicate(self, f)
    }
}

impl Display for CompareOp {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Eq => "==",
            Self::Ne => "!=",
            Self::Lt => "<",
            Self::Le => "<=",
            Self::Gt => ">",
            Self::Ge => ">=",
        })
    }
}

impl Display for ArithOp {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Add => "+",
            Self::Sub => "-",
            Self::Mul => "*",
            Self::Div => "/",
            Self::Mod => "%",
            Self::BitAnd => "&",
            Self::BitOr => "|",
            Self::BitXor => "^",
            Self::ShiftLeft => "<<",
            Self::ShiftRight => ">>",
        })
    }
}

/// Writes predicates, with the names of a schema if there is one. Recursion is safe, because
/// [`Predicate`] limits its nesting.
struct Printer<'a>(Option<&'a CollectionSchema>);

impl Printer<'_> {
    fn predicate(&self, predicate: &Predicate, f: &mut Formatter<'_>) -> fmt::Result {
        match predicate {
            Predicate::Const(truth) => write!(f, "{truth}"),
            Predicate::And(children) => self.joined(children, " and ", f),
            Predicate::Or(children) => self.joined(children, " or ", f),
            Predicate::Not(child) => {
                f.write_str("not (")?;
                self.predicate(child, f)?;
                f.write_char(')')
            }
            Predicate::Elements {
                parent,
                quantifier,
                predicate,
                ..
            } => {
                write!(f, "{}(", quantifier.function())?;
                match self.0.and_then(|schema| schema.struct_by_id(*parent)) {
                    Some(parent) => write!(f, "{}, ", parent.name)?,
                    None => write!(f, "#{parent}, ")?,
                }
                self.predicate(predicate, f)?;
                if let Some(threshold) = quantifier.threshold() {
                    write!(f, ", threshold={threshold}")?;
                }
                f.write_char(')')
            }
            Predicate::Compare { left, op, right } => {
                self.operand(left, f)?;
                write!(f, " {op} ")?;
                match right {
                    Operand::Literal(Value::Int(time))
                        if left.result_type() == Some(&DataType::Timestamptz) =>
                    {
                        write!(f, "ISO \"{}\"", Zone::UTC.format(*time))
                    }
                    _ => self.operand(right, f),
                }
            }
            Predicate::In { operand, values } => {
                self.operand(operand, f)?;
                f.write_str(" in ")?;
                write_list(values.values(), f)
            }
            Predicate::Call {
                function,
                arguments,
            } => self.call(function, arguments, f),
            Predicate::Like {
                operand,
                pattern: LikePattern::Regex(regex),
            } => {
                self.operand(operand, f)?;
                let escaped = regex.as_str().replace('\\', "\\\\").replace('"', "\\\"");
                write!(f, " =~ \"{escaped}\"")
            }
            Predicate::Like { operand, pattern } => {
                self.operand(operand, f)?;
                f.write_str(" like ")?;
                write_string(&pattern.to_pattern(), f)
            }
            Predicate::IsNull { access } => {
                self.access(access, f)?;
                f.write_str(" is null")
            }
            Predicate::Exists { access } => {
                f.write_str("exists ")?;
                self.access(access, f)
            }
            Predicate::Contains {
                access,
                mode,
                values,
            } => {
                f.write_str(if access.data_type.is_array() {
                    "array_contains"
                } else {
                    "json_contains"
                })?;
                f.write_str(match mode {
                    ContainsMode::One => "(",
                    ContainsMode::All => "_all(",
                    ContainsMode::Any => "_any(",
                })?;
                self.access(access, f)?;
                f.write_str(", ")?;
                match (mode, values.as_slice()) {
                    (ContainsMode::One, [value]) => write_value(value, f)?,
                    _ => write_list(values.iter(), f)?,
                }
                f.write_char(')')
            }
            Predicate::BoolColumn(access) => self.access(access, f),
            Predicate::Spatial { access, condition } => {
                let (function, geometry, metres) = condition.call();
                write!(f, "{function}(")?;
                self.access(access, f)?;
                geometry.map_or(Ok(()), |geometry| write!(f, ", \"{geometry}\""))?;
                metres.map_or(Ok(()), |metres| write!(f, ", {metres:?}"))?;
                f.write_char(')')
            }
            Predicate::TextMatch { access, text, mode } => {
                f.write_str(match mode {
                    MatchMode::Terms { .. } => "text_match(",
                    MatchMode::Fuzzy { .. } => "text_match_fuzzy(",
                    MatchMode::Phrase { .. } => "phrase_match(",
                })?;
                self.access(access, f)?;
                f.write_str(", ")?;
                write_string(text, f)?;
                match mode {
                    MatchMode::Terms { minimum: 1 } | MatchMode::Phrase { slop: 0 } => {}
                    MatchMode::Terms { minimum } => write!(f, ", minimum_should_match={minimum}")?,
                    MatchMode::Fuzzy { distance } => write!(f, ", max_edit_distance={distance}")?,
                    MatchMode::Phrase { slop } => write!(f, ", {slop}")?,
                }
                f.write_char(')')
            }
        }
    }

    /// Writes a function call. A Bloom filter has no text form, so it is written as a template.
    fn call(
        &self,
        function: &Function,
        arguments: &[Operand],
        f: &mut Formatter<'_>,
    ) -> fmt::Result {
        let (opening, closing) = match function {
            Function::RandomSample(sample) => {
                return write!(f, "random_sample({:?})", sample.share);
            }
            Function::StartsWith => ("starts_with(", ")"),
            Function::BloomMatch(_) => ("bloom_match(", ", {set})"),
        };
        for (i, argument) in arguments.iter().enumerate() {
            f.write_str(if i == 0 { opening } else { ", " })?;
            self.operand(argument, f)?;
        }
        f.write_str(closing)
    }

    fn joined(
        &self,
        children: &[Predicate],
        separator: &str,
        f: &mut Formatter<'_>,
    ) -> fmt::Result {
        for (i, child) in children.iter().enumerate() {
            if i > 0 {
                f.write_str(separator)?;
            }
            if matches!(child, Predicate::And(_) | Predicate::Or(_)) {
                f.write_char('(')?;
                self.predicate(child, f)?;
                f.write_char(')')?;
            } else {
                self.predicate(child, f)?;
            }
        }
        Ok(())
    }

    fn operand(&self, operand: &Operand, f: &mut Formatter<'_>) -> fmt::Result {
        match operand {
            Operand::Literal(value) => write_value(value, f),
            Operand::Column(access) => self.access(access, f),
            Operand::Arith { op, left, right } => {
                f.write_char('(')?;
                self.operand(left, f)?;
                write!(f, " {op} ")?;
                self.operand(right, f)?;
                f.write_char(')')
            }
            Operand::ArrayLength(access) => {
                f.write_str("array_length(")?;
                self.access(access, f)?;
                f.write_char(')')
            }
        }
    }

    fn access(&self, access: &FieldAccess, f: &mut Formatter<'_>) -> fmt::Result {
        let field = self.0.and_then(|schema| schema.field_by_id(access.field));
        let parent = field.and_then(|field| self.0?.struct_by_id(field.parent?));
        if let Some((field, parent)) = field.zip(parent) {
            if !access.data_type.is_array() {
                return write!(f, "$[{}]", field.short_name());
            }
            if let [PathStep::Index(index)] = access.path[..] {
                return write!(f, "{}[{index}][{}]", parent.name, field.short_name());
            }
        }
        match field {
            Some(field) => f.write_str(&field.name)?,
            None => write!(f, "#{}", access.field)?,
        }
        for step in &access.path {
            match step {
                PathStep::Key(key) => {
                    f.write_char('[')?;
                    write_string(key, f)?;
                    f.write_char(']')?;
                }
                PathStep::Index(index) => write!(f, "[{index}]")?,
            }
        }
        Ok(())
    }
}

fn write_value(value: &Value, f: &mut Formatter<'_>) -> fmt::Result {
    match value {
        Value::Null => f.write_str("null"),
        Value::Bool(b) => write!(f, "{b}"),
        Value::Int(i) => write!(f, "{i}"),
        Value::Float(x) => write!(f, "{x:?}"),
        Value::Str(s) => write_string(s, f),
        Value::List(values) => write_list(values.iter(), f),
    }
}

fn write_list<V: std::borrow::Borrow<Value>>(
    values: impl Iterator<Item = V>,
    f: &mut Formatter<'_>,
) -> fmt::Result {
    f.write_char('[')?;
    for (i, value) in values.enumerate() {
        if i > 0 {
            f.write_str(", ")?;
        }
        write_value(value.borrow(), f)?;
    }
    f.write_char(']')
}

fn write_string(text: &str, f: &mut Formatter<'_>) -> fmt::Result {
    f.write_char('"')?;
    for c in text.chars() {
        match c {
            '"' => f.write_str("\\\"")?,
            '\\' => f.write_str("\\\\")?,
            '\n' => f.write_str("\\n")?,
            '\r' => f.write_str("\\r")?,
            '\t' => f.write_str("\\t")?,
            c if c.is_control() => write!(f, "\\u{:04x}", u32::from(c))?,
            c => f.write_char(c)?,
        }
    }
    f.write_char('"')
}
