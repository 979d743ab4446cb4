//! Index types of vectors, with their parameters and metrics.

use std::str::FromStr;

use holdfast_index::IvfParams;
use holdfast_meta::{GraphLayout, IndexKind};
use holdfast_types::{
    Bm25Params, Code, CollectionSchema, Failure, FieldSchema, Metric, MinHashFunction,
    MinHashParams, VectorType,
};

use super::{
    AUTOINDEX, INDEX_TYPE, METRIC_TYPE, ParamMap, ResolvedIndex, faiss, integer, is_alterable,
    one_of, other_than, scalar, unknown_type, vector_array, wrong_field,
};
use crate::properties::check_bool;

const M_DEFAULT: u32 = 16;
const EF_CONSTRUCTION_DEFAULT: u32 = 200;
/// How a graph is laid out: `compact`, or `fast`, which takes several times the memory.
const LAYOUT: &str = "layout";
/// How other engines store the vectors of an index, or those that refine its distances.
const QUANTIZERS: [&str; 7] = ["sq4u", "sq6", "sq8", "fp16", "bf16", "fp32", "flat"];
pub(super) const INT_MAX: i64 = i32::MAX as i64;

/// Index types of dense vectors of numbers.
const DENSE: [&str; 23] = [
    AUTOINDEX,
    FAISS,
    "FLAT",
    "HNSW",
    "HNSW_SQ",
    "HNSW_PQ",
    "HNSW_PRQ",
    "IVF_FLAT",
    "IVF_FLAT_CC",
    "IVF_SQ8",
    "IVF_PQ",
    "IVF_RABITQ",
    "SCANN",
    "SCANN_DVR",
    "DISKANN",
    "AISAQ",
    "GPU_IVF_FLAT",
    "GPU_IVF_PQ",
    "GPU_CAGRA",
    "GPU_BRUTE_FORCE",
    "SVS_VAMANA",
    "SVS_VAMANA_LVQ",
    "SVS_VAMANA_LEANVEC",
];
const MINHASH_LSH: &str = "MINHASH_LSH";
const FAISS: &str = "FAISS";
const BINARY: [&str; 5] = [AUTOINDEX, FAISS, "BIN_FLAT", "BIN_IVF_FLAT", MINHASH_LSH];
const SPARSE: [&str; 3] = [AUTOINDEX, "SPARSE_INVERTED_INDEX", "SPARSE_WAND"];

/// Whether this is an index type of vectors.
pub(super) fn is_known(index_type: &str) -> bool {
    [&DENSE[..], &BINARY, &SPARSE]
        .iter()
        .any(|names| names.contains(&index_type))
}

pub(super) fn resolve(
    field: &FieldSchema,
    vector: VectorType,
    schema: &CollectionSchema,
    index_type: &str,
    params: &ParamMap,
) -> Result<ResolvedIndex, Failure> {
    let is_array = field.data_type.is_vector_array();
    let types: &[&str] = match vector {
        VectorType::Binary if is_array && index_type == "HNSW" => &["HNSW"],
        VectorType::Binary => &BINARY,
        VectorType::Sparse => &SPARSE,
        VectorType::Float | VectorType::Float16 | VectorType::BFloat16 | VectorType::Int8 => &DENSE,
    };
    if !types.contains(&index_type) {
        let known = is_known(index_type) || scalar::is_known(index_type);
        if !known {
            return Err(unknown_type(index_type));
        }
        if schema.function_of(field.id).is_none() {
            metric(vector, params)?;
        }
        let mut failure = wrong_field(field, index_type);
        if scalar::is_known(index_type) && !params.contains_key(METRIC_TYPE) {
            failure.message += ", and metric type not set for vector index";
        }
        return Err(failure);
    }
    let closest = (index_type == FAISS).then(|| faiss::closest(params));
    let closest = closest.transpose()?;
    let (index_type, params) = closest
        .as_ref()
        .map_or((index_type, params), |(name, params)| (*name, params));
    if index_type == AUTOINDEX {
        let mut others = params.keys().map(String::as_str);
        if others.any(|key| ![INDEX_TYPE, METRIC_TYPE, LAYOUT].contains(&key) && !is_alterable(key))
        {
            return Err(Failure::invalid(
                "only metric type can be passed when use AutoIndex",
            ));
        }
    }
    let of_minhash = schema.minhash_of(field.id).is_some();
    let metric = match schema.bm25_of(field.id) {
        None if of_minhash && [AUTOINDEX, MINHASH_LSH].contains(&index_type) => {
            metric_of_signatures(params)?
        }
        None if is_array => vector_array::metric(vector, params)?,
        None => metric(vector, params)?,
        Some(_) => metric_of_texts(field, params)?,
    };
    let kind = match vector {
        VectorType::Binary if index_type == AUTOINDEX && metric == Metric::MhJaccard => {
            IndexKind::MinHashLsh(if of_minhash {
                bands_of_function(field)
            } else {
                minhash_params(field, params, ONE_BAND)?
            })
        }
        _ if (index_type == MINHASH_LSH) != (metric == Metric::MhJaccard) => {
            return Err(Failure::invalid(
                "the index type MINHASH_LSH and the metric type MHJACCARD only go together: set both",
            ));
        }
        VectorType::Binary if index_type == MINHASH_LSH => {
            let defaults = if of_minhash {
                bands_of_function(field)
            } else {
                ONE_BAND
            };
            IndexKind::MinHashLsh(minhash_params(field, params, defaults)?)
        }
        VectorType::Binary => {
            integer(params, "nlist", 1, 65_536)?;
            if index_type == "HNSW" {
                graph_params(params)?;
            }
            IndexKind::BinFlat
        }
        VectorType::Sparse => {
            check_sparse(params, metric)?;
            match metric {
                Metric::Bm25 => IndexKind::SparseBm25(bm25_params(params)?),
                _ => IndexKind::SparseInverted,
            }
        }
        VectorType::Float | VectorType::Float16 | VectorType::BFloat16 | VectorType::Int8 => {
            dense(field, index_type, params)?
        }
    };
    Ok(ResolvedIndex {
        kind,
        metric: Some(metric),
        json_path: None,
        asked: Vec::new(),
        suffix: String::new(),
    })
}

