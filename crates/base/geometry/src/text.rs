//! The texts that tools write for a geometry: WKT with or without an SRID, hexadecimal WKB, and GeoJSON.

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::geometry::{Geometry, GeometryError, Kind, MAX_POINTS, MAX_TEXT_BYTES};

/// The codes of WGS 84, ETRS89 and NAD83 in degrees, and 0, which PostGIS uses for an unknown
/// coordinate system.
const LONGITUDE_LATITUDE: [&str; 7] = ["4326", "4979", "CRS84", "CRS84h", "4258", "4269", "0"];
/// The most characters of a name or a cause that an error repeats.
const QUOTED_CHARS: usize = 100;

impl Geometry {
    /// Parses WKT, hexadecimal WKB or GeoJSON. The first characters determine the format.
    ///
    /// # Errors
    /// Fails if the text is in none of these formats, names an unsupported coordinate system, or
    /// exceeds a limit.
    pub fn from_text(text: &str) -> Result<Self, GeometryError> {
        if text.len() > MAX_TEXT_BYTES {
            return Err(GeometryError::TooLong(text.len()));
        }
        let trimmed = text.trim();
        if trimmed.starts_with('{') {
            return from_geojson(trimmed);
        }
        if let Some(bytes) = from_hex(trimmed) {
            return Self::from_wkb(&bytes);
        }
        if let Some((start, rest)) = trimmed.split_at_checked("SRID=".len())
            && start.eq_ignore_ascii_case("SRID=")
            && let Some((srid, wkt)) = rest.split_once(';')
        {
            check_crs(srid)?;
            return Self::from_wkt(wkt);
        }
        Self::from_wkt(text)
    }
}

/// Checks the name of a coordinate system, such as `4326`, `EPSG:4326` or `OGC:CRS84`.
///
/// # Errors
/// Fails unless the system is known to use longitude and latitude.
pub fn check_crs(name: &str) -> Result<(), GeometryError> {
    let code = name.rsplit([':', '/']).next().unwrap_or(name);
    if LONGITUDE_LATITUDE.contains(&code.trim()) {
        Ok(())
    } else {
        Err(GeometryError::Crs(quoted(name)))
    }
}

/// Checks the text of the member `crs` of a GeoJSON object.
///
/// # Errors
/// As [`check_crs`].
pub fn check_geojson_crs(crs: &str) -> Result<(), GeometryError> {
    #[derive(Deserialize)]
    struct Crs {
        properties: Named,
    }
    #[derive(Deserialize)]
    struct Named {
        name: String,
    }
    match serde_json::from_str::<Option<Crs>>(crs) {
        Ok(crs) => crs.map_or(Ok(()), |crs| check_crs(&crs.properties.name)),
        Err(_) => Err(GeometryError::Crs(quoted(crs))),
    }
}

fn quoted(text: &str) -> String {
    text.chars().take(QUOTED_CHARS).collect()
}

/// Decodes a text that begins like hexadecimal WKB, with or without Postgres's `\x` prefix.
fn from_hex(text: &str) -> Option<Vec<u8>> {
    let text = text.strip_prefix("\\x").unwrap_or(text);
    let (pairs @ [[b'0', b'0' | b'1'], ..], []) = text.as_bytes().as_chunks::<2>() else {
        return None;
    };
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let byte = |[high, low]: &[u8; 2]| u8::try_from(16 * digit(*high)? + digit(*low)?).ok();
    pairs.iter().map(byte).collect()
}

/// A geometry of RFC 7946.
#[derive(Deserialize)]
struct GeoJson<'a> {
    r#type: &'a str,
    #[serde(borrow)]
    coordinates: Option<&'a RawValue>,
    #[serde(borrow)]
    geometries: Option<Vec<GeoJson<'a>>>,
    #[serde(borrow)]
    crs: Option<&'a RawValue>,
}

/// Parses GeoJSON by translating it to WKT, whose reader enforces the rules and limits.
fn from_geojson(text: &str) -> Result<Geometry, GeometryError> {
    if text.matches('{').count() > MAX_POINTS {
        return Err(GeometryError::TooManyPoints);
    }
    let object: GeoJson = serde_json::from_str(text)
        .map_err(|error| GeometryError::GeoJson(quoted(&error.to_string())))?;
    let mut wkt = String::new();
    object.write(&mut wkt)?;
    Geometry::from_wkt(&wkt).map_err(|error| match error {
        GeometryError::Syntax { problem, .. } => GeometryError::GeoJson(problem),
        other => other,
    })
}

impl GeoJson<'_> {
    /// Appends the geometry as WKT. The JSON parser has already limited the depth of the recursion.
    fn write(&self, wkt: &mut String) -> Result<(), GeometryError> {
        self.crs
            .map_or(Ok(()), |crs| check_geojson_crs(crs.get()))?;
        let wrong =
            |problem: &str| GeometryError::GeoJson(format!("{} {problem}", quoted(self.r#type)));
        let mut kinds = Kind::ALL.into_iter();
        let kind = kinds.find(|kind| kind.name().eq_ignore_ascii_case(self.r#type));
        let kind = kind.ok_or_else(|| wrong("is not a type of geometry"))?;
        wkt.extend([kind.name(), " "]);
        let levels = match kind {
            Kind::Point | Kind::LineString | Kind::MultiPoint => 1,
            Kind::Polygon | Kind::MultiLineString => 2,
            Kind::MultiPolygon => 3,
            Kind::Collection => {
                let members = self
                    .geometries
                    .as_ref()
                    .ok_or_else(|| wrong("has no geometries"))?;
                for (at, member) in members.iter().enumerate() {
                    wkt.push(if at == 0 { '(' } else { ',' });
                    member.write(wkt)?;
                }
                wkt.push_str(if members.is_empty() { "EMPTY" } else { ")" });
                return Ok(());
            }
        };
        let lists = self
            .coordinates
            .ok_or_else(|| wrong("has no coordinates"))?;
        // Only the position of a single point has parentheses of its own.
        let positions = levels + usize::from(kind != Kind::Point);
        write_coordinates(wkt, lists.get(), levels, positions)
            .ok_or_else(|| wrong("needs other lists of numbers as its coordinates"))
    }
}

/// Writes JSON lists whose first `levels` get parentheses, and whose numbers are at the depth `positions`.
fn write_coordinates(wkt: &mut String, lists: &str, levels: usize, positions: usize) -> Option<()> {
    let mut rest = lists
        .chars()
        .filter(|c| !c.is_ascii_whitespace())
        .peekable();
    let mut depth = 0;
    while let Some(next) = rest.next() {
        match next {
            '[' if rest.next_if_eq(&']').is_some() => wkt.push_str("EMPTY"),
            '[' => {
                depth += 1;
                wkt.extend((depth <= levels).then_some('('));
            }
            ']' => {
                wkt.extend((depth <= levels).then_some(')'));
                depth -= 1;
            }
            ',' => wkt.push(if depth == positions { ' ' } else { ',' }),
            '0'..='9' | '-' | '+' | '.' | 'e' | 'E' if depth == positions => wkt.push(next),
            _ => return None,
        }
    }
    Some(())
}
