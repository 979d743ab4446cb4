//! Distance metrics.
//!
//! Inside Holdfast, a smaller **distance** is always closer. Clients see a **score**:
//! [`Metric::score`] converts a distance to it, once, when the answer is built.

use std::{fmt, str::FromStr};

use crate::VectorType;

/// How two vectors are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Metric {
    /// Squared Euclidean distance.
    L2,
    /// Inner product; larger is closer.
    Ip,
    /// Cosine of the angle; larger is closer. The zero vector has cosine 0 with everything.
    Cosine,
    /// Number of differing bits.
    Hamming,
    /// 1 - |a AND b| / |a OR b|; two zero vectors have distance 0.
    Jaccard,
    /// How well a text matches the words of a query, by their frequencies in the text and in all
    /// texts; larger is closer. For the output of a BM25 function.
    Bm25,
    /// The fraction of equal values in two MinHash signatures; larger is closer. For binary
    /// vectors.
    MhJaccard,
}

impl Metric {
    /// Whether a larger score is closer.
    #[must_use]
    pub fn larger_is_closer(self) -> bool {
        matches!(self, Self::Ip | Self::Cosine | Self::Bm25 | Self::MhJaccard)
    }

    /// The score a client sees for an internal distance (smaller is closer). Its own inverse.
    #[must_use]
    pub fn score(self, distance: f32) -> f32 {
        if self.larger_is_closer() {
            -distance
        } else {
            distance
        }
    }

    /// Whether vectors of this type can be compared by this metric.
    #[must_use]
    pub fn applies_to(self, vector: VectorType) -> bool {
        match vector {
            VectorType::Binary => matches!(self, Self::Hamming | Self::Jaccard | Self::MhJaccard),
            VectorType::Sparse => matches!(self, Self::Ip | Self::Bm25),
            VectorType::Float | VectorType::Float16 | VectorType::BFloat16 | VectorType::Int8 => {
                matches!(self, Self::L2 | Self::Ip | Self::Cosine)
            }
        }
    }

    /// The metric used when a client names none.
    #[must_use]
    pub fn default_for(vector: VectorType) -> Self {
        match vector {
            VectorType::Binary => Self::Hamming,
            VectorType::Sparse => Self::Ip,
            VectorType::Float | VectorType::Float16 | VectorType::BFloat16 | VectorType::Int8 => {
                Self::Cosine
            }
        }
    }
}

impl fmt::Display for Metric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::L2 => "L2",
            Self::Ip => "IP",
            Self::Cosine => "COSINE",
            Self::Hamming => "HAMMING",
            Self::Jaccard => "JACCARD",
            Self::Bm25 => "BM25",
            Self::MhJaccard => "MHJACCARD",
        })
    }
}

/// The text is not the name of a metric that Holdfast supports.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("metric_type: {0:?} is not one of L2, IP, COSINE, HAMMING, JACCARD, BM25, MHJACCARD")]
pub struct UnknownMetric(pub String);

impl FromStr for Metric {
    type Err = UnknownMetric;

    fn from_str(text: &str) -> Result<Self, UnknownMetric> {
        match text.to_ascii_uppercase().as_str() {
            "L2" => Ok(Self::L2),
            "IP" => Ok(Self::Ip),
            "COSINE" => Ok(Self::Cosine),
            "HAMMING" => Ok(Self::Hamming),
            "JACCARD" => Ok(Self::Jaccard),
            "BM25" => Ok(Self::Bm25),
            "MHJACCARD" => Ok(Self::MhJaccard),
            _ => Err(UnknownMetric(text.to_owned())),
        }
    }
}
