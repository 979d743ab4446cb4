//! Wire conversions for filters. Decoding enforces the invariants of [`Predicate`], because
//! evaluation relies on them.

mod parts;

use std::vec;

use holdfast_expr::{
    LikePattern, MAX_DEPTH, MAX_EDIT_DISTANCE, MAX_MINIMUM_MATCH, MatchMode, Operand, Predicate,
    Regex,
};
use holdfast_geometry::{Geometry, SpatialCondition};
use holdfast_proto::internal::node::{self as pb, filter_node::Node, text_match::Mode};
use holdfast_runtime::blocking::run_in_place;
use holdfast_types::{DataType, Failure, FieldId};

use self::parts::{
    AllowedFields, access_from_wire, access_to_wire, arith_from_wire, arith_to_wire,
    compare_from_wire, compare_to_wire, function_from_wire, function_to_wire, in_from_wire,
    in_to_wire, length, mode_from_wire, mode_to_wire, next_level, quantifier_from_wire,
    quantifier_to_wire, values_from_wire, values_to_wire,
};
use super::{Malformed, WireMessage, present};

/// The most terms of a filter that counts as short. Converting a longer filter takes over a
/// millisecond.
const SHORT_TERMS_MAX: usize = 10_000;

impl WireMessage for Predicate {
    type Wire = pb::Filter;

    fn into_wire(self) -> Result<pb::Filter, Failure> {
        Ok(to_wire(&self))
    }

    fn from_wire(pb::Filter { nodes }: pb::Filter) -> Result<Self, Malformed> {
        let count = nodes.len();
        let mut reader = NodeReader(nodes.into_iter());
        let predicate = reader
            .condition(MAX_DEPTH)
            .and_then(|predicate| match reader.0.len() {
                0 => Ok(predicate),
                _ => Err(Malformed::new("node", "belongs to no other")),
            });
        // The error is at the node that was read last.
        predicate.map_err(|e| {
            let at = (count - reader.0.len()).saturating_sub(1);
            e.within(&format!("nodes[{at}]"))
        })
    }
}

/// Encodes a filter without consuming it, because it may be shared.
pub(super) fn to_wire(predicate: &Predicate) -> pb::Filter {
    let mut nodes = Vec::new();
    let is_long = terms(predicate) > SHORT_TERMS_MAX;
    run_in_place(is_long, || condition_to_wire(predicate, &mut nodes));
    pb::Filter { nodes }
}

/// Number of conditions and listed values.
fn terms(predicate: &Predicate) -> usize {
    match predicate {
        Predicate::And(children) | Predicate::Or(children) => children.iter().map(terms).sum(),
        Predicate::Not(child) => terms(child),
        Predicate::Elements { predicate, .. } => terms(predicate),
        Predicate::In { values, .. } => values.len(),
        _ => 1,
    }
}

fn push(nodes: &mut Vec<pb::FilterNode>, node: Node) {
    nodes.push(pb::FilterNode { node: Some(node) });
}

