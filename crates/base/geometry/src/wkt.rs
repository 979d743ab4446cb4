//! Well-known text, in the dialect of Milvus and PostGIS.
//!
//! Keywords have any case. `Z`, `M` or `ZM` may follow one, with or without a space; otherwise three
//! numbers are X, Y and Z, and four are X, Y, Z and M. Any member of a collection may be `EMPTY`.

use std::fmt::{self, Display, Formatter};

use crate::geometry::{
    Geometry, GeometryError, Kind, Layout, MAX_DEPTH, MAX_TEXT_BYTES, Node, Size,
};

/// The most characters of the text that an error repeats.
const QUOTED_CHARS: usize = 24;

impl Geometry {
    /// Reads WKT, in time and memory that are linear in what it accepts.
    ///
    /// # Errors
    /// The text is not WKT, or is beyond a limit.
    pub fn from_wkt(text: &str) -> Result<Self, GeometryError> {
        if text.len() > MAX_TEXT_BYTES {
            return Err(GeometryError::TooLong(text.len()));
        }
        let mut reader = Reader {
            text,
            at: 0,
            layout: None,
            size: Size::default(),
        };
        let root = reader.geometry(0)?;
        if reader.peek().is_some() {
            return Err(reader.unexpected("the end"));
        }
        Ok(Self {
            layout: reader.layout.unwrap_or(Layout::Xy),
            root,
        })
    }
}

struct Reader<'a> {
    text: &'a str,
    /// The byte offset of the next character. All text before it is ASCII.
    at: usize,
    /// Known from the first suffix or the first point.
    layout: Option<Layout>,
    size: Size,
}

impl<'a> Reader<'a> {
    /// Reads one geometry with its keyword, nested in `depth` collections.
    fn geometry(&mut self, depth: usize) -> Result<Node, GeometryError> {
        let kind = self.keyword()?;
        if kind == Kind::Collection && depth == MAX_DEPTH {
            return Err(GeometryError::TooDeep);
        }
        self.body(kind, depth)
    }

    fn keyword(&mut self) -> Result<Kind, GeometryError> {
        let word = self.next_word();
        let known = Kind::ALL.into_iter().find_map(|kind| {
            let (name, suffix) = word.split_at_checked(kind.name().len())?;
            let layout = layout_named(suffix)?;
            name.eq_ignore_ascii_case(kind.name())
                .then_some((kind, layout))
        });
        let Some((kind, mut layout)) = known else {
            return Err(self.unexpected("a kind of geometry"));
        };
        self.at += word.len();
        if layout == Layout::Xy {
            let word = self.next_word();
            if let Some(named) = layout_named(word) {
                layout = named;
                self.at += word.len();
            }
        }
        if layout != Layout::Xy && *self.layout.get_or_insert(layout) != layout {
            return Err(self.error("mixed dimensionality, the parts differ in Z or M"));
        }
        Ok(kind)
    }

    fn body(&mut self, kind: Kind, depth: usize) -> Result<Node, GeometryError> {
        let mut node = Node::empty(kind);
        let word = self.next_word();
        if word.eq_ignore_ascii_case("EMPTY") {
            self.at += word.len();
            return Ok(node);
        }
        match kind {
            Kind::Point => {
                self.expect(b'(', "'(' or EMPTY")?;
                self.point(&mut node.numbers)?;
                self.expect(b')', "')'")?;
            }
            Kind::LineString => node = self.line(Layout::fault_of_line)?,
            Kind::Polygon => node.parts = self.parts(|r| r.line(Layout::fault_of_ring))?,
            Kind::MultiPoint => node.parts = self.parts(Self::member_point)?,
            Kind::MultiLineString => {
                node.parts = self.parts(|r| r.body(Kind::LineString, depth))?;
            }
            Kind::MultiPolygon => node.parts = self.parts(|r| r.body(Kind::Polygon, depth))?,
            Kind::Collection => node.parts = self.parts(|r| r.geometry(depth + 1))?,
        }
        Ok(node)
    }

    fn parts(
        &mut self,
        part: impl Fn(&mut Self) -> Result<Node, GeometryError>,
    ) -> Result<Vec<Node>, GeometryError> {
        let mut parts = Vec::new();
        self.list(|reader| {
            reader.size.add_part()?;
            parts.push(part(reader)?);
            Ok(())
        })?;
        Ok(parts)
    }

    /// A point of a `MULTIPOINT`, which needs no parentheses.
    fn member_point(&mut self) -> Result<Node, GeometryError> {
        if !self.peek().is_some_and(starts_number) {
            return self.body(Kind::Point, 0);
        }
        let mut node = Node::empty(Kind::Point);
        self.point(&mut node.numbers)?;
        Ok(node)
    }

    fn line(
        &mut self,
        fault: fn(Layout, &[f64]) -> Option<&'static str>,
    ) -> Result<Node, GeometryError> {
        let mut node = Node::empty(Kind::LineString);
        self.list(|reader| reader.point(&mut node.numbers))?;
        match self.layout.and_then(|layout| fault(layout, &node.numbers)) {
            Some(problem) => Err(self.error(problem)),
            None => Ok(node),
        }
    }