/// The metric that the client gave, or the default one.
fn metric(data_type: VectorType, params: &ParamMap) -> Result<Metric, Failure> {
    let Some(name) = params.get(METRIC_TYPE).filter(|name| !name.is_empty()) else {
        return Ok(Metric::default_for(data_type));
    };
    let unsupported = |why: &str| {
        Err(Failure::new(
            Code::Unsupported,
            format!(
                "metric type {} is not supported by this server: {why}",
                name.to_ascii_uppercase()
            ),
        ))
    };
    match name.to_ascii_uppercase().as_str() {
        "BM25" if data_type == VectorType::Sparse => {
            return Err(Failure::invalid(
                "only BM25 Function output field support BM25 metric type",
            ));
        }
        "SUBSTRUCTURE" | "SUPERSTRUCTURE" if data_type == VectorType::Binary => {
            return unsupported("use HAMMING or JACCARD");
        }
        _ => {}
    }
    match name.parse::<Metric>() {
        Ok(metric) if metric.applies_to(data_type) => Ok(metric),
        Ok(_) | Err(_) => {
            let shown: String = name.chars().take(64).collect();
            Err(Failure::invalid(match data_type {
                VectorType::Sparse => {
                    format!(
                        "only IP&BM25 is the supported metric type for sparse index, not {shown}"
                    )
                }
                VectorType::Binary => {
                    format!("binary vector index does not support metric type: {shown}")
                }
                VectorType::Int8 => {
                    format!("int vector index does not support metric type: {shown}")
                }
                VectorType::Float | VectorType::Float16 | VectorType::BFloat16 => {
                    format!("float vector index does not support metric type: {shown}")
                }
            }))
        }
    }
}

/// The metric of the output of a BM25 function.
fn metric_of_texts(field: &FieldSchema, params: &ParamMap) -> Result<Metric, Failure> {
    match params.get(METRIC_TYPE) {
        Some(name) if !name.is_empty() && !name.eq_ignore_ascii_case("BM25") => {
            let shown: String = name.chars().take(64).collect();
            Err(Failure::invalid(format!(
                "field {}: index metric type of BM25 function output field must be BM25, got {shown}",
                field.name
            )))
        }
        _ => Ok(Metric::Bm25),
    }
}

/// The metric of the output of a MinHash function.
fn metric_of_signatures(params: &ParamMap) -> Result<Metric, Failure> {
    match params.get(METRIC_TYPE) {
        Some(name) if !name.is_empty() && !name.eq_ignore_ascii_case("MHJACCARD") => {
            let shown: String = name.chars().take(64).collect();
            Err(Failure::invalid(format!(
                "index metric type of MinHash function output field must be MHJACCARD, got {shown}"
            )))
        }
        _ => Ok(Metric::MhJaccard),
    }
}

/// The defaults of Milvus, for signatures whose layout only the client knows.
const ONE_BAND: MinHashParams = MinHashParams {
    element_bits: 8,
    bands: 1,
};

