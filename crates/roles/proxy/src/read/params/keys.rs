//! Which parameters each part of a read has, and what becomes of the others.
//!
//! A key is refused if it is a misspelt one, or if it would change the answer in another place. Any other
//! key belongs to the client, or only tunes an index of Milvus.

use holdfast_proto::kv::Params;
use holdfast_types::{Failure, spelling};

type Keys = &'static [&'static str];

/// The key of a nested JSON object with more parameters.
pub(super) const NESTED: &str = "params";
/// An argument of the call, which only the search iterator of the Node.js SDK sends as a parameter.
pub(super) const GUARANTEE_TIMESTAMP: &str = "guarantee_timestamp";
pub(super) const FOR_THE_CALL: &str = "pass it to the call itself";

const OF_ALL_READS: Keys = &[
    NESTED,
    "limit",
    "offset",
    "ignore_growing",
    "collection_id",
    "timezone",
    "time_fields",
    "iterator",
    "order_by_fields",
    "group_by_fields",
];
const OF_HITS: Keys = &["topk", "round_decimal", "group_by_field"];
/// The parameters that say more about groups, and need a field to group by.
pub(super) const OF_GROUPS: Keys = &[
    "group_size",
    "strict_group_size",
    "rank_group_scorer",
    "json_path",
    "json_type",
    "strict_cast",
];
const OF_ONE_FIELD: Keys = &[
    "radius",
    "range_filter",
    "element_scope",
    "explain",
    "enable_recall_calculation",
];
pub(super) const OF_SEARCH_ITERATORS: Keys = &[
    "search_iter_v2",
    "search_iter_batch_size",
    "search_iter_id",
    "search_iter_last_bound",
];
const OF_QUERY_ITERATORS: Keys = &["query_iter_last_pk", "query_iter_last_element_offset"];
/// The parameters that name a field, its metric and its analyzer. Clients pass them to all their reads.
const OF_FIELD: Keys = &["anns_field", "metric_type", "analyzer_name"];
const OF_EFFORT: Keys = &[
    "recall",
    "level",
    "ef",
    "efSearch",
    "nprobe",
    "search_list",
    "search_list_size",
    "drop_ratio_search",
    "retrieval_ann_ratio",
    "max_sim_candidates",
];
const RANKER_NAMES: Keys = &[NESTED, "reranker", "strategy"];
const OF_SCORES: Keys = &["k", "weights", "norm_score", "score_mode"];
const OF_DECAY: Keys = &["function", "origin", "scale", "offset", "decay"];
const OF_MODEL: Keys = &[
    "provider",
    "model_name",
    "endpoint",
    "max_client_batch_size",
    "queries",
    "truncation_direction",
    "truncate_prompt_tokens",
];
const OF_BOOST: Keys = &["filter", "weight", "random_score"];
const OF_ALL_BOOSTS: Keys = &["boost_mode", "function_mode"];

