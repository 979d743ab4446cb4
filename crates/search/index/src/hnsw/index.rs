//! Opens the file, validates it, and searches.

mod choice;
mod deriving;

use std::{
    cell::{Cell, RefCell},
    ops::Bound,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use holdfast_types::{Metric, VectorType};

use super::{
    blind_spots::BlindSpots,
    blocks::{Encoder, NeighbourCodes, Records, derived_bits},
    checks::{check_levels, check_permutation},
    layout::HnswLayout,
    plan::HnswPlan,
    search::Search,
    target::HnswEffort,
    tuning::Tuning,
    walk::{Links, NodeDistance, greedy_search},
    write::{meta, tag},
};
use crate::{
    allow::AllowedRows,
    calibration::Calibration,
    error::DamagedIndex,
    estimates::Estimates,
    file::{Kind, Reader, Section, metric_of},
    kernel::{codes::PAD, with_distance},
    method::Forced,
    search::{Cancel, Cancelled, DistanceRange, Neighbor, SearchMethod, SearchStats},
    sign_scan::SignCodes,
    vectors::{QueryVector, VectorData},
};

/// Maximum number of levels above the base.
const LEVELS_MAX: usize = 64;

/// An HNSW index, read in place. Clones are cheap, because they share the bytes.
#[derive(Clone)]
pub struct HnswIndex {
    metric: Metric,
    data_type: VectorType,
    dim: usize,
    len: usize,
    entry: usize,
    order: Section<u32>,
    /// The inverse of `order`: the node of each data row. Built by the first scan that needs it.
    nodes: Arc<OnceLock<Vec<u32>>>,
    /// The 1-bit codes of the indexed column, for scans.
    pub(super) signs: SignCodes,
    /// The blind spots and search tuning, computed by [`Self::prepare`] or by the first search.
    blind_spots: Arc<OnceLock<BlindSpots>>,
    tuning: Arc<OnceLock<Tuning>>,
    /// The centre of the rows if the metric is IP. Computed by the first search that needs it.
    pub(super) mean_direction: Arc<OnceLock<Vec<f32>>>,
    /// The rules for recall targets, read from the file or computed by [`Self::calibrated`].
    pub(super) calibration: Option<Arc<Calibration>>,
    pub(super) ef_construction: u32,
    rows: Option<Section<u32>>,
    offsets: Section<u32>,
    links: Section<u32>,
    /// For each level from 1 up: the range of its nodes in `level_nodes`.
    levels: Vec<std::ops::Range<usize>>,
    level_nodes: Section<u32>,
    level_offsets: Section<u32>,
    level_links: Section<u32>,
    codes: Option<Codes>,
    /// The 1-bit codes of each node's neighbours, unless the layout is compact. An index that has them
    /// has 8-bit codes too.
    neighbours: Option<NeighbourCodes>,
    file_bytes: usize,
    forced: Option<Forced>,
}

/// What a search returns.
#[derive(Clone, Copy)]
enum Wanted<'a> {
    /// Hits with exact distances in this range. The callback is the `read_ahead` of
    /// [`HnswIndex::search_reading_ahead`].
    Hits(&'a DistanceRange, Option<&'a dyn Fn(u32)>),
    /// Candidates with estimated distances.
    Estimates,
    Beam,
}

/// The 8-bit codes of the nodes.
#[derive(Clone)]
pub(super) struct Codes {
    pub(super) scale: f32,
    pub(super) stride: usize,
    pub(super) codes: Section<u8>,
    pub(super) addends: Option<Section<f32>>,
    pub(super) mean: Section<f32>,
}

impl Codes {
    /// The codes of a node.
    #[inline(always)]
    pub(super) fn of(&self, node: u32) -> &[u8] {
        &self.codes.get()[node as usize * self.stride..][..self.stride]
    }

    /// The squared distance between the codes of two nodes, in steps of a code.
    #[inline(always)]
    pub(super) fn squared_distance(&self, a: u32, b: u32) -> u32 {
        let mut sum = 0_i32;
        for (&a, &b) in self.of(a).iter().zip(self.of(b)) {
            let difference = i32::from(i16::from(a).wrapping_sub(i16::from(b)));
            sum = sum.wrapping_add(difference.wrapping_mul(difference));
        }
        sum.cast_unsigned()
    }
}

