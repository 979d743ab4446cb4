//! The `st_…` functions: which fields they read, and the types of their arguments.

use std::sync::Arc;

use holdfast_geometry::{Geometry, SpatialCondition};
use holdfast_types::{DataType, Value};

use super::{Checker, Typed, literal};
use crate::{
    ast::{Expr, SpatialCall},
    error::ExprError,
    predicate::{Operand, Predicate},
};

impl Checker<'_> {
    pub(super) fn spatial(
        &self,
        at: usize,
        call: Box<SpatialCall<'_>>,
    ) -> Result<Typed, ExprError> {
        let SpatialCall {
            function,
            column,
            geometry,
            distance,
        } = *call;
        let column_at = column.at;
        let access = match self.typed(column)? {
            Typed::Operand(Operand::Column(access)) if access.data_type == DataType::Geometry => {
                access
            }
            other => {
                let wanted = match function {
                    SpatialCondition::DWITHIN => "ST_DWITHIN",
                    SpatialCondition::IS_VALID => "STIsValid",
                    _ => "spatial",
                };
                let wanted = format!("{wanted} operation are only supported on geometry fields");
                return Err(self.wrong_argument(column_at, &wanted, &other));
            }
        };
        let geometry = geometry.map(|text| self.geometry(text)).transpose()?;
        let metres = distance.map(|number| self.metres(number)).transpose()?;
        let condition = SpatialCondition::new(function, geometry, metres)
            .map_err(|problem| ExprError::new(at, problem))?;
        let condition = Arc::new(condition);
        Ok(Typed::Condition(Predicate::Spatial { access, condition }))
    }

    fn geometry(&self, text: Expr<'_>) -> Result<Geometry, ExprError> {
        let at = text.at;
        match self.typed(text)? {
            Typed::Const(Value::Str(text)) => Geometry::from_text(&text)
                .map_err(|error| ExprError::new(at, format!("invalid WKT: {error}"))),
            other => Err(self.wrong_argument(at, "the geometry must be a WKT string", &other)),
        }
    }

    fn metres(&self, number: Expr<'_>) -> Result<f64, ExprError> {
        let at = number.at;
        match self.typed(number)? {
            Typed::Const(Value::Int(metres)) => Ok(metres as f64),
            Typed::Const(Value::Float(metres)) => Ok(metres),
            other => {
                let wanted = "distance parameter must be a numeric value (int or float)";
                Err(self.wrong_argument(at, wanted, &other))
            }
        }
    }

    fn wrong_argument(&self, at: usize, wanted: &str, found: &Typed) -> ExprError {
        let found = match found {
            Typed::Const(value) => literal::describe(value),
            Typed::Operand(operand) => self.describe(operand),
            Typed::Condition(_) => "a condition".into(),
        };
        ExprError::new(at, format!("{wanted}, got: {found}"))
    }
}