fn condition_to_wire(predicate: &Predicate, nodes: &mut Vec<pb::FilterNode>) {
    let node = match predicate {
        Predicate::Const(truth) => Node::Constant(*truth),
        Predicate::And(children) => Node::And(length(children)),
        Predicate::Or(children) => Node::Or(length(children)),
        Predicate::Not(_) => Node::Not(pb::Done {}),
        Predicate::Elements {
            parent,
            array,
            quantifier,
            ..
        } => Node::Elements(pb::Elements {
            parent: parent.0,
            array: Some(access_to_wire(array)),
            quantifier: Some(quantifier_to_wire(*quantifier)),
        }),
        Predicate::Compare { op, .. } => Node::Compare(compare_to_wire(*op).into()),
        Predicate::In { values, .. } => Node::In(in_to_wire(values)),
        Predicate::Like { pattern, .. } if pattern.is_regex() => Node::Regex(pattern.to_pattern()),
        Predicate::Call { function, .. } => Node::Call(function_to_wire(function)),
        Predicate::Like { pattern, .. } => Node::Like(pattern.to_pattern()),
        Predicate::IsNull { access } => Node::IsNull(access_to_wire(access)),
        Predicate::Exists { access } => Node::Exists(access_to_wire(access)),
        Predicate::Spatial { access, condition } => {
            let (function, geometry, metres) = condition.call();
            Node::Spatial(pb::Spatial {
                access: Some(access_to_wire(access)),
                function: function.to_owned(),
                geometry: geometry.map(|geometry| geometry.to_wkb().into()),
                metres,
            })
        }
        Predicate::Contains {
            access,
            mode,
            values,
        } => Node::Contains(pb::Contains {
            access: Some(access_to_wire(access)),
            mode: mode_to_wire(*mode).into(),
            values: Some(values_to_wire(values)),
        }),
        Predicate::BoolColumn(access) => Node::Truth(access_to_wire(access)),
        Predicate::TextMatch { access, text, mode } => Node::TextMatch(pb::TextMatch {
            access: Some(access_to_wire(access)),
            text: text.clone(),
            mode: Some(match mode {
                MatchMode::Terms { minimum } => Mode::Minimum(*minimum),
                MatchMode::Fuzzy { distance } => Mode::Distance(*distance),
                MatchMode::Phrase { slop } => Mode::Slop(*slop),
            }),
        }),
    };
    push(nodes, node);
    match predicate {
        Predicate::And(children) | Predicate::Or(children) => {
            for child in children {
                condition_to_wire(child, nodes);
            }
        }
        Predicate::Not(child) => condition_to_wire(child, nodes),
        Predicate::Elements { predicate, .. } => condition_to_wire(predicate, nodes),
        Predicate::Compare { left, right, .. } => {
            operand_to_wire(left, nodes);
            operand_to_wire(right, nodes);
        }
        Predicate::In { operand, .. } | Predicate::Like { operand, .. } => {
            operand_to_wire(operand, nodes);
        }
        Predicate::Call { arguments, .. } => {
            for argument in arguments {
                operand_to_wire(argument, nodes);
            }
        }
        Predicate::Const(_)
        | Predicate::IsNull { .. }
        | Predicate::Exists { .. }
        | Predicate::Spatial { .. }
        | Predicate::Contains { .. }
        | Predicate::BoolColumn(_)
        | Predicate::TextMatch { .. } => {}
    }
}

fn operand_to_wire(operand: &Operand, nodes: &mut Vec<pb::FilterNode>) {
    match operand {
        Operand::Literal(value) => push(
            nodes,
            Node::Literal(values_to_wire(std::slice::from_ref(value))),
        ),
        Operand::Column(access) => push(nodes, Node::Column(access_to_wire(access))),
        Operand::Arith { op, left, right } => {
            push(nodes, Node::Arith(arith_to_wire(*op).into()));
            operand_to_wire(left, nodes);
            operand_to_wire(right, nodes);
        }
        Operand::ArrayLength(access) => push(nodes, Node::ArrayLength(access_to_wire(access))),
    }
}

/// Decodes a filter from the flat list of its tree nodes.
struct NodeReader(vec::IntoIter<pb::FilterNode>);

impl NodeReader {
    fn next(&mut self) -> Result<Node, Malformed> {
        present("node", self.0.next().and_then(|node| node.node))
    }