impl std::fmt::Debug for HnswIndex {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HnswIndex")
            .field("metric", &self.metric)
            .field("data_type", &self.data_type)
            .field("dim", &self.dim)
            .field("len", &self.len)
            .finish_non_exhaustive()
    }
}

impl HnswIndex {
    /// Opens an index. Nothing large is copied: if the bytes are a memory map, searches read from
    /// the map.
    ///
    /// # Errors
    /// [`DamagedIndex`] if a checksum, a length, a link or any other number is wrong. A search in
    /// an index that was opened never reads out of bounds.
    pub fn open(bytes: Bytes) -> Result<Self, DamagedIndex> {
        let file_bytes = bytes.len();
        let file = Reader::open(bytes, Kind::Hnsw)?;
        let head = file.array::<u32>(tag::META, "meta", meta::WORDS)?;
        let word = |i: usize| head.get()[i];
        let metric = metric_of(word(meta::METRIC))
            .ok_or_else(|| head.damaged(meta::METRIC, "unknown metric"))?;
        let data_type = VectorType::from_wire(word(meta::DATA_TYPE).cast_signed())
            .filter(|&t| metric.applies_to(t))
            .ok_or_else(|| {
                head.damaged(meta::DATA_TYPE, "the metric does not apply to this type")
            })?;
        let dim = word(meta::DIM) as usize;
        if dim == 0 || dim > holdfast_types::limits::MAX_DIM as usize {
            return Err(head.damaged(meta::DIM, format!("{dim} dimensions are not possible")));
        }
        let len = word(meta::ROWS) as usize;
        if len >= 1 << 31 {
            return Err(head.damaged(meta::ROWS, format!("{len} rows are not possible")));
        }

        let order = file.array::<u32>(tag::ORDER, "order", len)?;
        check_permutation(&order)?;
        let rows = match word(meta::MAPPED) {
            0 => None,
            1 => Some(file.array::<u32>(tag::ROWS, "rows", len)?),
            other => {
                return Err(head.damaged(meta::MAPPED, format!("the flag is {other}, not 0 or 1")));
            }
        };
        let offsets = file.array::<u32>(tag::OFFSETS, "link offsets", len + 1)?;
        let links = file.array_of_any_length::<u32>(tag::LINKS, "links")?;
        offsets.check_offsets(links.get().len())?;
        links.check_below(len)?;

        let level_count = word(meta::LEVELS) as usize;
        if level_count > LEVELS_MAX {
            return Err(head.damaged(
                meta::LEVELS,
                format!("{level_count} levels are not possible"),
            ));
        }
        let level_ends = file.array::<u32>(tag::LEVEL_ENDS, "level ends", level_count)?;
        let level_nodes = file.array_of_any_length::<u32>(tag::LEVEL_NODES, "level nodes")?;
        let all_level_nodes = level_nodes.get().len();
        let level_offsets = file.array::<u32>(
            tag::LEVEL_OFFSETS,
            "level link offsets",
            all_level_nodes + 1,
        )?;
        let level_links = file.array_of_any_length::<u32>(tag::LEVEL_LINKS, "level links")?;
        level_offsets.check_offsets(level_links.get().len())?;
        let levels = check_levels(&level_ends, &level_nodes, &level_offsets, &level_links, len)?;
        let entry = word(meta::ENTRY) as usize;
        let entry_bound = levels.last().map_or(len, ExactSizeIterator::len);
        if entry >= entry_bound.max(1) {
            return Err(head.damaged(meta::ENTRY, format!("{entry} is not below {entry_bound}")));
        }

        let codes = match word(meta::CODED) {
            0 => None,
            1 => {
                let scale = f32::from_bits(word(meta::SCALE));
                if !scale.is_normal() || scale < 0.0 {
                    return Err(head.damaged(meta::SCALE, format!("{scale} is not a valid scale")));
                }
                let stride = dim.next_multiple_of(PAD);
                Some(Codes {
                    scale,
                    stride,
                    codes: file.array::<u8>(tag::CODES, "codes", len * stride)?,
                    addends: match metric {
                        Metric::L2 => Some(file.array::<f32>(tag::ADDENDS, "addends", len)?),
                        _ => None,
                    },
                    mean: file.array::<f32>(tag::MEAN, "mean", dim)?,
                })
            }
            other => {
                return Err(head.damaged(meta::CODED, format!("the flag is {other}, not 0 or 1")));
            }
        };
        let neighbours = match (file.version(), &codes) {
            (1, None) => None,
            (1, Some(codes)) => NeighbourCodes::open_derived(&file, &head, len, || {
                Encoder::new(metric, dim, derived_bits(dim), codes)
            })?,
            (_, None) => return Err(head.damaged(meta::CODED, "the fast layout needs codes")),
            (_, Some(_)) => Some(NeighbourCodes::open(&file, &head, len)?),
        };
        Ok(Self {
            metric,
            data_type,
            dim,
            len,
            entry,
            order,
            nodes: Arc::default(),
            signs: SignCodes::default(),
            blind_spots: Arc::default(),
            tuning: Arc::default(),
            mean_direction: Arc::default(),
            calibration: Calibration::read(&file)?.map(Arc::new),
            ef_construction: word(meta::EF_CONSTRUCTION),
            rows,
            offsets,
            links,
            levels,
            level_nodes,
            level_offsets,
            level_links,
            codes,
            neighbours,
            file_bytes,
            forced: None,
        })
    }

