//! A geometry in memory, its limits, and the rules that hold whichever form it was read from.

/// The longest text that is parsed. Any geometry within the other limits prints as a shorter text.
pub const MAX_TEXT_BYTES: usize = 32 << 20;
/// The most points of one geometry. Each ring and each member of a collection counts as one more.
pub const MAX_POINTS: usize = 250_000;
/// The maximum nesting depth of geometry collections.
pub const MAX_DEPTH: usize = 32;

/// The most characters that a number between 1e-5 and 1e21 is printed with, including separators.
const NUMBER_CHARS: f64 = 26.0;

/// Why a text or bytes are not a geometry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GeometryError {
    /// The text is not WKT.
    #[error(
        "syntax error: {problem} at character {at}; \
         write a geometry as WKT, like POINT (1 2) or POLYGON ((0 0, 1 0, 1 1, 0 0))"
    )]
    Syntax {
        /// What is wrong.
        problem: String,
        /// The position of the character, counted from 1.
        at: usize,
    },
    /// The bytes are not WKB.
    #[error("malformed WKB: {0}")]
    Malformed(&'static str),
    /// The text begins like GeoJSON, but is not a GeoJSON geometry.
    #[error("syntax error: it is not a GeoJSON geometry: {0}")]
    GeoJson(String),
    /// The input names a coordinate system other than longitude and latitude, which a field can't
    /// store.
    #[error(
        "its coordinate system is {0}, and distances need longitude and latitude: convert it to \
         EPSG:4326 (to_crs(4326) in GeoPandas), or write plain WKT to keep the numbers as they are"
    )]
    Crs(String),
    /// The text is longer than [`MAX_TEXT_BYTES`].
    #[error("the text has {0} bytes, and a geometry may have {MAX_TEXT_BYTES}; simplify it")]
    TooLong(usize),
    /// The geometry has more than [`MAX_POINTS`] points.
    #[error("a geometry may have {MAX_POINTS} points and parts; simplify it or divide it")]
    TooManyPoints,
    /// Collections are nested deeper than [`MAX_DEPTH`].
    #[error("geometry collections may be nested {MAX_DEPTH} deep; flatten them")]
    TooDeep,
}

/// Converts WKT to the WKB that is stored.
///
/// # Errors
/// The text is not WKT, or is beyond a limit.
pub fn wkt_to_wkb(text: &str) -> Result<Vec<u8>, GeometryError> {
    Ok(Geometry::from_wkt(text)?.to_wkb())
}

/// Converts stored WKB to WKT, formatted as Milvus prints it.
///
/// # Errors
/// The bytes are not WKB, or are beyond a limit.
pub fn wkb_to_wkt(bytes: &[u8]) -> Result<String, GeometryError> {
    Ok(Geometry::from_wkb(bytes)?.to_string())
}

/// A geometry of the OGC's simple features. `Display` prints it as WKT.
///
/// Its numbers are finite, its lines have two points or none, and its rings are closed. It need not
/// be valid: a polygon may cross itself.
#[derive(Clone, Debug, PartialEq)]
pub struct Geometry {
    pub(crate) layout: Layout,
    pub(crate) root: Node,
}

impl Geometry {
    /// The geometry itself, as the start of a walk through its parts.
    pub fn root(&self) -> Part<'_> {
        Part {
            node: &self.root,
            stride: self.layout.stride(),
        }
    }

    /// The smallest rectangle around all points; `None` if there are none.
    pub fn bounds(&self) -> Option<Bounds> {
        self.root().bounds()
    }
}

/// A geometry, a member of a collection, or a ring of a polygon, in the plane: without Z and M.
#[derive(Clone, Copy, Debug)]
pub struct Part<'a> {
    node: &'a Node,
    stride: usize,
}

impl<'a> Part<'a> {
    /// The kind of this part. A ring is a [`Kind::LineString`].
    pub fn kind(self) -> Kind {
        self.node.kind
    }

    /// The X and Y of a point or of the points of a line. Other kinds have none of their own.
    pub fn points(self) -> impl ExactSizeIterator<Item = [f64; 2]> + 'a {
        let points = self.node.numbers.chunks_exact(self.stride);
        points.map(|point| [point[0], point[1]])
    }

    /// The members of a collection, or the rings of a polygon with the outer one first.
    pub fn parts(self) -> impl ExactSizeIterator<Item = Part<'a>> + 'a {
        let stride = self.stride;
        let parts = self.node.parts.iter();
        parts.map(move |node| Part { node, stride })
    }

    fn bounds(self) -> Option<Bounds> {
        let points = self.points().map(Bounds::of_point);
        let parts = self.parts().filter_map(Part::bounds);
        points.chain(parts).reduce(Bounds::union)
    }
}

/// The kinds of geometry, with their numbers in WKB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// One position.
    Point = 1,
    /// Positions joined by straight lines.
    LineString = 2,
    /// The area within an outer ring, minus the areas within the inner rings.
    Polygon = 3,
    /// Any number of points.
    MultiPoint = 4,
    /// Any number of lines.
    MultiLineString = 5,
    /// Any number of polygons.
    MultiPolygon = 6,
    /// Any number of geometries of any kind.
    Collection = 7,
}

