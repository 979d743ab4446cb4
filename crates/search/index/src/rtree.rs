//! A packed R-tree over the bounds of geometries. It finds the rows that are near enough to pass a
//! spatial condition.
//!
//! The rows are in an order that keeps neighbours together. Each [`FANOUT`] consecutive nodes of a
//! level have one parent, so the file has no links, only rectangles.

use bytes::Bytes;
use holdfast_geometry::Bounds;

use crate::{
    BitSet,
    error::{BuildError, DamagedIndex},
    file::{Kind, Reader, Section, Writer, le_bytes},
};

const FANOUT: usize = 16;

mod tag {
    pub(super) const META: u32 = 1;
    pub(super) const ROWS: u32 = 2;
    pub(super) const RECTANGLES: u32 = 3;
}

/// Builds the index file for a segment of `rows` rows, from the bounds of those that have any.
///
/// # Errors
/// [`BuildError::TooLarge`].
pub fn build_rtree(rows: usize, mut entries: Vec<(u32, Bounds)>) -> Result<Vec<u8>, BuildError> {
    let count = |n: usize| u32::try_from(n).map_err(|_| BuildError::TooLarge { what: "rows" });
    let meta = [count(rows)?, count(entries.len())?];
    pack(&mut entries);
    let (order, mut level): (Vec<u32>, Vec<Bounds>) = entries.into_iter().unzip();
    let mut rectangles: Vec<f32> = Vec::new();
    loop {
        rectangles.extend(level.iter().flat_map(rounded_outwards));
        if level.len() <= 1 {
            break;
        }
        let parents = level.chunks(FANOUT);
        level = parents
            .filter_map(|children| children.iter().copied().reduce(Bounds::union))
            .collect();
    }
    let mut file = Writer::new(Kind::RTree);
    file.section(tag::META, le_bytes(&meta));
    file.section(tag::ROWS, le_bytes(&order));
    file.finish_with(tag::RECTANGLES, &rectangles)
}

/// Orders the entries by splitting them recursively along the longer side of their bounds. The
/// first part's size is a power of two, so each tree node covers exactly one part.
fn pack(entries: &mut [(u32, Bounds)]) {
    if entries.len() <= FANOUT {
        entries.sort_unstable_by_key(|(row, _)| *row);
        return;
    }
    let centre = |b: &Bounds| [0, 1].map(|axis| f64::midpoint(b.min[axis], b.max[axis]));
    let centres = entries.iter().map(|(_, b)| Bounds::of_point(centre(b)));
    let all = centres.reduce(Bounds::union).expect("there are entries");
    let axis = usize::from(all.max[1] - all.min[1] > all.max[0] - all.min[0]);
    let half = entries.len().next_power_of_two() / 2;
    entries.select_nth_unstable_by(half, |a, b| {
        let by_centre = centre(&a.1)[axis].total_cmp(&centre(&b.1)[axis]);
        by_centre.then(a.0.cmp(&b.0))
    });
    let (first, second) = entries.split_at_mut(half);
    pack(first);
    pack(second);
}

/// The smallest rectangle of `f32` that covers the bounds.
fn rounded_outwards(bounds: &Bounds) -> [f32; 4] {
    let down = |x: f64| match x as f32 {
        near if f64::from(near) > x => near.next_down(),
        near => near,
    };
    let [left, bottom] = bounds.min;
    let [right, top] = bounds.max;
    [down(left), down(bottom), -down(-right), -down(-top)]
}

/// An open index file.
pub struct RTreeIndex {
    segment_rows: usize,
    rows: Section<u32>,
    rectangles: Section<f32>,
    /// The first node of each level, from the rows up, and the end of the last.
    starts: Vec<usize>,
}