    fn condition(&mut self, levels: usize) -> Result<Predicate, Malformed> {
        let levels = next_level(levels)?;
        Ok(match self.next()? {
            Node::Constant(truth) => Predicate::Const(truth),
            Node::And(count) => {
                let children = self.children(count, levels)?;
                if children.iter().any(|c| matches!(c, Predicate::And(_))) {
                    return Err(Malformed::new("and", "inside another"));
                }
                Predicate::And(children)
            }
            Node::Or(count) => {
                let children = self.children(count, levels)?;
                if children.iter().any(|c| matches!(c, Predicate::Or(_))) {
                    return Err(Malformed::new("or", "inside another"));
                }
                Predicate::Or(children)
            }
            Node::Not(pb::Done {}) => match self.condition(levels)? {
                Predicate::Const(_) | Predicate::Not(_) => {
                    return Err(Malformed::new("not", "of a constant or another one"));
                }
                child => Predicate::Not(Box::new(child)),
            },
            Node::Elements(wire) => self.elements(wire, levels)?,
            Node::Compare(op) => {
                let op = compare_from_wire(op)?;
                Predicate::Compare {
                    left: self.non_literal("compare", levels)?,
                    op,
                    right: self.operand(levels)?,
                }
            }
            Node::In(values) => Predicate::In {
                values: in_from_wire(values)?,
                operand: self.non_literal("in", levels)?,
            },
            Node::Like(pattern) => Predicate::Like {
                pattern: LikePattern::new(&pattern),
                operand: self.non_literal("like", levels)?,
            },
            Node::Regex(pattern) => self.regex(&pattern, levels)?,
            Node::Call(function) => self.call(function, levels)?,
            Node::IsNull(access) => Predicate::IsNull {
                access: access_from_wire(access, AllowedFields::AnyField)?,
            },
            Node::Exists(access) => Predicate::Exists {
                access: access_from_wire(access, AllowedFields::Scalars)?,
            },
            Node::Contains(pb::Contains {
                access,
                mode,
                values,
            }) => Predicate::Contains {
                access: access_from_wire(
                    present("contains.access", access)?,
                    AllowedFields::Scalars,
                )?,
                mode: mode_from_wire(mode)?,
                values: values_from_wire(present("contains.values", values)?)?,
            },
            Node::Spatial(wire) => spatial_from_wire(wire)?,
            Node::Truth(access) => {
                Predicate::BoolColumn(access_from_wire(access, AllowedFields::Scalars)?)
            }
            Node::TextMatch(wire) => text_match_from_wire(wire)?,
            Node::Literal(_) | Node::Column(_) | Node::Arith(_) | Node::ArrayLength(_) => {
                return Err(Malformed::new("node", "an operand in place of a condition"));
            }
        })
    }

    fn elements(&mut self, wire: pb::Elements, levels: usize) -> Result<Predicate, Malformed> {
        let array = present("elements.array", wire.array)?;
        let array = access_from_wire(array, AllowedFields::AnyField)?;
        if !array.data_type.is_array() || !array.path.is_empty() {
            return Err(Malformed::new("elements.array", "not an array"));
        }
        let quantifier = quantifier_from_wire(present("elements.quantifier", wire.quantifier)?);
        let predicate = self.condition(levels)?;
        let mut is_flat = true;
        predicate.visit_accesses(&mut |access| is_flat &= access.data_type.is_primitive());
        if !is_flat {
            return Err(Malformed::new("elements", "reads more than an element"));
        }
        Ok(Predicate::Elements {
            parent: FieldId(wire.parent),
            array,
            quantifier,
            predicate: Box::new(predicate),
        })
    }

    fn regex(&mut self, pattern: &str, levels: usize) -> Result<Predicate, Malformed> {
        let regex = Regex::new(pattern).map_err(|problem| Malformed::new("regex", problem))?;
        Ok(Predicate::Like {
            pattern: LikePattern::Regex(regex),
            operand: self.non_literal("regex", levels)?,
        })
    }

    fn call(&mut self, wire: pb::FilterFunction, levels: usize) -> Result<Predicate, Malformed> {
        let function = function_from_wire(wire)?;
        let arguments = (0..function.arity()).map(|_| self.operand(levels));
        let arguments = arguments.collect::<Result<_, _>>()?;
        Ok(Predicate::Call {
            function,
            arguments,
        })
    }

    fn children(&mut self, count: u32, levels: usize) -> Result<Vec<Predicate>, Malformed> {
        // Each child takes at least one node, so the count can't allocate more memory than the
        // message took.
        if count < 2 || count as usize > self.0.len() {
            return Err(Malformed::new("node", format!("has {count} children")));
        }
        let mut children = Vec::with_capacity(count as usize);
        for _ in 0..count {
            match self.condition(levels)? {
                Predicate::Const(_) => {
                    return Err(Malformed::new("constant", "inside another condition"));
                }
                child => children.push(child),
            }
        }
        Ok(children)
    }

