//! Balanced k-means over the 8-bit codes of the rows.
//!
//! 1. The rows are cut in two by 2-means, again and again, until there are enough lists.
//! 2. A few rounds of Lloyd's algorithm repair the cuts. A row is compared only with the centroids near its
//!    own, unless it is among those that fit their lists worst.
//! 3. Lists that have grown to more than twice the average are cut again.
//!
//! So the time per row grows with the logarithm of the number of lists. The same rows give the same lists
//! on any processor and number of threads.

use rayon::prelude::*;

use super::space::Space;
use crate::{
    kernel::{codes::CodeQuery, floats, with_wide_vectors},
    rows::FloatRows,
    search::{Cancel, Cancelled, Neighbor, TopK},
};

/// Rounds of Lloyd's algorithm.
const ROUNDS: usize = 4;
/// Number of centroids that every row is compared with in a round.
const NEAR_LISTS: usize = 32;
/// Replaces [`NEAR_LISTS`] in the last round. Among vectors without clear clusters, such as those of words,
/// a row's nearest centroid is often not near its own, and searches then scan a quarter more lists.
const NEAR_LISTS_LAST: usize = 128;
/// In every other round, the rows that fit worst are compared with all centroids. This is the
/// budget for that, in comparisons per row of the index.
const FAR_COMPARISONS: usize = 96;
/// Maximum number of rows that are sampled to choose the direction in which a cluster is split.
const CUT_SAMPLE: usize = 256;
/// Rounds of 2-means for splitting a cluster.
const CUT_ROUNDS: usize = 4;
/// Rows handled between two checks of the cancel flag.
const ROWS_PER_POLL: usize = 256;

/// Points as 8-bit codes, each point with its own scale.
pub(super) struct Points {
    bits: usize,
    /// The codes in their stored form, with 128 added.
    pub(super) codes: Vec<u8>,
    pub(super) sizes: Vec<Size>,
}

/// The scale and squared length of a quantized point.
#[derive(Clone, Copy, Default)]
pub(super) struct Size {
    /// The scale: the point is its codes times this factor.
    pub(super) step: f32,
    /// Squared length of the point.
    pub(super) square: f32,
}

impl Size {
    /// Writes the stored codes of a point.
    pub(super) fn encode(point: &[f32], stored: &mut [u8]) -> Self {
        with_wide_vectors(
            #[inline(always)]
            || {
                let step = (floats::largest(point) / 127.0).max(f32::MIN_POSITIVE);
                let inverse = 1.0 / step;
                let mut square = 0;
                for (stored, x) in stored.iter_mut().zip(point) {
                    let code = floats::round_within(x * inverse, 127);
                    square += i32::from(code) * i32::from(code);
                    *stored = code.cast_unsigned() ^ 0x80;
                }
                let square = square as f32 * step * step;
                Self { step, square }
            },
        )
    }
}

/// The value of a stored code, in steps.
#[inline(always)]
pub(super) fn decode(stored: u8) -> f32 {
    f32::from((stored ^ 0x80).cast_signed())
}

/// Stored codes, prepared for inner products with others.
pub(super) fn code_query(stored: &[u8]) -> CodeQuery {
    CodeQuery::new(stored.iter().map(|c| (c ^ 0x80).cast_signed()).collect())
}

impl Points {
    fn zeros(len: usize, bits: usize) -> Self {
        Self {
            bits,
            codes: vec![0x80; len * bits],
            sizes: vec![Size::default(); len],
        }
    }

    /// Encodes all rows as points. Also returns, in ascending order, the rows that have no point
    /// because they are too long or not finite.
    pub(super) fn of_rows(
        rows: &FloatRows<'_>,
        space: &Space,
        cancel: &Cancel,
    ) -> Result<(Self, Vec<u32>), Cancelled> {
        let bits = space.bits();
        let mut points = Self::zeros(rows.len(), bits);
        let targets = points.codes.par_chunks_mut(bits).zip(&mut points.sizes);
        targets.enumerate().try_for_each_init(
            || vec![0.0; bits],
            |point, (row, (codes, size))| {
                if space.place_row(rows, row as u32, point).is_some() {
                    *size = Size::encode(point, codes);
                }
                cancel.check()
            },
        )?;
        let outliers = (0..rows.len() as u32).filter(|&row| points.size(row).step == 0.0);
        let outliers = outliers.collect();
        Ok((points, outliers))
    }