    /// Lets scans use the 1-bit codes that the indexed column has already, or will get.
    #[must_use]
    pub fn with_sign_codes(self, signs: SignCodes) -> Self {
        Self { signs, ..self }
    }

    /// The same graph, whose hits are data rows. The 1-bit codes that its scans derive are its own, and
    /// are freed with it.
    pub(super) fn of_data_rows(&self) -> Self {
        Self {
            rows: None,
            signs: SignCodes::default(),
            ..self.clone()
        }
    }

    /// The metric that the index was built for.
    #[must_use]
    pub fn metric(&self) -> Metric {
        self.metric
    }

    /// Type of the indexed vectors.
    #[must_use]
    pub fn data_type(&self) -> VectorType {
        self.data_type
    }

    /// Dimensions of the indexed vectors.
    #[must_use]
    pub fn dim(&self) -> usize {
        self.dim
    }

    /// Number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no row.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Size of the file in bytes.
    #[must_use]
    pub fn file_bytes(&self) -> usize {
        self.file_bytes
    }

    /// Whether searches walk the graph by 8-bit codes. Otherwise they use the full vectors.
    #[must_use]
    pub fn is_quantized(&self) -> bool {
        self.codes.is_some()
    }

    /// How the graph is laid out in its file.
    #[must_use]
    pub fn layout(&self) -> HnswLayout {
        match &self.neighbours {
            None => HnswLayout::Compact,
            Some(blocks) if blocks.are_stored() => HnswLayout::Fast,
            Some(_) => HnswLayout::Derived,
        }
    }

    /// Whether `data` has the same row count, type and dimension as the indexed vectors.
    #[must_use]
    pub fn fits(&self, data: &VectorData<'_>) -> bool {
        data.len() == self.len
            && (self.is_empty() || data.dim() == self.dim)
            && data.data_type() == self.data_type
    }

    /// Finds near-duplicates and outliers, and tunes searches on a sample of the rows. This takes a
    /// pass over the index, which the first search would otherwise make. `read_ahead` is called
    /// with the data rows that are read at random, so that the disk need not read the data around
    /// them.
    ///
    /// # Panics
    /// If `data` does not fit the index ([`Self::fits`]).
    pub fn prepare(&self, data: &VectorData<'_>, read_ahead: &dyn Fn(u32)) {
        assert!(self.fits(data), "the vectors are not those of the index");
        self.blind_spots(data, read_ahead);
        self.tuning(data, read_ahead);
    }

