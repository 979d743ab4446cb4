//! Well-known binary, with the ISO's types for Z and M. An empty point has NaN for all its numbers.
//!
//! Either byte order is read, and so is PostGIS's extended form. Little-endian is written.

use crate::{
    check_crs,
    geometry::{Geometry, GeometryError, Kind, Layout, MAX_DEPTH, Node, Size},
};

const BIG_ENDIAN: u8 = 0;
const LITTLE_ENDIAN: u8 = 1;
/// A WKB type code is `kind + LAYOUT_STEP * layout`.
const LAYOUT_STEP: u32 = 1000;
/// The flags in a type of the extended form.
const HAS_Z: u32 = 1 << 31;
const HAS_M: u32 = 1 << 30;
const HAS_SRID: u32 = 1 << 29;

impl Geometry {
    /// Reads WKB. No count in it is trusted: memory grows only with the bytes that are there.
    ///
    /// # Errors
    /// The bytes are not WKB, or are beyond a limit.
    pub fn from_wkb(bytes: &[u8]) -> Result<Self, GeometryError> {
        let mut reader = Reader {
            rest: bytes,
            little_endian: true,
            layout: None,
            size: Size::default(),
        };
        let root = reader.geometry(None, 0)?;
        if !reader.rest.is_empty() {
            return Err(GeometryError::Malformed("bytes follow the geometry"));
        }
        Ok(Self {
            layout: reader.layout.unwrap_or(Layout::Xy),
            root,
        })
    }

    /// Encodes the geometry as WKB, the form in which it is stored.
    pub fn to_wkb(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(9 + 8 * self.root.numbers.len());
        write_geometry(&mut bytes, &self.root, self.layout);
        bytes
    }
}

struct Reader<'a> {
    rest: &'a [u8],
    /// The order that the last header named.
    little_endian: bool,
    /// The layout that the first header named.
    layout: Option<Layout>,
    size: Size,
}