    pub(super) fn codes(&self, i: u32) -> &[u8] {
        &self.codes[i as usize * self.bits..][..self.bits]
    }

    pub(super) fn size(&self, i: u32) -> Size {
        self.sizes[i as usize]
    }

    /// The mean of each list.
    pub(super) fn means(&self, lists: &[Vec<u32>]) -> Self {
        let mut means = Self::zeros(lists.len(), self.bits);
        let targets = means.codes.par_chunks_mut(self.bits).zip(&mut means.sizes);
        targets.zip(lists).for_each(|((codes, size), list)| {
            *size = Size::encode(&self.mean(list), codes);
        });
        means
    }

    fn mean(&self, rows: &[u32]) -> Vec<f32> {
        let mut mean = vec![0.0; self.bits];
        with_wide_vectors(
            #[inline(always)]
            || {
                for &row in rows {
                    let weight = self.size(row).step / rows.len() as f32;
                    for (sum, &code) in mean.iter_mut().zip(self.codes(row)) {
                        *sum += weight * decode(code);
                    }
                }
            },
        );
        mean
    }

    /// Returns a function that gives the squared distance from point `i` to a point of `others`.
    fn distances_to<'a>(&self, i: u32, others: &'a Self) -> impl Fn(u32) -> Neighbor + use<'a> {
        let query = code_query(self.codes(i));
        let own = self.size(i);
        move |row| {
            let other = others.size(row);
            let dot = query.dot(others.codes(row)) as f32 * own.step * other.step;
            let distance = own.square + other.square - 2.0 * dot;
            Neighbor { row, distance }
        }
    }

    /// Projects each of `rows` onto `direction`. The results have an arbitrary common scale.
    fn along(&self, direction: &[f32], rows: &[u32]) -> Vec<Neighbor> {
        let mut codes = vec![0; self.bits];
        floats::quantize(direction, &mut codes);
        let query = CodeQuery::new(codes);
        let along = |&row| Neighbor {
            row,
            distance: query.dot(self.codes(row)) as f32 * self.size(row).step,
        };
        rows.iter().map(along).collect()
    }
}

/// Divides `rows` into about `count` lists, none of them empty. Each is ascending.
pub(super) fn cluster(
    points: &Points,
    rows: Vec<u32>,
    count: usize,
    cancel: &Cancel,
) -> Result<Vec<Vec<u32>>, Cancelled> {
    if rows.is_empty() {
        return Ok(Vec::new());
    }
    let average = rows.len().div_ceil(count);
    let mut lists = divide(points, rows, count, cancel)?;
    for round in 0..ROUNDS {
        let is_last = round + 1 == ROUNDS;
        let near_lists = if is_last { NEAR_LISTS_LAST } else { NEAR_LISTS };
        lists = reassign(points, &lists, near_lists, round % 2 == 1, cancel)?;
    }
    let balanced = lists.into_par_iter().map(|list| {
        let is_long = list.len() > 2 * average;
        let parts = if is_long { list.len() / average } else { 1 };
        divide(points, list, parts, cancel)
    });
    let balanced: Vec<_> = balanced.collect::<Result<_, _>>()?;
    Ok(balanced.into_iter().flatten().collect())
}

/// Cuts `rows` into at most `parts` lists of similar size.
fn divide(
    points: &Points,
    mut rows: Vec<u32>,
    parts: usize,
    cancel: &Cancel,
) -> Result<Vec<Vec<u32>>, Cancelled> {
    cancel.check()?;
    rows.sort_unstable();
    let len = rows.len();
    if parts < 2 || len < 4 {
        return Ok(vec![rows]);
    }
    let (direction, middle) = two_means(points, &rows);
    let mut along = points.along(&direction, &rows);
    drop(rows);
    // Equal rows are divided too, by their numbers.
    let before = along.iter().filter(|x| x.distance < middle).count();
    let cut = before.clamp(len / 4, len - len / 4);
    along.select_nth_unstable(cut);
    let (first, second) = along.split_at(cut);
    let [first, second] = [first, second].map(|side| side.iter().map(|x| x.row).collect());
    drop(along);
    let first_parts = ((parts * cut + len / 2) / len).clamp(1, parts - 1);
    let (first, second) = rayon::join(
        || divide(points, first, first_parts, cancel),
        || divide(points, second, parts - first_parts, cancel),
    );
    let mut lists = first?;
    lists.extend(second?);
    Ok(lists)
}