impl Kind {
    pub(crate) const ALL: [Self; 7] = [
        Self::Point,
        Self::LineString,
        Self::Polygon,
        Self::MultiPoint,
        Self::MultiLineString,
        Self::MultiPolygon,
        Self::Collection,
    ];

    /// The kind's keyword in WKT.
    pub fn name(self) -> &'static str {
        match self {
            Self::Point => "POINT",
            Self::LineString => "LINESTRING",
            Self::Polygon => "POLYGON",
            Self::MultiPoint => "MULTIPOINT",
            Self::MultiLineString => "MULTILINESTRING",
            Self::MultiPolygon => "MULTIPOLYGON",
            Self::Collection => "GEOMETRYCOLLECTION",
        }
    }
}

/// An axis-aligned rectangle, including its edges.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Bounds {
    /// The least X and Y.
    pub min: [f64; 2],
    /// The greatest X and Y.
    pub max: [f64; 2],
}

impl Bounds {
    /// The rectangle that is only this point.
    pub fn of_point(point: [f64; 2]) -> Self {
        Self {
            min: point,
            max: point,
        }
    }

    /// The smallest rectangle around both.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self {
            min: [0, 1].map(|axis| self.min[axis].min(other.min[axis])),
            max: [0, 1].map(|axis| self.max[axis].max(other.max[axis])),
        }
    }

    /// Whether the two rectangles have a point in common.
    pub fn intersects(&self, other: &Self) -> bool {
        (0..2).all(|axis| self.min[axis] <= other.max[axis] && other.min[axis] <= self.max[axis])
    }

    /// Whether all points of `other` are in this one.
    pub fn covers(&self, other: &Self) -> bool {
        (0..2).all(|axis| self.min[axis] <= other.min[axis] && other.max[axis] <= self.max[axis])
    }
}

/// Which coordinates each point has. All parts of a geometry share one layout. The discriminants
/// are the thousands digit of a WKB type code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    Xy = 0,
    Xyz = 1,
    Xym = 2,
    Xyzm = 3,
}

impl Layout {
    pub(crate) const ALL: [Self; 4] = [Self::Xy, Self::Xyz, Self::Xym, Self::Xyzm];

    pub(crate) fn stride(self) -> usize {
        match self {
            Self::Xy => 2,
            Self::Xyz | Self::Xym => 3,
            Self::Xyzm => 4,
        }
    }

    /// What follows the keyword in WKT.
    pub(crate) fn suffix(self) -> &'static str {
        match self {
            Self::Xy => "",
            Self::Xyz => "Z",
            Self::Xym => "M",
            Self::Xyzm => "ZM",
        }
    }

    /// Returns why these coordinates are not a valid line, or `None` if they are.
    pub(crate) fn fault_of_line(self, numbers: &[f64]) -> Option<&'static str> {
        (numbers.len() == self.stride())
            .then_some("non-empty linestring with only one point, the minimum is 2")
    }

    /// Returns why these coordinates are not a valid ring, or `None` if they are. M may differ
    /// between the first and last point.
    pub(crate) fn fault_of_ring(self, numbers: &[f64]) -> Option<&'static str> {
        if numbers.len() < 4 * self.stride() {
            return Some("polygon ring doesn't have enough points, the minimum is 4");
        }
        let compared = match self {
            Self::Xy | Self::Xym => 2,
            Self::Xyz | Self::Xyzm => 3,
        };
        let last = &numbers[numbers.len() - self.stride()..];
        (numbers[..compared] != last[..compared])
            .then_some("polygon ring not closed, its first and last point must be the same")
    }
}

/// A point or a line has numbers, any other kind has parts. An empty one has neither.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Node {
    pub(crate) kind: Kind,
    pub(crate) numbers: Vec<f64>,
    pub(crate) parts: Vec<Node>,
}

impl Node {
    pub(crate) fn empty(kind: Kind) -> Self {
        Self {
            kind,
            numbers: Vec::new(),
            parts: Vec::new(),
        }
    }
}

/// Counts points towards [`MAX_POINTS`] while a geometry is parsed. The WKT and WKB readers count
/// alike, so that they accept the same geometries.
#[derive(Debug, Default)]
pub(crate) struct Size(usize);

impl Size {
    pub(crate) fn add_part(&mut self) -> Result<(), GeometryError> {
        self.add(1)
    }

    /// Counts a point. Numbers are printed without an exponent, so `1e300` counts as many points,
    /// in proportion to its printed length.
    pub(crate) fn add_point(&mut self, numbers: &[f64]) -> Result<(), GeometryError> {
        let long = numbers
            .iter()
            .map(|number| number.abs())
            .filter(|size| *size != 0.0 && !(1e-5..1e21).contains(size));
        let extra: f64 = long.map(|size| size.log10().abs() / NUMBER_CHARS).sum();
        self.add(1 + (extra / 4.0).ceil() as usize)
    }

    fn add(&mut self, points: usize) -> Result<(), GeometryError> {
        self.0 += points;
        if self.0 > MAX_POINTS {
            return Err(GeometryError::TooManyPoints);
        }
        Ok(())
    }
}
