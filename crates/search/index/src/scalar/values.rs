//! The distinct values of an index, and how they compare.

use std::{cmp::Ordering, ops::Range};

use holdfast_types::Value;

use super::tag;
use crate::{
    error::DamagedIndex,
    file::{Reader, Section},
};

/// The numbers in a file that stand for the types of values.
pub(super) mod family {
    pub(in crate::scalar) const BOOL: u32 = 1;
    pub(in crate::scalar) const INT: u32 = 2;
    pub(in crate::scalar) const FLOAT: u32 = 3;
    pub(in crate::scalar) const TEXT: u32 = 4;
}

/// Distinct values, ascending.
#[derive(Clone)]
pub(super) enum DistinctValues {
    /// 0 for false, 1 for true.
    Bool(Section<i64>),
    Int(Section<i64>),
    /// Never NaN or -0.
    Float(Section<f64>),
    Text {
        offsets: Section<u32>,
        bytes: Section<u8>,
    },
}

impl DistinctValues {
    /// Reads and validates the values. `None` if there is no such family.
    pub(super) fn open(
        file: &Reader,
        number: u32,
        count: usize,
    ) -> Result<Option<Self>, DamagedIndex> {
        Ok(Some(match number {
            family::BOOL | family::INT => {
                let values = file.array::<i64>(tag::VALUES, "values", count)?;
                if let Some(i) = values.get().windows(2).position(|w| w[0] >= w[1]) {
                    return Err(values.damaged(i, "values do not ascend"));
                }
                if number == family::INT {
                    Self::Int(values)
                } else {
                    if let Some(i) = values.get().iter().position(|k| !(0..=1).contains(k)) {
                        return Err(values.damaged(i, "neither true nor false"));
                    }
                    Self::Bool(values)
                }
            }
            family::FLOAT => {
                let values = file.array::<f64>(tag::VALUES, "values", count)?;
                if let Some(i) = values.get().iter().position(|k| k.is_nan()) {
                    return Err(values.damaged(i, "not a number"));
                }
                if let Some(i) = values.get().windows(2).position(|w| w[0] >= w[1]) {
                    return Err(values.damaged(i, "values do not ascend"));
                }
                Self::Float(values)
            }
            family::TEXT => {
                let offsets = file.array::<u32>(tag::VALUE_OFFSETS, "value offsets", count + 1)?;
                let bytes = file.bytes(tag::VALUES, "values")?;
                offsets.check_offsets(bytes.get().len())?;
                let values = Self::Text { offsets, bytes };
                values.check_texts()?;
                values
            }
            _ => return Ok(None),
        }))
    }