/// Runs 2-means. Returns the direction from one mean to the other, and their midpoint as projected
/// by [`Points::along`].
fn two_means(points: &Points, rows: &[u32]) -> (Vec<f32>, f32) {
    let sample = rows.iter().step_by(rows.len().div_ceil(CUT_SAMPLE));
    let sample: Vec<u32> = sample.copied().collect();
    let mut first = sample.clone();
    let mut second = vec![sample[sample.len() / 2]];
    let mut direction = Vec::new();
    let mut middle = 0.0;
    for round in 0..CUT_ROUNDS {
        direction = points.mean(&second);
        floats::centre(&mut direction, &points.mean(&first));
        let mut along = points.along(&direction, &sample);
        along.sort_unstable();
        // The first direction points to a single row, which would stay alone on its side.
        let before = match round {
            0 => along.len() / 2,
            _ => best_cut(&along),
        };
        middle = f32::midpoint(along[before - 1].distance, along[before].distance);
        first = along[..before].iter().map(|x| x.row).collect();
        second = along[before..].iter().map(|x| x.row).collect();
    }
    (direction, middle)
}

/// Where to cut at least two ascending values so that the variance within both sides is smallest.
fn best_cut(values: &[Neighbor]) -> usize {
    let len = values.len();
    let mean = values.iter().map(|x| f64::from(x.distance)).sum::<f64>() / len as f64;
    let mut sum = 0.0;
    let mut best = (0.0, len / 2);
    for cut in 1..len {
        sum += f64::from(values[cut - 1].distance) - mean;
        let between = sum * sum / (cut * (len - cut)) as f64;
        if between > best.0 && cut.min(len - cut) >= len / 4 {
            best = (between, cut);
        }
    }
    best.1
}

/// A row's new list assignment in a round of k-means.
struct Move {
    row: u32,
    /// The list, and the squared distance to its centroid.
    to: Neighbor,
    /// The row's distance to its new centroid, relative to that of the other rows from the same
    /// list.
    misfit: f32,
}

/// One round of Lloyd's algorithm. Lists that become empty are left out.
fn reassign(
    points: &Points,
    lists: &[Vec<u32>],
    near_lists: usize,
    looks_far: bool,
    cancel: &Cancel,
) -> Result<Vec<Vec<u32>>, Cancelled> {
    let centroids = points.means(lists);
    let count = lists.len() as u32;
    let nearest = |row: u32, among: &mut dyn Iterator<Item = u32>| {
        let nearest = among.map(points.distances_to(row, &centroids)).min();
        nearest.expect("there is a list")
    };
    let moves = lists.par_iter().zip(0..count).map(|(list, number)| {
        let mut near = TopK::new(near_lists, lists.len());
        let distance = centroids.distances_to(number, &centroids);
        (0..count).for_each(|other| near.offer(distance(other)));
        let near = near.into_sorted();
        let mut moves = Vec::with_capacity(list.len());
        for rows in list.chunks(ROWS_PER_POLL) {
            cancel.check()?;
            moves.extend(rows.iter().map(|&row| {
                let mut to = nearest(row, &mut near.iter().map(|list| list.row));
                // Among equal centroids, rows stay where they are.
                if distance(to.row).distance <= distance(number).distance {
                    to.row = number;
                }
                let misfit = to.distance;
                Move { row, to, misfit }
            }));
        }
        let mean = moves.iter().map(|x| x.misfit).sum::<f32>() / list.len() as f32;
        for x in &mut moves {
            x.misfit /= mean.max(f32::MIN_POSITIVE);
        }
        Ok(moves)
    });
    let moves: Vec<_> = moves.collect::<Result<_, Cancelled>>()?;
    let mut moves: Vec<Move> = moves.into_iter().flatten().collect();
    if looks_far && lists.len() > near_lists {
        let worst = (moves.len() * FAR_COMPARISONS / lists.len()).min(moves.len() - 1);
        moves.select_nth_unstable_by(worst, |a, b| {
            b.misfit.total_cmp(&a.misfit).then(a.row.cmp(&b.row))
        });
        moves[..worst].par_iter_mut().try_for_each(|x| {
            let to = nearest(x.row, &mut (0..count));
            if to.distance < x.to.distance {
                x.to = to;
            }
            cancel.check()
        })?;
    }
    let mut lists = vec![Vec::new(); lists.len()];
    for x in moves {
        lists[x.to.row as usize].push(x.row);
    }
    lists.retain(|list| !list.is_empty());
    lists.par_iter_mut().for_each(|list| list.sort_unstable());
    Ok(lists)
}