    /// Reads the next operand, and fails if it is a literal.
    fn non_literal(&mut self, of: &str, levels: usize) -> Result<Operand, Malformed> {
        match self.operand(levels)? {
            Operand::Literal(_) => Err(Malformed::new(of, "a literal on the left")),
            operand => Ok(operand),
        }
    }

    fn operand(&mut self, levels: usize) -> Result<Operand, Malformed> {
        let levels = next_level(levels)?;
        Ok(match self.next()? {
            Node::Literal(values) => {
                let mut values = values_from_wire(values)?;
                match (values.pop(), values.pop()) {
                    (Some(value), None) => Operand::Literal(value),
                    _ => return Err(Malformed::new("literal", "not one value")),
                }
            }
            Node::Column(access) => {
                Operand::Column(access_from_wire(access, AllowedFields::Scalars)?)
            }
            Node::Arith(op) => {
                let op = arith_from_wire(op)?;
                let left = Box::new(self.operand(levels)?);
                let right = Box::new(self.operand(levels)?);
                if matches!(
                    (&*left, &*right),
                    (Operand::Literal(_), Operand::Literal(_))
                ) {
                    return Err(Malformed::new("arith", "of two literals"));
                }
                Operand::Arith { op, left, right }
            }
            Node::ArrayLength(access) => {
                Operand::ArrayLength(access_from_wire(access, AllowedFields::Scalars)?)
            }
            Node::Constant(_)
            | Node::And(_)
            | Node::Or(_)
            | Node::Not(_)
            | Node::Elements(_)
            | Node::Compare(_)
            | Node::In(_)
            | Node::Like(_)
            | Node::Regex(_)
            | Node::Call(_)
            | Node::IsNull(_)
            | Node::Exists(_)
            | Node::Spatial(_)
            | Node::Contains(_)
            | Node::Truth(_)
            | Node::TextMatch(_) => {
                return Err(Malformed::new("node", "a condition in place of an operand"));
            }
        })
    }
}

fn spatial_from_wire(wire: pb::Spatial) -> Result<Predicate, Malformed> {
    let pb::Spatial {
        access,
        function,
        geometry,
        metres,
    } = wire;
    let access = access_from_wire(present("spatial.access", access)?, AllowedFields::Scalars)?;
    if access.data_type != DataType::Geometry {
        return Err(Malformed::new("spatial.access", "not a geometry"));
    }
    let geometry = geometry.map(|bytes| Geometry::from_wkb(&bytes)).transpose();
    let geometry = geometry.map_err(|e| Malformed::new("spatial.geometry", e.to_string()))?;
    let condition = SpatialCondition::new(&function, geometry, metres)
        .map_err(|problem| Malformed::new("spatial.function", problem))?;
    let condition = condition.into();
    Ok(Predicate::Spatial { access, condition })
}

fn text_match_from_wire(wire: pb::TextMatch) -> Result<Predicate, Malformed> {
    let pb::TextMatch { access, text, mode } = wire;
    let access = present("text_match.access", access)?;
    let access = access_from_wire(access, AllowedFields::Scalars)?;
    if !access.data_type.is_text() {
        return Err(Malformed::new("text_match.access", "not a text"));
    }
    let mode = match present("text_match.mode", mode)? {
        Mode::Minimum(minimum) if (1..=MAX_MINIMUM_MATCH).contains(&minimum) => {
            MatchMode::Terms { minimum }
        }
        Mode::Minimum(other) => {
            return Err(Malformed::new("text_match.minimum", other.to_string()));
        }
        Mode::Distance(distance) if (1..=MAX_EDIT_DISTANCE).contains(&distance) => {
            MatchMode::Fuzzy { distance }
        }
        Mode::Distance(other) => {
            return Err(Malformed::new("text_match.distance", other.to_string()));
        }
        Mode::Slop(slop) => MatchMode::Phrase { slop },
    };
    Ok(Predicate::TextMatch { access, text, mode })
}
