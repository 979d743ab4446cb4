//! Decay: a factor between 0 and 1 that falls with the distance of a value from an origin.

use holdfast_types::Failure;

/// How the factor falls with the distance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Curve {
    Gauss,
    Exponential,
    /// Falls to [`Decay::at_scale`], and stays there.
    Linear,
}

/// A function from a value to a factor.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Decay {
    curve: Curve,
    /// The value with factor 1.
    origin: f64,
    /// Up to this distance from the origin the factor is 1.
    offset: f64,
    /// The distance beyond `offset` at which the factor has fallen to `at_scale`.
    scale: f64,
    at_scale: f64,
}

impl Decay {
    /// Parses a decay's parameters. `function` names the curve. `number` looks up a numeric
    /// parameter, and returns `None` if it is missing.
    pub fn of(
        function: Option<&str>,
        number: impl Fn(&str) -> Result<Option<f64>, Failure>,
    ) -> Result<Self, Failure> {
        let curve = match function {
            Some("gauss") => Curve::Gauss,
            Some("exp") => Curve::Exponential,
            Some("linear") => Curve::Linear,
            Some(other) => {
                return Err(Failure::invalid(format!(
                    "function: decay: invalid function {other:?}, must be one of [gauss, exp, linear]"
                )));
            }
            None => {
                return Err(Failure::invalid(
                    "function: decay function not specified, choose gauss, exp or linear",
                ));
            }
        };
        let required = |key: &str| {
            let missing = || format!("{key}: a decay needs it (decay {key} not specified)");
            number(key)?.ok_or_else(|| Failure::invalid(missing()))
        };
        let decay = Self {
            curve,
            origin: required("origin")?,
            scale: required("scale")?,
            offset: number("offset")?.unwrap_or(0.0),
            at_scale: number("decay")?.unwrap_or(0.5),
        };
        let Self {
            scale,
            offset,
            at_scale,
            ..
        } = decay;
        for (key, value, is_valid, expected, rule) in [
            ("scale", scale, scale > 0.0, "greater than 0", "> 0"),
            ("offset", offset, offset >= 0.0, "at least 0", ">= 0"),
            (
                "decay",
                at_scale,
                at_scale > 0.0 && at_scale < 1.0,
                "between 0 and 1",
                "0 < decay < 1",
            ),
        ] {
            if !is_valid {
                return Err(Failure::invalid(format!(
                    "{key}: {value} is not {expected} (decay: {key} must be {rule}, got {value:.6})"
                )));
            }
        }
        Ok(decay)
    }

    /// The factor for a value. A row without a value counts as infinitely far from the origin.
    pub fn factor(&self, value: Option<f64>) -> f64 {
        let distance = value.map_or(f64::INFINITY, |value| (value - self.origin).abs());
        let steps = (distance - self.offset).max(0.0) / self.scale;
        match self.curve {
            Curve::Gauss => self.at_scale.powf(steps * steps),
            Curve::Exponential => self.at_scale.powf(steps),
            Curve::Linear => (1.0 - (1.0 - self.at_scale) * steps).max(self.at_scale),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decay(function: &str, params: &[(&str, f64)]) -> Result<Decay, Failure> {
        Decay::of(Some(function), |key| {
            Ok(params.iter().find(|(k, _)| *k == key).map(|(_, v)| *v))
        })
    }

    #[test]
    fn every_curve_is_1_near_the_origin_and_the_given_factor_at_the_scale() {
        let params = [
            ("origin", 10.0),
            ("scale", 4.0),
            ("offset", 1.0),
            ("decay", 0.25),
        ];
        for (function, twice_as_far, without_value) in [
            ("gauss", 0.25_f64.powi(4), 0.0),
            ("exp", 0.25_f64.powi(2), 0.0),
            ("linear", 0.25, 0.25),
        ] {
            let decay = decay(function, &params).unwrap();
            for (value, expect) in [
                (Some(10.0), 1.0),
                (Some(9.0), 1.0),
                (Some(15.0), 0.25),
                (Some(5.0), 0.25),
                (Some(19.0), twice_as_far),
                (None, without_value),
            ] {
                let factor = decay.factor(value);
                assert!(
                    (factor - expect).abs() < 1e-12,
                    "{function} of {value:?}: {factor} is not {expect}"
                );
            }
        }
    }

    #[test]
    fn invalid_parameters_are_refused_by_name() {
        let origin = ("origin", 0.0);
        for (function, params, expect) in [
            ("cubic", vec![origin], "function: "),
            ("exp", vec![("scale", 1.0)], "origin: "),
            ("exp", vec![origin], "scale: "),
            ("exp", vec![origin, ("scale", 0.0)], "scale: "),
            (
                "exp",
                vec![origin, ("scale", 1.0), ("offset", -1.0)],
                "offset: ",
            ),
            (
                "exp",
                vec![origin, ("scale", 1.0), ("decay", 1.0)],
                "decay: ",
            ),
        ] {
            let failure = decay(function, &params).unwrap_err();
            assert!(failure.message.starts_with(expect), "{failure}");
        }
    }
}
