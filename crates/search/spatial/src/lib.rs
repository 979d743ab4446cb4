//! Evaluates the spatial conditions of filters, in the plane: Z and M are ignored.
//!
//! | module     | responsibility                                                   |
//! |------------|------------------------------------------------------------------|
//! | `matcher`  | one condition, for one row after another                         |
//! | `shape`    | a geometry as points, lines and areas that do not overlap        |
//! | `outline`  | the quick answer for a row that is away from the edges of areas  |
//! | `relate`   | how two shapes lie to each other                                 |
//! | `lines`    | the same for lines alone, without rounding                       |
//! | `distance` | distances in metres on the globe                                 |
//! | `validity` | the rules of the OGC's simple features                           |
//! | `memory`   | how much memory a comparison takes                               |
//! | `work`     | refuses what would take `geo` quadratic time or memory           |

mod distance;
mod lines;
mod matcher;
mod memory;
mod outline;
mod relate;
mod shape;
#[cfg(test)]
mod tests;
mod validity;
mod work;

pub use matcher::{Matcher, SpatialError, windows};
