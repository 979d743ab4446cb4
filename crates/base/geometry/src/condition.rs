//! What a filter can ask about the geometry of a row.

use crate::geometry::{Geometry, Kind};

/// One of the `st_…` functions, with its arguments.
#[derive(Clone, Debug, PartialEq)]
pub enum SpatialCondition {
    /// The geometry of the row has this relation to the given one.
    Relates(Relation, Geometry),
    /// The row's geometry is within `metres` of `point`. X is the longitude and Y the latitude.
    DWithin {
        /// A [`Kind::Point`].
        point: Geometry,
        /// Finite and not negative.
        metres: f64,
    },
    /// The row's geometry is valid by the rules of the OGC's simple features.
    IsValid,
}

impl SpatialCondition {
    /// The name of [`Self::DWithin`] in a filter.
    pub const DWITHIN: &str = "st_dwithin";
    /// The name of [`Self::IsValid`] in a filter.
    pub const IS_VALID: &str = "st_isvalid";

    /// Returns the canonical name of the spatial function `word`, ignoring case, or `None` if there
    /// is no such function.
    pub fn function_named(word: &str) -> Option<&'static str> {
        let relations = Relation::ALL.map(Relation::name);
        let mut names = relations.into_iter().chain([Self::DWITHIN, Self::IS_VALID]);
        names.find(|name| name.eq_ignore_ascii_case(word))
    }

    /// Builds a condition from a function name and the arguments that follow the field name.
    ///
    /// # Errors
    /// What is wrong with the name or the arguments.
    pub fn new(
        function: &str,
        geometry: Option<Geometry>,
        metres: Option<f64>,
    ) -> Result<Self, String> {
        let relation = Relation::ALL.into_iter().find(|r| r.name() == function);
        match (function, relation, geometry, metres) {
            (_, Some(relation), Some(geometry), None) => Ok(Self::Relates(relation, geometry)),
            (_, Some(_), ..) => Err(format!(
                "{function} takes a field and a geometry, as in {function}(place, 'POINT (1 2)')"
            )),
            (Self::DWITHIN, _, Some(point), Some(metres)) => match point.root().kind() {
                _ if !(metres >= 0.0 && metres.is_finite()) => Err(format!(
                    "distance parameter must be non-negative, got: {metres}"
                )),
                Kind::Point => Ok(Self::DWithin { point, metres }),
                other => Err(format!(
                    "{function} only supports POINT geometry, not {}",
                    other.name()
                )),
            },
            (Self::DWITHIN, ..) => Err(format!(
                "{function} takes a field, a point and a distance in metres, as in {function}(place, 'POINT (1 2)', 500)"
            )),
            (Self::IS_VALID, _, None, None) => Ok(Self::IsValid),
            (Self::IS_VALID, ..) => Err(format!("{function} takes only a field")),
            _ => Err("there is no such spatial function".to_owned()),
        }
    }

    /// The arguments of [`Self::new`] that give this condition.
    pub fn call(&self) -> (&'static str, Option<&Geometry>, Option<f64>) {
        match self {
            Self::Relates(relation, geometry) => (relation.name(), Some(geometry), None),
            Self::DWithin { point, metres } => (Self::DWITHIN, Some(point), Some(*metres)),
            Self::IsValid => (Self::IS_VALID, None, None),
        }
    }
}

/// How the geometry of a row relates to another one, in the terms of DE-9IM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// The geometries are the same set of points.
    Equals,
    /// The geometries meet, but their interiors don't.
    Touches,
    /// The geometries and their intersection have the same dimension, and neither covers the other.
    Overlaps,
    /// The interiors meet in fewer dimensions than the larger geometry has, and neither covers the
    /// other.
    Crosses,
    /// The row covers the other, and their interiors meet.
    Contains,
    /// The geometries have a point in common.
    Intersects,
    /// The other covers the row, and their interiors meet.
    Within,
}

impl Relation {
    /// Every relation.
    pub const ALL: [Self; 7] = [
        Self::Equals,
        Self::Touches,
        Self::Overlaps,
        Self::Crosses,
        Self::Contains,
        Self::Intersects,
        Self::Within,
    ];

    /// The relation's function name in a filter.
    pub fn name(self) -> &'static str {
        match self {
            Self::Equals => "st_equals",
            Self::Touches => "st_touches",
            Self::Overlaps => "st_overlaps",
            Self::Crosses => "st_crosses",
            Self::Contains => "st_contains",
            Self::Intersects => "st_intersects",
            Self::Within => "st_within",
        }
    }
}
