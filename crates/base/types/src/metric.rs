//! Distance metrics.
//!
//! Inside Holdfast, a smaller **distance** is always closer. Clients see a **score**:
//! [`Metric::score`] converts a distance to it, once, when the answer is built.

use std::{fmt, str::FromStr};

use crate::VectorType;

/// How two vectors, or two lists of vectors, are compared.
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
    /// Compares lists of vectors: the sum, over the vectors of the query, of the largest cosine with
    /// a vector of the row.
    MaxSimCosine,
    /// Like [`Self::MaxSimCosine`], with the largest inner product.
    MaxSimIp,
    /// Like [`Self::MaxSimCosine`], with the smallest squared Euclidean distance.
    MaxSimL2,
    /// Like [`Self::MaxSimCosine`], with the smallest Hamming distance.
    MaxSimHamming,
    /// Like [`Self::MaxSimCosine`], with the smallest Jaccard distance.
    MaxSimJaccard,
}

impl Metric {
    /// Returns the metric that compares single vectors: the underlying metric of a MaxSim metric,
    /// and otherwise `self`.
    #[must_use]
    pub fn of_vectors(self) -> Self {
        match self {
            Self::MaxSimCosine => Self::Cosine,
            Self::MaxSimIp => Self::Ip,
            Self::MaxSimL2 => Self::L2,
            Self::MaxSimHamming => Self::Hamming,
            Self::MaxSimJaccard => Self::Jaccard,
            Self::L2
            | Self::Ip
            | Self::Cosine
            | Self::Hamming
            | Self::Jaccard
            | Self::Bm25
            | Self::MhJaccard => self,
        }
    }

    /// Whether the metric compares lists of vectors.
    #[must_use]
    pub fn is_max_sim(self) -> bool {
        self.of_vectors() != self
    }

    /// Whether a larger score is closer.
    #[must_use]
    pub fn larger_is_closer(self) -> bool {
        matches!(
            self.of_vectors(),
            Self::Ip | Self::Cosine | Self::Bm25 | Self::MhJaccard
        )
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

    /// Whether single vectors of this type can be compared by this metric.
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

    /// The metric used for lists of vectors when a client names none.
    #[must_use]
    pub fn default_for_lists(vector: VectorType) -> Self {
        match Self::default_for(vector) {
            Self::Hamming => Self::MaxSimHamming,
            _ => Self::MaxSimCosine,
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
            Self::MaxSimCosine => "MAX_SIM_COSINE",
            Self::MaxSimIp => "MAX_SIM_IP",
            Self::MaxSimL2 => "MAX_SIM_L2",
            Self::MaxSimHamming => "MAX_SIM_HAMMING",
            Self::MaxSimJaccard => "MAX_SIM_JACCARD",
        })
    }
}

/// The text is not the name of a metric that Holdfast supports.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "metric_type: {0:?} is not one of L2, IP, COSINE, HAMMING, JACCARD, BM25, MHJACCARD, MAX_SIM, MAX_SIM_COSINE, MAX_SIM_IP, MAX_SIM_L2, MAX_SIM_HAMMING, MAX_SIM_JACCARD"
)]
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
            "MAX_SIM" | "MAX_SIM_COSINE" => Ok(Self::MaxSimCosine),
            "MAX_SIM_IP" => Ok(Self::MaxSimIp),
            "MAX_SIM_L2" => Ok(Self::MaxSimL2),
            "MAX_SIM_HAMMING" => Ok(Self::MaxSimHamming),
            "MAX_SIM_JACCARD" => Ok(Self::MaxSimJaccard),
            _ => Err(UnknownMetric(text.to_owned())),
        }
    }
}