/// The default MinHash index parameters for the output of a MinHash function.
fn bands_of_function(field: &FieldSchema) -> MinHashParams {
    /// The number of hash values per band. Two texts with similarity s share a band with
    /// probability s to this power.
    const BAND_VALUES: u32 = 4;
    let element_bits = MinHashFunction::VALUE_BITS;
    MinHashParams {
        element_bits,
        bands: (field.dim.unwrap_or(0) / element_bits / BAND_VALUES).max(1),
    }
}

fn minhash_params(
    field: &FieldSchema,
    params: &ParamMap,
    defaults: MinHashParams,
) -> Result<MinHashParams, Failure> {
    for key in [
        "with_raw_data",
        "mh_lsh_code_in_mem",
        "mh_lsh_shared_bloom_filter",
    ] {
        params
            .get(key)
            .map_or(Ok(()), |value| check_bool(key, value))?;
    }
    let number = |key, default| {
        let given = integer(params, key, 1, INT_MAX)?;
        Ok::<_, Failure>(given.map_or(default, |n| u32::try_from(n).expect("in 1..=i32::MAX")))
    };
    let minhash = MinHashParams {
        element_bits: number("mh_element_bit_width", defaults.element_bits)?,
        bands: number("mh_lsh_band", defaults.bands)?,
    };
    minhash
        .band_bytes(field.dim.unwrap_or(0) as usize)
        .map_err(Failure::invalid)?;
    Ok(minhash)
}

fn bm25_params(params: &ParamMap) -> Result<Bm25Params, Failure> {
    let Bm25Params { k1, b } = Bm25Params::default();
    let bm25 = Bm25Params {
        k1: float(params, "bm25_k1")?.unwrap_or(k1),
        b: float(params, "bm25_b")?.unwrap_or(b),
    };
    bm25.check().map_err(Failure::invalid)?;
    Ok(bm25)
}

pub(super) fn float<T: FromStr>(params: &ParamMap, key: &str) -> Result<Option<T>, Failure> {
    let Some(text) = params.get(key) else {
        return Ok(None);
    };
    text.trim().parse().map(Some).map_err(|_| {
        Failure::invalid(format!(
            "invalid float value, key: '{key}', value: '{text}', expected: float"
        ))
    })
}

/// Checks the parameters of the index type. The IVF types, `SCANN`, `DISKANN` and `AISAQ` are served by
/// the IVF index where that is possible, unless the client names the layout of a graph. The graph uses the
/// client's graph parameters if the index type has them.
fn dense(field: &FieldSchema, index_type: &str, params: &ParamMap) -> Result<IndexKind, Failure> {
    match index_type {
        "FLAT" | "GPU_BRUTE_FORCE" => return Ok(IndexKind::Flat),
        "HNSW_SQ" => {
            if let Some(other) = other_than(params, "sq_type", &QUANTIZERS[..6]) {
                return Err(Failure::invalid(format!(
                    "invalid scalar quantizer type: invalid parameter[expected=SQ4U, SQ6, SQ8, FP16, BF16 or FP32][actual={other}]"
                )));
            }
            check_refine(params, &QUANTIZERS)?;
        }
        "HNSW_PQ" | "HNSW_PRQ" => {
            check_quantizer(field, index_type, params)?;
            integer(params, "nrq", 1, 16)?;
            check_refine(params, &QUANTIZERS)?;
        }
        "IVF_PQ" | "GPU_IVF_PQ" => check_quantizer(field, index_type, params)?,
        "IVF_RABITQ" => {
            integer(params, "rbq_bits", 1, 9)?;
            check_refine(params, &QUANTIZERS[1..])?;
        }
        "SCANN" | "SCANN_DVR" => {
            if let Some(value) = params.get("with_raw_data") {
                check_bool("with_raw_data", value)?;
            }
        }
        "DISKANN" | "AISAQ" => {
            integer(params, "max_degree", 1, 2_048)?;
            integer(params, "search_list_size", 1, INT_MAX)?;
        }
        "GPU_CAGRA" => {
            integer(params, "intermediate_graph_degree", 1, INT_MAX)?;
            integer(params, "graph_degree", 1, INT_MAX)?;
            one_of(params, "build_algo", &["IVF_PQ", "NN_DESCENT"])?;
        }
        _ => {}
    }
    let has_lists = index_type.contains("IVF") || index_type.starts_with("SCANN");
    let nlist = if has_lists {
        integer(params, "nlist", 1, 65_536)?
    } else {
        None
    };
    one_of(params, LAYOUT, &["compact", "fast"])?;
    let can_cluster =
        field.dim.unwrap_or(0) as usize <= IvfParams::DIM_MAX && !params.contains_key(LAYOUT);
    if can_cluster && (has_lists || matches!(index_type, "DISKANN" | "AISAQ")) {
        let refine = params.get("refine");
        return Ok(IndexKind::Ivf {
            nlist: nlist.map(|n| u32::try_from(n).expect("in 1..=65536")),
            refine: index_type == "IVF_SQ8"
                || refine.is_some_and(|v| v.eq_ignore_ascii_case("true")),
        });
    }
    let fast = params
        .get(LAYOUT)
        .is_some_and(|layout| layout.eq_ignore_ascii_case("fast"));
    if index_type == AUTOINDEX {
        return Ok(if fast {
            IndexKind::AUTO_FAST
        } else {
            IndexKind::AUTO_COMPACT
        });
    }
    let (m, ef_construction) = if index_type.starts_with("HNSW") {
        graph_params(params)?
    } else {
        (M_DEFAULT, EF_CONSTRUCTION_DEFAULT)
    };
    Ok(IndexKind::Hnsw {
        m,
        ef_construction,
        layout: GraphLayout::of(fast),
    })
}

