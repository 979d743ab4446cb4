//! Turns the hits of a search by element into one hit per row, for a hybrid search that ranks rows.

use holdfast_proto::kv::Params;
use holdfast_segment::Hit;
use holdfast_types::Failure;
use serde_json::{Map, Value};

/// The parameter of a search: `{"collapse": {"strategy": "topk_sum", "topk": 3}}`.
pub const KEY: &str = "element_scope";
/// Maximum length of the `element_scope` parameter, in bytes.
const TEXT_BYTES_MAX: usize = 1 << 10;

/// How the scores of a row's matching elements are combined into the row's score.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Collapse {
    /// How many of a row's best elements count. `None` means all.
    best: Option<usize>,
    /// Whether the elements' scores are summed rather than averaged.
    is_sum: bool,
}

impl Collapse {
    /// The score of the best element.
    pub const BEST: Self = Self {
        best: Some(1),
        is_sum: false,
    };

    /// Parses the `element_scope` parameter. Returns `None` if it is absent.
    pub fn of(params: &Params) -> Result<Option<Self>, Failure> {
        let parsed = params.text(KEY).map(Self::parse).transpose();
        parsed.map_err(Failure::invalid)
    }

    fn parse(text: &str) -> Result<Self, String> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(format!("{KEY} has more than {TEXT_BYTES_MAX} bytes"));
        }
        let scope: Value = serde_json::from_str(text).unwrap_or_default();
        let path = format!("{KEY}.collapse");
        let collapse = members(&scope, KEY, &["collapse"])?.get("collapse");
        let collapse = collapse.ok_or_else(|| format!("{path} is required"))?;
        let collapse = members(collapse, &path, &["strategy", "topk"])?;
        let strategy = collapse.get("strategy").map_or(Some(""), Value::as_str);
        let strategy = strategy
            .ok_or_else(|| format!("{path}.strategy must be a string"))?
            .trim();
        let (is_sum, has_count) = match strategy {
            "" => return Err(format!("{path}.strategy is required")),
            "max" | "avg" => (false, false),
            "sum" => (true, false),
            "topk_avg" => (false, true),
            "topk_sum" => (true, true),
            other => {
                return Err(format!(
                    "unsupported {path}.strategy: {other}: use max, sum, avg, topk_sum or topk_avg"
                ));
            }
        };
        let best = match (collapse.get("topk").map(Value::as_i64), has_count) {
            (Some(None), _) => return Err(format!("{path}.topk must be an integer")),
            (Some(Some(..=0)), _) => return Err(format!("{path}.topk must be positive")),
            (Some(_), false) => {
                return Err(format!("{path}.topk is only valid for topk strategies"));
            }
            (None, true) => return Err(format!("{path}.topk is required for strategy {strategy}")),
            (Some(Some(count)), true) => usize::try_from(count).ok(),
            (None, false) => (strategy == "max").then_some(1),
        };
        Ok(Self { best, is_sum })
    }

    /// Returns the strategy's name if it sums scores, which makes no sense for distance metrics.
    pub fn name_if_sum(self) -> Option<&'static str> {
        self.is_sum.then_some(match self.best {
            None => "sum",
            Some(_) => "topk_sum",
        })
    }

    /// Collapses element hits, which must be ordered by distance, into one hit per row. The result
    /// is ordered by distance, then key.
    pub fn rows(self, mut hits: Vec<Hit>) -> Vec<Hit> {
        // A stable sort, so that the best of each row stay first.
        hits.sort_by(|a, b| a.pk.cmp(&b.pk));
        let rows = hits.chunk_by(|a, b| a.pk == b.pk).map(|elements| {
            let best = &elements[..elements.len().min(self.best.unwrap_or(usize::MAX))];
            let sum: f32 = best.iter().map(|hit| hit.distance).sum();
            Hit {
                distance: if self.is_sum {
                    sum
                } else {
                    sum / best.len() as f32
                },
                element: None,
                ..best[0].clone()
            }
        });
        let mut rows: Vec<Hit> = rows.collect();
        rows.sort_by(|a, b| a.distance.total_cmp(&b.distance));
        rows
    }
}

/// Checks that `value` is a JSON object with no keys other than `keys`, and returns its members.
/// `path` is for error messages.
fn members<'a>(
    value: &'a Value,
    path: &str,
    keys: &[&str],
) -> Result<&'a Map<String, Value>, String> {
    let members = value
        .as_object()
        .ok_or_else(|| format!("{path} must be a JSON object"))?;
    match members.keys().find(|key| !keys.contains(&key.as_str())) {
        Some(key) => Err(format!("unsupported {path} key: {key}")),
        None => Ok(members),
    }
}