impl Reader<'_> {
    /// Reads one geometry with its header, nested in `depth` collections.
    fn geometry(&mut self, wanted: Option<Kind>, depth: usize) -> Result<Node, GeometryError> {
        let (kind, layout) = self.header()?;
        if wanted.is_some_and(|wanted| wanted != kind) {
            return Err(GeometryError::Malformed("a member is of another kind"));
        }
        let mut node = Node::empty(kind);
        let mut members = |kind, depth| self.parts(|reader| reader.geometry(kind, depth));
        match kind {
            Kind::MultiPoint => node.parts = members(Some(Kind::Point), depth)?,
            Kind::MultiLineString => node.parts = members(Some(Kind::LineString), depth)?,
            Kind::MultiPolygon => node.parts = members(Some(Kind::Polygon), depth)?,
            Kind::Collection if depth == MAX_DEPTH => return Err(GeometryError::TooDeep),
            Kind::Collection => node.parts = members(None, depth + 1)?,
            Kind::Point => {
                self.numbers(layout, &mut node.numbers)?;
                if node.numbers.iter().all(|number| number.is_nan()) {
                    node.numbers.clear();
                } else {
                    self.accept_point(&node.numbers)?;
                }
            }
            Kind::LineString => node = self.line(layout, Layout::fault_of_line)?,
            Kind::Polygon => node.parts = self.parts(|r| r.line(layout, Layout::fault_of_ring))?,
        }
        Ok(node)
    }

    fn header(&mut self) -> Result<(Kind, Layout), GeometryError> {
        self.little_endian = match self.take::<1>()? {
            [LITTLE_ENDIAN] => true,
            [BIG_ENDIAN] => false,
            _ => return Err(GeometryError::Malformed("unknown byte order")),
        };
        let code = u32::from_le_bytes(self.take()?);
        if code & HAS_SRID != 0 {
            check_crs(&u32::from_le_bytes(self.take()?).to_string())?;
        }
        let flagged = u32::from(code & HAS_Z != 0) + 2 * u32::from(code & HAS_M != 0);
        let code = (code & !(HAS_Z | HAS_M | HAS_SRID)) + LAYOUT_STEP * flagged;
        let mut kinds = Kind::ALL.into_iter();
        let kind = kinds.find(|kind| *kind as u32 == code % LAYOUT_STEP);
        let layout = Layout::ALL.get((code / LAYOUT_STEP) as usize);
        let (Some(kind), Some(&layout)) = (kind, layout) else {
            return Err(GeometryError::Malformed("unknown type of geometry"));
        };
        if *self.layout.get_or_insert(layout) != layout {
            return Err(GeometryError::Malformed("the parts differ in Z or M"));
        }
        Ok((kind, layout))
    }

    fn parts(
        &mut self,
        part: impl Fn(&mut Self) -> Result<Node, GeometryError>,
    ) -> Result<Vec<Node>, GeometryError> {
        let mut parts = Vec::new();
        for _ in 0..u32::from_le_bytes(self.take()?) {
            self.size.add_part()?;
            parts.push(part(self)?);
        }
        Ok(parts)
    }

    fn line(
        &mut self,
        layout: Layout,
        fault: fn(Layout, &[f64]) -> Option<&'static str>,
    ) -> Result<Node, GeometryError> {
        let mut node = Node::empty(Kind::LineString);
        for _ in 0..u32::from_le_bytes(self.take()?) {
            let start = node.numbers.len();
            self.numbers(layout, &mut node.numbers)?;
            self.accept_point(&node.numbers[start..])?;
        }
        match fault(layout, &node.numbers) {
            Some(problem) => Err(GeometryError::Malformed(problem)),
            None => Ok(node),
        }
    }

    /// Appends the numbers of one point.
    fn numbers(&mut self, layout: Layout, numbers: &mut Vec<f64>) -> Result<(), GeometryError> {
        for _ in 0..layout.stride() {
            numbers.push(f64::from_le_bytes(self.take()?));
        }
        Ok(())
    }

    fn accept_point(&mut self, point: &[f64]) -> Result<(), GeometryError> {
        if !point.iter().all(|number| number.is_finite()) {
            return Err(GeometryError::Malformed("a coordinate is not finite"));
        }
        self.size.add_point(point)
    }

    /// The bytes of the next number, least significant first.
    fn take<const N: usize>(&mut self) -> Result<[u8; N], GeometryError> {
        let Some((bytes, rest)) = self.rest.split_first_chunk::<N>() else {
            return Err(GeometryError::Malformed("it ends too early"));
        };
        self.rest = rest;
        let mut bytes = *bytes;
        if !self.little_endian {
            bytes.reverse();
        }
        Ok(bytes)
    }
}

fn write_geometry(bytes: &mut Vec<u8>, node: &Node, layout: Layout) {
    bytes.push(LITTLE_ENDIAN);
    bytes.extend((node.kind as u32 + LAYOUT_STEP * layout as u32).to_le_bytes());
    match node.kind {
        Kind::Point if node.numbers.is_empty() => {
            write_numbers(bytes, &[f64::NAN; 4][..layout.stride()]);
        }
        Kind::Point => write_numbers(bytes, &node.numbers),
        Kind::LineString => write_line(bytes, node, layout),
        Kind::Polygon => {
            write_count(bytes, node.parts.len());
            for ring in &node.parts {
                write_line(bytes, ring, layout);
            }
        }
        Kind::MultiPoint | Kind::MultiLineString | Kind::MultiPolygon | Kind::Collection => {
            write_count(bytes, node.parts.len());
            for member in &node.parts {
                write_geometry(bytes, member, layout);
            }
        }
    }
}

fn write_line(bytes: &mut Vec<u8>, line: &Node, layout: Layout) {
    write_count(bytes, line.numbers.len() / layout.stride());
    write_numbers(bytes, &line.numbers);
}

/// Appends a count, which is never above `MAX_POINTS`.
fn write_count(bytes: &mut Vec<u8>, count: usize) {
    bytes.extend((count as u32).to_le_bytes());
}

fn write_numbers(bytes: &mut Vec<u8>, numbers: &[f64]) {
    bytes.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
}