    /// One item or more, in parentheses, with commas between them.
    fn list(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<(), GeometryError>,
    ) -> Result<(), GeometryError> {
        self.expect(b'(', "'('")?;
        item(self)?;
        while self.peek() == Some(b',') {
            self.at += 1;
            item(self)?;
        }
        self.expect(b')', "',' or ')'")
    }

    fn point(&mut self, numbers: &mut Vec<f64>) -> Result<(), GeometryError> {
        let start = numbers.len();
        while numbers.len() < start + 2 || self.peek().is_some_and(starts_number) {
            if numbers.len() == start + 4 {
                return Err(self.error("too many coordinates, a point has at most 4"));
            }
            numbers.push(self.number()?);
        }
        let point = &numbers[start..];
        let layout = *self.layout.get_or_insert(match point.len() {
            2 => Layout::Xy,
            3 => Layout::Xyz,
            _ => Layout::Xyzm,
        });
        if point.len() != layout.stride() {
            return Err(self.error(format!(
                "mixed dimensionality, expecting {} coordinates but got {}",
                layout.stride(),
                point.len()
            )));
        }
        self.size.add_point(point)
    }

    fn number(&mut self) -> Result<f64, GeometryError> {
        let digits = self.next_while(|c| starts_number(c) || matches!(c, b'e' | b'E' | b'+'));
        match digits.parse::<f64>() {
            Ok(number) if number.is_finite() && !digits.starts_with('+') => {
                self.at += digits.len();
                Ok(number)
            }
            _ => Err(self.unexpected("a finite number")),
        }
    }

    fn expect(&mut self, wanted: u8, described: &str) -> Result<(), GeometryError> {
        if self.peek() != Some(wanted) {
            return Err(self.unexpected(described));
        }
        self.at += 1;
        Ok(())
    }

    /// Skips white space, and returns the byte after it.
    fn peek(&mut self) -> Option<u8> {
        let rest = self.text[self.at..].trim_ascii_start();
        self.at = self.text.len() - rest.len();
        rest.bytes().next()
    }

    fn next_word(&mut self) -> &'a str {
        self.next_while(|c| c.is_ascii_alphabetic())
    }

    /// The next characters that `belongs` accepts, which must be ASCII. They are not consumed.
    fn next_while(&mut self, belongs: impl Fn(u8) -> bool) -> &'a str {
        self.peek();
        let text = self.text;
        let rest = &text[self.at..];
        &rest[..rest.bytes().take_while(|c| belongs(*c)).count()]
    }

    fn unexpected(&self, wanted: &str) -> GeometryError {
        let found: String = self.text[self.at..].chars().take(QUOTED_CHARS).collect();
        if found.is_empty() {
            return self.error(format!("unexpected end, expecting {wanted}"));
        }
        self.error(format!("unexpected {found:?}, expecting {wanted}"))
    }

    fn error(&self, problem: impl Into<String>) -> GeometryError {
        GeometryError::Syntax {
            problem: problem.into(),
            at: self.at + 1,
        }
    }
}

fn starts_number(c: u8) -> bool {
    c.is_ascii_digit() || matches!(c, b'-' | b'.')
}

fn layout_named(suffix: &str) -> Option<Layout> {
    let mut layouts = Layout::ALL.into_iter();
    layouts.find(|layout| layout.suffix().eq_ignore_ascii_case(suffix))
}

/// Numbers get the fewest digits that read back as the same number, and no exponent.
impl Display for Geometry {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        print_geometry(f, &self.root, self.layout)
    }
}

fn print_geometry(f: &mut Formatter<'_>, node: &Node, layout: Layout) -> fmt::Result {
    write!(f, "{} ", node.kind.name())?;
    if layout != Layout::Xy {
        write!(f, "{} ", layout.suffix())?;
    }
    print_body(f, node, layout)
}

fn print_body(f: &mut Formatter<'_>, node: &Node, layout: Layout) -> fmt::Result {
    if node.numbers.is_empty() && node.parts.is_empty() {
        return f.write_str("EMPTY");
    }
    f.write_str("(")?;
    print_points(f, &node.numbers, layout)?;
    for (i, part) in node.parts.iter().enumerate() {
        if i > 0 {
            f.write_str(", ")?;
        }
        if node.kind == Kind::Collection {
            print_geometry(f, part, layout)?;
        } else if node.kind == Kind::MultiPoint && !part.numbers.is_empty() {
            print_points(f, &part.numbers, layout)?;
        } else {
            print_body(f, part, layout)?;
        }
    }
    f.write_str(")")
}

fn print_points(f: &mut Formatter<'_>, numbers: &[f64], layout: Layout) -> fmt::Result {
    for (i, number) in numbers.iter().enumerate() {
        let separator = match (i, i % layout.stride()) {
            (0, _) => "",
            (_, 0) => ", ",
            _ => " ",
        };
        write!(f, "{separator}{number}")?;
    }
    Ok(())
}