    /// The `k` nearest allowed rows with a distance in `within` that a walk with beam width `ef`
    /// finds, ordered by distance, then row. An `ef` below `k` counts as `k`. Rows and the bits of
    /// `allow` are segment rows. Distances are exact: they are computed from `data`, the vectors
    /// that the index was built over. With an `ef` of a quarter of the rows, the hits are exact too.
    ///
    /// # Errors
    /// [`Cancelled`] soon after `cancel` is set.
    ///
    /// # Panics
    /// If `data` does not fit the index ([`Self::fits`]) or the query does not fit the data
    /// ([`VectorData::check_query`]).
    #[expect(
        clippy::too_many_arguments,
        reason = "a search needs all of these, and callers have them separately"
    )]
    pub fn search(
        &self,
        data: &VectorData<'_>,
        query: &QueryVector,
        k: usize,
        ef: usize,
        allow: AllowedRows<'_>,
        within: &DistanceRange,
        cancel: &Cancel,
    ) -> Result<Vec<Neighbor>, Cancelled> {
        let (hits, _) = self.search_explained(data, query, k, ef, allow, within, cancel)?;
        Ok(hits)
    }

    /// Like [`Self::search`], and also reports what the search did.
    ///
    /// # Errors
    /// [`Cancelled`] soon after `cancel` is set.
    ///
    /// # Panics
    /// Like [`Self::search`].
    #[expect(clippy::too_many_arguments, reason = "the arguments of `search`")]
    pub fn search_explained(
        &self,
        data: &VectorData<'_>,
        query: &QueryVector,
        k: usize,
        ef: usize,
        allow: AllowedRows<'_>,
        within: &DistanceRange,
        cancel: &Cancel,
    ) -> Result<(Vec<Neighbor>, SearchStats), Cancelled> {
        let effort = HnswEffort::Beam(ef);
        self.search_reading_ahead(data, query, k, effort, allow, (within, None), cancel)
    }

    /// Like [`Self::search_explained`], and calls `read_ahead` with each row of `data` some time
    /// before its vector is compared.
    ///
    /// # Errors
    /// [`Cancelled`] soon after `cancel` is set.
    ///
    /// # Panics
    /// Like [`Self::search`].
    #[expect(clippy::too_many_arguments, reason = "the arguments of `search`")]
    pub fn search_reading_ahead(
        &self,
        data: &VectorData<'_>,
        query: &QueryVector,
        k: usize,
        effort: HnswEffort,
        allow: AllowedRows<'_>,
        (within, read_ahead): (&DistanceRange, Option<&dyn Fn(u32)>),
        cancel: &Cancel,
    ) -> Result<(Vec<Neighbor>, SearchStats), Cancelled> {
        let wanted = Wanted::Hits(within, read_ahead);
        let plan = self.plan_in_range(data, k, effort, allow, within.from != Bound::Unbounded);
        let (found, stats) = self.run(data, query, &plan, allow, wanted, cancel)?;
        Ok((found.exact, stats))
    }

    /// Returns the candidates that [`Self::search`] would rescore, with estimated distances.
    /// Vectors are read only for rows whose codes are unreliable, or for all candidates if the
    /// index has no codes. `plan` must be for the same `allow`.
    ///
    /// # Errors
    /// [`Cancelled`] soon after `cancel` is set.
    ///
    /// # Panics
    /// Like [`Self::search`].
    pub fn estimate(
        &self,
        data: &VectorData<'_>,
        query: &QueryVector,
        plan: &HnswPlan,
        allow: AllowedRows<'_>,
        cancel: &Cancel,
    ) -> Result<(Estimates, SearchStats), Cancelled> {
        let wanted = match self.codes {
            Some(_) => Wanted::Estimates,
            None => Wanted::Hits(&DistanceRange::ALL, None),
        };
        self.run(data, query, plan, allow, wanted, cancel)
    }

    /// Returns the allowed rows in the final beam of one walk of width `ef`, at least half of `ef`,
    /// with estimated distances. Unlike [`Self::estimate`], it makes no extra effort to include the
    /// nearest rows.
    ///
    /// # Errors
    /// [`Cancelled`] soon after `cancel` is set.
    ///
    /// # Panics
    /// Like [`Self::search`].
    pub fn beam(
        &self,
        data: &VectorData<'_>,
        query: &QueryVector,
        ef: usize,
        allow: AllowedRows<'_>,
        cancel: &Cancel,
    ) -> Result<(Estimates, SearchStats), Cancelled> {
        let wanted = match self.codes {
            Some(_) => Wanted::Beam,
            None => Wanted::Hits(&DistanceRange::ALL, None),
        };
        let plan = self.plan(data, ef.div_ceil(2), HnswEffort::Beam(ef), allow);
        self.run(data, query, &plan, allow, wanted, cancel)
    }

    fn run(
        &self,
        data: &VectorData<'_>,
        query: &QueryVector,
        plan: &HnswPlan,
        allow: AllowedRows<'_>,
        wanted: Wanted<'_>,
        cancel: &Cancel,
    ) -> Result<(Estimates, SearchStats), Cancelled> {
        assert!(self.fits(data), "the vectors are not those of the index");
        cancel.check()?;
        if plan.k == 0 || self.is_empty() {
            let stats = SearchStats {
                method: SearchMethod::ExactScan,
                distances: 0,
            };
            return Ok((Estimates::default(), stats));
        }
        let blind_spots = self.blind_spots(data, &drop);
        let tuning = self.tuning(data, &drop);
        let (within, read_ahead) = match wanted {
            Wanted::Hits(within, read_ahead) => (within, read_ahead),
            Wanted::Estimates | Wanted::Beam => (&DistanceRange::ALL, None),
        };
        let effort = tuning.effort_for(query, plan.effort);
        let plan = if effort == plan.effort {
            *plan
        } else {
            self.plan_in_range(data, plan.k, effort, allow, within.from != Bound::Unbounded)
        };
        let search = Search {
            index: self,
            blind_spots,
            tuning,
            data,
            query,
            plan,
            allow,
            within,
            read_ahead,
            only_estimates: matches!(wanted, Wanted::Estimates | Wanted::Beam),
            only_beam: matches!(wanted, Wanted::Beam),
            cancel,
            distances: Cell::new(0),
            detours: RefCell::default(),
        };
        with_distance(data, query, self.metric, search)
    }

    pub(super) fn blind_spots(
        &self,
        data: &VectorData<'_>,
        read_ahead: &dyn Fn(u32),
    ) -> &BlindSpots {
        let find = || BlindSpots::find(self, data, read_ahead);
        self.blind_spots.get_or_init(find)
    }

    pub(super) fn tuning(&self, data: &VectorData<'_>, read_ahead: &dyn Fn(u32)) -> &Tuning {
        let measure = || Tuning::measure(self, data, read_ahead);
        self.tuning.get_or_init(measure)
    }

    /// The node of each data row.
    pub(super) fn nodes(&self) -> &[u32] {
        self.nodes.get_or_init(|| {
            let mut nodes = vec![0; self.len];
            for (node, &data_row) in self.order.get().iter().enumerate() {
                nodes[data_row as usize] = node as u32;
            }
            nodes
        })
    }

    /// The segment row of each data row. `None` if the two are the same.
    pub(super) fn segment_rows(&self) -> Option<&[u32]> {
        self.rows.as_ref().map(Section::get)
    }

    pub(super) fn codes(&self) -> Option<&Codes> {
        self.codes.as_ref()
    }

    pub(super) fn neighbours(&self) -> Option<&NeighbourCodes> {
        self.neighbours.as_ref()
    }

    /// The records of the nodes, if the index has derived blocks.
    #[inline(always)]
    pub(super) fn records(&self) -> Option<&Records> {
        self.neighbours.as_ref()?.records()
    }

    /// The data row of a node that a walk has compared.
    #[inline(always)]
    pub(super) fn data_row(&self, node: u32) -> u32 {
        match self.records() {
            Some(records) => records.data_row(node),
            None => self.order()[node as usize],
        }
    }

    /// The links of the base level.
    pub(super) fn base(&self) -> Links<'_> {
        Links {
            offsets: self.offsets.get(),
            links: self.links.get(),
        }
    }

    /// The data row of each node.
    pub(super) fn order(&self) -> &[u32] {
        self.order.get()
    }

    /// The node of the base level at which a walk starts.
    pub(super) fn start<D: NodeDistance>(&self, distance: &D) -> u32 {
        // A block gives 32 estimates in the time of a few distances, so the base leads to the query
        // sooner than level 1 does.
        let skipped = usize::from(self.neighbours.is_some() && self.levels.len() > 1);
        let mut position = self.entry;
        let mut node = position as u32;
        for (depth, range) in self.levels.iter().skip(skipped).rev().enumerate() {
            let nodes = &self.level_nodes.get()[range.clone()];
            if depth > 0 {
                // Always found: `open` checked that every node of a level is also on the level
                // below.
                position = nodes.binary_search(&node).unwrap_or(0);
            }
            let links = Links {
                offsets: &self.level_offsets.get()[range.start..=range.end],
                links: self.level_links.get(),
            };
            node = nodes[greedy_search(nodes, links, position, distance)];
        }
        node
    }

    #[inline(always)]
    pub(super) fn segment_row(&self, data_row: u32) -> u32 {
        match &self.rows {
            None => data_row,
            Some(rows) => rows.get()[data_row as usize],
        }
    }
}
