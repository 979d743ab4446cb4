//! What `AUTOINDEX` builds for dense vectors, by the size of the collection and the memory for it.

use holdfast_index::{GraphBuilder, HnswLayout, HnswParams, IvfParams, build_bytes};
use holdfast_meta::{IndexKind, IndexMeta};

use super::{AUTOINDEX, INDEX_TYPE, flatten, vector::LAYOUT};

/// With fewer rows a collection may only have begun to fill, so its size says nothing.
const ROWS_MIN: u64 = 100_000;
/// The fast layout is chosen if the index, and the build of each segment, take at most the memory divided by
/// this. That leaves room for growth, for vectors and for other collections.
const FAST_DIVISOR: u64 = 4;
/// Bytes of a row in a graph besides its 8-bit codes.
const LINK_BYTES: u64 = 120;

/// How large a collection is, and how much memory there is for it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    /// Flushed rows. Here each vector in an array counts as one.
    pub(crate) rows: u64,
    /// Rows of the largest segment.
    pub(crate) segment_rows_max: u64,
    /// The memory budget of a process. By default, as much again is left for mapped files.
    pub(crate) budget: u64,
    /// Number of query-nodes.
    pub(crate) nodes: u64,
    /// What builds graphs.
    pub(crate) builder: GraphBuilder,
}

/// Whether the client left the choice of a dense index to the server.
pub(crate) fn is_open(index: &IndexMeta) -> bool {
    let is_auto = |params: super::ParamMap| {
        !params.contains_key(LAYOUT) && params.get(INDEX_TYPE).is_some_and(|t| t == AUTOINDEX)
    };
    matches!(index.kind, IndexKind::Hnsw { .. }) && flatten(&index.asked).is_ok_and(is_auto)
}

/// Chooses the kind of an index that [`is_open`], and notes the reason among its parameters.
pub(crate) fn choose(index: &mut IndexMeta, dim: u32, sizes: Sizes) {
    let IndexKind::Hnsw {
        m,
        ef_construction,
        fast,
    } = &mut index.kind
    else {
        return;
    };
    if sizes.rows < ROWS_MIN {
        return;
    }
    let (rows, dim) = (sizes.rows, dim as usize);
    let memory = sizes.budget.saturating_mul(sizes.nodes.max(1));
    let compact = rows.saturating_mul(dim.next_multiple_of(64) as u64 + LINK_BYTES);
    // Each row also has the 1-bit codes of 32 neighbours, with 12 bytes for each.
    let block = 4 * dim.next_multiple_of(64).max(256) as u64 + 32 * 12;
    let large = compact.saturating_add(rows.saturating_mul(block));
    let (params, layout) = (HnswParams::nearest(*m, *ef_construction), HnswLayout::Fast);
    let build = build_bytes(sizes.segment_rows_max, dim, params, layout, sizes.builder);
    let mib = |bytes: u64| bytes.div_ceil(1 << 20);
    let (needs, has) = (mib(compact), mib(memory));
    let reason = if dim > IvfParams::DIM_MAX {
        format!("there is no other for {dim} dimensions")
    } else if compact > memory {
        index.kind = IndexKind::Ivf {
            nlist: None,
            refine: false,
        };
        format!("a graph of {rows} rows would take {needs} MiB of {has} MiB of memory")
    } else if large > memory / FAST_DIVISOR {
        let large = mib(large);
        format!("{rows} rows take {needs} MiB of {has} MiB of memory, and {large} MiB if fast")
    } else if build > sizes.budget / FAST_DIVISOR {
        let (build, budget) = (mib(build), mib(sizes.budget));
        format!("building the fast layout would take {build} MiB of a budget of {budget} MiB")
    } else {
        *fast = true;
        format!(
            "{rows} rows take only {} MiB of {has} MiB of memory",
            mib(large)
        )
    };
    index.asked.push((IndexMeta::SERVED_BY.to_owned(), reason));
}

#[cfg(test)]
mod tests {
    use holdfast_types::{FieldId, IndexId, Metric, Timestamp};

    use super::*;

    const fn graph(fast: bool) -> IndexKind {
        IndexKind::Hnsw {
            m: 16,
            ef_construction: 200,
            fast,
        }
    }

    fn index(asked: &[(&str, &str)]) -> IndexMeta {
        IndexMeta {
            id: IndexId(1),
            field: FieldId(101),
            name: "v".to_owned(),
            kind: graph(false),
            asked: asked.iter().map(|&(k, v)| (k.into(), v.into())).collect(),
            metric: Some(Metric::L2),
            json_path: None,
            created: Timestamp::ZERO,
        }
    }

    #[test]
    fn only_autoindex_without_a_layout_leaves_the_choice() {
        assert!(is_open(&index(&[(INDEX_TYPE, AUTOINDEX)])));
        assert!(!is_open(&index(&[(INDEX_TYPE, "HNSW")])));
        let layout = ("params", r#"{"layout": "compact"}"#);
        assert!(!is_open(&index(&[(INDEX_TYPE, AUTOINDEX), layout])));
    }

    #[test]
    fn the_choice_follows_size_and_memory_and_has_a_reason() {
        let clustered = IndexKind::Ivf {
            nlist: None,
            refine: false,
        };
        for (rows, segment_rows_max, nodes, kind, reason) in [
            (99_999, 50_000, 1, graph(false), ""),
            (
                200_000,
                50_000,
                1,
                graph(true),
                "200000 rows take only 829 MiB of 4096",
            ),
            (
                200_000,
                200_000,
                1,
                graph(false),
                "building the fast layout",
            ),
            (
                1_000_000,
                50_000,
                1,
                graph(false),
                "1000000 rows take 847 MiB of 4096",
            ),
            (
                9_000_000,
                50_000,
                1,
                clustered,
                "a graph of 9000000 rows would take 7622",
            ),
            (
                9_000_000,
                50_000,
                2,
                graph(false),
                "9000000 rows take 7622 MiB of 8192",
            ),
        ] {
            let sizes = Sizes {
                rows,
                segment_rows_max,
                budget: 4 << 30,
                nodes,
                builder: GraphBuilder::Holdfast,
            };
            let mut chosen = index(&[]);
            choose(&mut chosen, 768, sizes);
            let said = chosen.asked.first().map_or("", |(_, reason)| reason);
            assert_eq!(chosen.kind, kind, "{said}");
            assert!(said.starts_with(reason), "{said}");
            assert_eq!(said.is_empty(), reason.is_empty());
        }
    }
}