/// Parses `M` and `efConstruction`.
fn graph_params(params: &ParamMap) -> Result<(u32, u32), Failure> {
    let narrow = |asked: i64| u32::try_from(asked).expect("in 1..=i32::MAX");
    Ok((
        integer(params, "M", 2, 2_048)?.map_or(M_DEFAULT, narrow),
        integer(params, "efConstruction", 1, INT_MAX)?.map_or(EF_CONSTRUCTION_DEFAULT, narrow),
    ))
}

/// Checks the parameters of a product quantizer.
fn check_quantizer(
    field: &FieldSchema,
    index_type: &str,
    params: &ParamMap,
) -> Result<(), Failure> {
    integer(params, "nbits", 1, 24)?;
    let dim = i64::from(field.dim.unwrap_or(0));
    // Clients match on the exact message, which differs by index type.
    let article = if index_type == "HNSW_PQ" { "the" } else { "a" };
    // With 0, its default, `GPU_IVF_PQ` chooses the number itself.
    let least = i64::from(index_type != "GPU_IVF_PQ");
    match integer(params, "m", least, 65_536)? {
        Some(m @ 1..) if dim % m != 0 => Err(Failure::invalid(format!(
            "The dimension of {article} vector (dim) should be a multiple of the number of subquantizers (m). Dimension: {dim}, m: {m}"
        ))),
        _ => Ok(()),
    }
}

fn check_refine(params: &ParamMap, types: &[&str]) -> Result<(), Failure> {
    if let Some(other) = other_than(params, "refine", &["true", "false"]) {
        return Err(Failure::invalid(format!(
            "Type conflict in json: param 'refine' ({other:?}) should be a boolean"
        )));
    }
    match other_than(params, "refine_type", types) {
        None => Ok(()),
        Some(other) => Err(Failure::invalid(format!(
            "invalid refine type : {other}, optional types are [{}]",
            types.join(", ")
        ))),
    }
}

/// Validates the parameters of a sparse index. They have no effect, because every algorithm is
/// served by the same inverted lists with exact scores.
fn check_sparse(params: &ParamMap, metric: Metric) -> Result<(), Failure> {
    const ALGORITHMS: [&str; 6] = [
        "TAAT_NAIVE",
        "DAAT_WAND",
        "DAAT_MAXSCORE",
        "BLOCK_MAX_MAXSCORE",
        "BLOCK_MAX_WAND",
        "SINDI",
    ];
    const CODECS: [&str; 3] = ["block_streamvbyte", "block_maskedvbyte", "block_adaptive"];
    for (key, what, names) in [
        (
            "inverted_index_algo",
            "sparse inverted index algo",
            &ALGORITHMS[..],
        ),
        ("inverted_index_codec", "inverted_index_codec", &CODECS[..]),
    ] {
        if let Some(other) = other_than(params, key, names) {
            return Err(Failure::invalid(format!(
                "{what} {other} not found or not supported, supported: [{}]",
                names.join(" ")
            )));
        }
    }
    let [narrow, wide] = if metric == Metric::Bm25 {
        ["u16", "u32"]
    } else {
        ["fp16", "fp32"]
    };
    if let Some(other) = other_than(params, "quant_type", &["", narrow, wide]) {
        return Err(Failure::invalid(format!(
            "quant_type for {metric} metric must be '{narrow}' or '{wide}', got '{other}'"
        )));
    }
    integer(params, "block_max_block_size", 1, INT_MAX)?;
    integer(params, "sindi_window_size", 1_024, 65_535)?;
    match float::<f64>(params, "drop_ratio_build")? {
        Some(ratio) if !(0.0..1.0).contains(&ratio) => Err(Failure::invalid(format!(
            "Out of range in json: param 'drop_ratio_build' ({ratio:?}) should be in range [0.000000, 1.000000)"
        ))),
        _ => Ok(()),
    }
}