    fn check_texts(&self) -> Result<(), DamagedIndex> {
        let Self::Text { offsets, bytes } = self else {
            return Ok(());
        };
        for i in 0..self.len() {
            let at = offsets.get()[i] as usize;
            if std::str::from_utf8(self.text(i)).is_err() {
                return Err(bytes.damaged(at, "not UTF-8"));
            }
            if i > 0 && self.text(i - 1) >= self.text(i) {
                return Err(bytes.damaged(at, "values do not ascend"));
            }
        }
        Ok(())
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Self::Bool(values) | Self::Int(values) => values.get().len(),
            Self::Float(values) => values.get().len(),
            Self::Text { offsets, .. } => offsets.get().len() - 1,
        }
    }

    /// The bytes of text `i`. Empty for other families.
    fn text(&self, i: usize) -> &[u8] {
        match self {
            Self::Text { offsets, bytes } => {
                &bytes.get()[offsets.get()[i] as usize..offsets.get()[i + 1] as usize]
            }
            Self::Bool(_) | Self::Int(_) | Self::Float(_) => &[],
        }
    }

    /// The position of `value`, as a range of length 1. If it does not occur, the range is empty
    /// and is where the value would be. `None` if the value cannot be compared with this family.
    /// For NaN, the position has no meaning.
    pub(super) fn position(&self, value: &Value) -> Option<Range<usize>> {
        let between = |less: usize, not_greater: usize| Some(less..not_greater);
        match (self, value) {
            (Self::Bool(values), Value::Bool(b)) => {
                let values = values.get();
                let b = i64::from(*b);
                between(
                    values.partition_point(|&k| k < b),
                    values.partition_point(|&k| k <= b),
                )
            }
            (Self::Int(values), Value::Int(v)) => {
                let values = values.get();
                between(
                    values.partition_point(|k| k < v),
                    values.partition_point(|k| k <= v),
                )
            }
            (Self::Int(values), Value::Float(v)) => {
                let values = values.get();
                between(
                    values.partition_point(|&k| int_to_float(k, *v) == Some(Ordering::Less)),
                    values.partition_point(|&k| {
                        matches!(int_to_float(k, *v), Some(Ordering::Less | Ordering::Equal))
                    }),
                )
            }
            (Self::Float(values), Value::Float(v)) => {
                let values = values.get();
                between(
                    values.partition_point(|k| k < v),
                    values.partition_point(|k| k <= v),
                )
            }
            (Self::Float(values), Value::Int(v)) => {
                let values = values.get();
                between(
                    values.partition_point(|&k| int_to_float(*v, k) == Some(Ordering::Greater)),
                    values.partition_point(|&k| {
                        matches!(
                            int_to_float(*v, k),
                            Some(Ordering::Greater | Ordering::Equal)
                        )
                    }),
                )
            }
            (Self::Text { .. }, Value::Str(v)) => between(
                self.texts_before(|text| text < v.as_bytes()),
                self.texts_before(|text| text <= v.as_bytes()),
            ),
            _ => None,
        }
    }

    /// The positions of the texts that start with `prefix`. `None` for other families.
    pub(super) fn prefix(&self, prefix: &str) -> Option<Range<usize>> {
        let prefix = prefix.as_bytes();
        matches!(self, Self::Text { .. }).then(|| {
            let start = self.texts_before(|text| text < prefix);
            start..self.texts_before(|text| text < prefix || text.starts_with(prefix))
        })
    }

    /// The positions of the texts for which `matches` returns true. `None` for other families.
    pub(super) fn matching(&self, mut matches: impl FnMut(&str) -> bool) -> Option<Vec<usize>> {
        matches!(self, Self::Text { .. }).then(|| {
            (0..self.len())
                .filter(|&i| std::str::from_utf8(self.text(i)).is_ok_and(&mut matches))
                .collect()
        })
    }

    /// The position of the first text for which `before` returns false, by binary search.
    fn texts_before(&self, before: impl Fn(&[u8]) -> bool) -> usize {
        let mut low = 0;
        let mut high = self.len();
        while low < high {
            let middle = low + (high - low) / 2;
            if before(self.text(middle)) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }
}

/// Compares by value, without rounding the integer. `None` for NaN.
fn int_to_float(int: i64, float: f64) -> Option<Ordering> {
    const LIMIT: f64 = 9_223_372_036_854_775_808.0; // 2^63
    if float.is_nan() {
        return None;
    }
    if float >= LIMIT {
        return Some(Ordering::Less);
    }
    if float < -LIMIT {
        return Some(Ordering::Greater);
    }
    let whole = float.trunc();
    let fraction = 0.0_f64.partial_cmp(&(float - whole))?;
    Some(int.cmp(&(whole as i64)).then(fraction))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_and_floats_compare_without_rounding() {
        use Ordering::{Equal, Greater, Less};
        for (int, float, expected) in [
            (3, 3.0, Equal),
            (3, 3.5, Less),
            (-3, -3.5, Greater),
            (0, -0.0, Equal),
            (i64::MAX, 9_223_372_036_854_775_807.0, Less),
            (i64::MIN, -9_223_372_036_854_775_808.0, Equal),
            ((1 << 53) + 1, 9_007_199_254_740_992.0, Greater),
            (0, f64::INFINITY, Less),
            (0, f64::NEG_INFINITY, Greater),
        ] {
            assert_eq!(int_to_float(int, float), Some(expected), "{int} {float}");
        }
        assert_eq!(int_to_float(0, f64::NAN), None);
    }
}