impl RTreeIndex {
    /// Opens the index file of a segment with `segment_rows` rows.
    ///
    /// # Errors
    /// The file is damaged, or belongs to another number of rows.
    pub fn open(bytes: Bytes, segment_rows: usize) -> Result<Self, DamagedIndex> {
        let file = Reader::open(bytes, Kind::RTree)?;
        let meta = file.array::<u32>(tag::META, "meta", 2)?;
        if meta.get()[0] as usize != segment_rows {
            return Err(meta.damaged(0, format!("the segment has {segment_rows} rows")));
        }
        let mut nodes = meta.get()[1] as usize;
        let rows = file.array::<u32>(tag::ROWS, "rows", nodes)?;
        rows.check_below(segment_rows)?;
        let mut starts = vec![0, nodes];
        let mut end = nodes;
        while nodes > 1 {
            nodes = nodes.div_ceil(FANOUT);
            end += nodes;
            starts.push(end);
        }
        Ok(Self {
            segment_rows,
            rows,
            rectangles: file.array(tag::RECTANGLES, "rectangles", 4 * end)?,
            starts,
        })
    }

    /// Returns the rows whose bounds intersect any of `windows`, plus a few near misses.
    pub fn candidates(&self, windows: &[Bounds]) -> BitSet {
        let mut found = BitSet::new(self.segment_rows);
        let (rectangles, _) = self.rectangles.get().as_chunks::<4>();
        let root = self.starts.len() - 2;
        let mut open = vec![(root, 0..FANOUT)];
        while let Some((level, nodes)) = open.pop() {
            let of_level = &rectangles[self.starts[level]..self.starts[level + 1]];
            for (node, rectangle) in nodes.clone().zip(&of_level[nodes.start..]) {
                let [left, bottom, right, top] = rectangle.map(f64::from);
                let bounds = Bounds {
                    min: [left, bottom],
                    max: [right, top],
                };
                if !windows.iter().any(|window| window.intersects(&bounds)) {
                    continue;
                }
                match level.checked_sub(1) {
                    Some(below) => open.push((below, node * FANOUT..(node + 1) * FANOUT)),
                    None => found.set(self.rows.get()[node] as usize),
                }
            }
        }
        found
    }
}

impl std::fmt::Debug for RTreeIndex {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RTreeIndex of {} geometries", self.rows.get().len())
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    const GOLDEN: &[u8] = include_bytes!("../testdata/rtree-v1.idx");

    fn found(index: &RTreeIndex, windows: &[Bounds]) -> Vec<usize> {
        index.candidates(windows).ones().collect()
    }

    #[test]
    fn it_finds_the_rows_that_a_scan_finds() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut rectangle = |size_max: u16| {
            let min = [0, 1].map(|_| f64::from(rng.random_range(-500..500_i16)));
            let max = min.map(|least| least + f64::from(rng.random_range(0..size_max)));
            Bounds { min, max }
        };
        for count in [0, 1, 16, 17, 256, 257, 5_000] {
            let entries: Vec<_> = (0..count).map(|i| (2 * i, rectangle(20))).collect();
            let rows = 2 * count as usize;
            let file = build_rtree(rows, entries.clone()).unwrap();
            let index = RTreeIndex::open(file.into(), rows).unwrap();
            for _ in 0..20 {
                let windows = [rectangle(600), rectangle(5)];
                let near = |bounds| windows.iter().any(|window| window.intersects(bounds));
                let scanned = entries.iter().filter(|(_, bounds)| near(bounds));
                let scanned: Vec<_> = scanned.map(|(row, _)| *row as usize).collect();
                assert_eq!(found(&index, &windows), scanned, "{count} rows");
            }
        }
    }

    #[test]
    fn rounding_loses_no_row() {
        for x in [0.1, -0.1, 1e-300, -1e300, f64::MAX] {
            let point = Bounds::of_point([x, -x]);
            let file = build_rtree(1, vec![(0, point)]).unwrap();
            let index = RTreeIndex::open(file.into(), 1).unwrap();
            assert_eq!(found(&index, &[point]), [0], "{x}");
        }
    }

    #[test]
    fn version_one_is_written_and_read() {
        let point = |row: u32| Bounds::of_point([f64::from(20 - row), 1.0]);
        let entries = (1..18).map(|row| (row, point(row))).collect();
        assert!(
            build_rtree(18, entries).unwrap() == GOLDEN,
            "the bytes have changed, which needs a new format version"
        );
        let index = RTreeIndex::open(Bytes::from_static(GOLDEN), 18).unwrap();
        assert_eq!(found(&index, &[point(1), point(9)]), [1, 9]);
        assert!(RTreeIndex::open(Bytes::from_static(GOLDEN), 19).is_err());
    }
}
