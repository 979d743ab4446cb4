//! The metrics and parameters of an index over the vectors in an array of structs.

use holdfast_types::{Failure, Metric, VectorType};

use super::{
    METRIC_TYPE, ParamMap, integer, one_of,
    vector::{self, INT_MAX},
};

/// The count-valued parameters of the strategies that encode a list as one vector.
const COUNTS: [&str; 7] = [
    "muvera_num_projections",
    "muvera_num_repeats",
    "lemur_hidden_dim",
    "lemur_num_train_samples",
    "lemur_num_epochs",
    "lemur_batch_size",
    "lemur_num_layers",
];

/// Parses the metric: a list metric, which is the default, or a vector metric for element-level
/// searches. Also validates the parameters that only lists have.
pub(super) fn metric(element: VectorType, params: &ParamMap) -> Result<Metric, Failure> {
    check_strategy(params)?;
    let Some(name) = params.get(METRIC_TYPE).filter(|name| !name.is_empty()) else {
        return Ok(Metric::default_for_lists(element));
    };
    let is_built = |metric: &Metric| metric.of_vectors().applies_to(element);
    if let Some(metric) = name.parse::<Metric>().ok().filter(is_built) {
        return Ok(metric);
    }
    const OF_NUMBERS: &str = "L2 IP COSINE MAX_SIM MAX_SIM_COSINE MAX_SIM_L2 MAX_SIM_IP";
    let (kind, supported) = match element {
        VectorType::Binary => (
            "binary",
            "HAMMING JACCARD MHJACCARD MAX_SIM_HAMMING MAX_SIM_JACCARD",
        ),
        VectorType::Int8 => ("int", OF_NUMBERS),
        VectorType::Float | VectorType::Float16 | VectorType::BFloat16 | VectorType::Sparse => {
            ("float", OF_NUMBERS)
        }
    };
    let shown: String = name.chars().take(64).collect();
    Err(Failure::invalid(format!(
        "array of vector with {kind} element type does not support metric type: {shown}, supported: [{supported}]"
    )))
}

/// Validates the strategy. Every strategy is served by an index over all vectors, which is what
/// `tokenann` asks for.
fn check_strategy(params: &ParamMap) -> Result<(), Failure> {
    one_of(
        params,
        "emb_list_strategy",
        &["tokenann", "muvera", "lemur"],
    )?;
    for key in COUNTS {
        integer(params, key, 1, INT_MAX)?;
    }
    for key in ["muvera_seed", "lemur_seed"] {
        integer(params, key, i64::MIN, i64::MAX)?;
    }
    vector::float::<f32>(params, "lemur_learning_rate").map(drop)
}