/// Keys that are refused in a place, with the remedy.
type Misplaced = (Keys, &'static str);

const ARGUMENTS: Misplaced = (
    &[
        "filter",
        "expr",
        "expr_params",
        "filter_params",
        "output_fields",
        "partition_name",
        "partition_names",
        "namespace",
        "consistency_level",
        GUARANTEE_TIMESTAMP,
        "search_params",
        "ranker",
        "highlighter",
    ],
    FOR_THE_CALL,
);
const ORDER: Misplaced = (&["order_by"], "write order_by_fields");
const GROUPS: Misplaced = (&["group_by", "grouping_field"], "write group_by_fields");
const FOR_SEARCHES: &str = "only a search has it";
const FOR_EACH_SEARCH: &str = "pass it to each search of the hybrid search";
const FOR_OTHER_RANKERS: &str = "it belongs to another kind of ranker";
const BOOST_MODES: Misplaced = (
    OF_ALL_BOOSTS,
    "pass it in the params of a FunctionScore that has boosts",
);

/// A part of a request that has parameters.
pub(crate) struct Place {
    own: &'static [Keys],
    misplaced: &'static [Misplaced],
}

impl Place {
    /// A search, by itself or in a hybrid search.
    pub(super) const SEARCH: Self = Self {
        own: &[
            OF_ALL_READS,
            OF_HITS,
            OF_GROUPS,
            OF_ONE_FIELD,
            OF_SEARCH_ITERATORS,
            &[GUARANTEE_TIMESTAMP],
            OF_FIELD,
            OF_EFFORT,
        ],
        misplaced: &[
            ARGUMENTS,
            ORDER,
            GROUPS,
            (OF_QUERY_ITERATORS, "only a query has it"),
            (&["weights", "reranker"], "pass it to a ranker"),
        ],
    };
    /// The ranked hits of a hybrid search.
    pub(super) const HYBRID: Self = Self {
        own: &[OF_ALL_READS, OF_HITS, OF_GROUPS, RANKER_NAMES, OF_SCORES],
        misplaced: &[
            ARGUMENTS,
            ORDER,
            GROUPS,
            (OF_ONE_FIELD, FOR_EACH_SEARCH),
            (OF_EFFORT, FOR_EACH_SEARCH),
        ],
    };
    pub(super) const QUERY: Self = Self {
        own: &[OF_ALL_READS, OF_QUERY_ITERATORS],
        misplaced: &[
            ARGUMENTS,
            ORDER,
            GROUPS,
            (&["topk"], "write limit"),
            (OF_HITS, FOR_SEARCHES),
            (OF_GROUPS, FOR_SEARCHES),
            (OF_ONE_FIELD, FOR_SEARCHES),
            (OF_SEARCH_ITERATORS, FOR_SEARCHES),
        ],
    };
    /// A function that ranks by RRF or by weights.
    pub(crate) const SCORES: Self = Self {
        own: &[RANKER_NAMES, OF_SCORES],
        misplaced: &[
            (OF_DECAY, FOR_OTHER_RANKERS),
            (OF_MODEL, FOR_OTHER_RANKERS),
            (OF_BOOST, FOR_OTHER_RANKERS),
            BOOST_MODES,
        ],
    };
    pub(crate) const DECAY: Self = Self {
        own: &[RANKER_NAMES, OF_SCORES, OF_DECAY],
        misplaced: &[
            (OF_MODEL, FOR_OTHER_RANKERS),
            (OF_BOOST, FOR_OTHER_RANKERS),
            BOOST_MODES,
        ],
    };
    pub(crate) const MODEL: Self = Self {
        own: &[RANKER_NAMES, OF_MODEL],
        misplaced: &[
            (OF_SCORES, FOR_OTHER_RANKERS),
            (OF_DECAY, FOR_OTHER_RANKERS),
            (OF_BOOST, FOR_OTHER_RANKERS),
            BOOST_MODES,
        ],
    };
    pub(crate) const BOOST: Self = Self {
        own: &[RANKER_NAMES, OF_BOOST],
        misplaced: &[
            (OF_SCORES, FOR_OTHER_RANKERS),
            (OF_DECAY, FOR_OTHER_RANKERS),
            (OF_MODEL, FOR_OTHER_RANKERS),
            (&["expr"], "write filter"),
            BOOST_MODES,
        ],
    };
    /// What all functions of a request share.
    pub(crate) const FUNCTIONS: Self = Self {
        own: &[OF_ALL_BOOSTS],
        misplaced: &[
            (OF_SCORES, "pass it to the function that ranks"),
            (OF_BOOST, "pass it to each boost"),
        ],
    };
    pub(crate) const HIGHLIGHTER: Self = Self {
        own: &[&[
            "highlight_query",
            "highlight_search_text",
            "pre_tags",
            "post_tags",
            "fragment_offset",
            "fragment_size",
            "num_of_fragments",
        ]],
        misplaced: &[],
    };

    /// Refuses the parameters that are misspelt, or that ask for something which this place does not do.
    pub(crate) fn check(&self, params: &Params) -> Result<(), Failure> {
        for (key, value) in params.iter() {
            if value.is_empty() || self.own().any(|own| own == key) {
                continue;
            }
            let misplaced = self.misplaced.iter().flat_map(|(keys, _)| *keys).copied();
            let known = spelling::meant(key, self.own().chain(misplaced)).unwrap_or(key);
            match self.misplaced.iter().find(|it| it.0.contains(&known)) {
                Some(_) if is_unset(known, value) => {}
                Some((_, remedy)) => {
                    return Err(
                        params.invalid(key, format_args!("it has no effect here: {remedy}"))
                    );
                }
                None if known == key => {}
                None => return Err(params.invalid(key, spelling::misspelt(key, known).message)),
            }
        }
        Ok(())
    }

    fn own(&self) -> impl Iterator<Item = &'static str> {
        self.own.iter().flat_map(|keys| *keys).copied()
    }
}

/// The known spelling of a key of a ranker or a hybrid search, which may have any letter case.
pub(super) fn in_known_case(key: &str) -> &str {
    let places = [Place::HYBRID, Place::DECAY, Place::MODEL, Place::BOOST];
    let mut known = places.iter().flat_map(Place::own);
    let mut shared = OF_ALL_BOOSTS.iter().copied();
    let is_same = |known: &&str| known.eq_ignore_ascii_case(key);
    let found = known.find(is_same).or_else(|| shared.find(is_same));
    found.unwrap_or(key)
}

/// Whether a value is what clients send for a parameter that their user has not set.
pub(super) fn is_unset(key: &str, value: &str) -> bool {
    matches!(
        (key, value.trim()),
        (_, "" | "false" | "False" | "[]" | "{}")
            | (
                "offset" | "collection_id" | "level" | GUARANTEE_TIMESTAMP,
                "0"
            )
            | ("round_decimal", "-1")
            | ("group_size", "0" | "1")
            | ("rank_group_scorer", "max")
    )
}
