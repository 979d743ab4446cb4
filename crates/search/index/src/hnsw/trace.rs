//! TEMPORARY
use std::cell::Cell;
use super::{distances::CodeDistances, evidence::Judge, index::HnswIndex, widening::Widening};
use crate::{Cancel, QueryVector, RecallTarget, SearchMethod, calibration::width_at, rows::float_query};
impl HnswIndex {
    /// x
    pub fn trace(&self, queries: &[QueryVector]) {
        let rules = self.calibration.get().expect("calibrated");
        println!("C {rules:?}");
        let _ = RecallTarget::SCAN;
        for query in queries {
            let count = Cell::new(0);
            let q = &float_query(query, self.metric());
            let d = CodeDistances::new(self, q, &count).expect("codes");
            let mut walk = Widening::new(self, q, &d, SearchMethod::RankedWalk);
            let mut judge = Judge::new(self, q);
            for step in 5..29 {
                let beam = walk.widen(width_at(step), &Cancel::new()).expect("x").to_vec();
                judge.look_at(&beam);
                let e = judge.evidence(&beam, 10);
                let at = |i: usize| beam.get(i);
                let rows: Vec<i64> = (0..12).map(|i| at(i).map_or(-1, |c| i64::from(self.order()[c.node as usize]))).collect();
                let ds: Vec<f32> = (0..12).map(|i| at(i).map_or(1e30, |c| c.distance)).collect();
                println!("T {} {e:?} {rows:?} {ds:?}", count.get() + walk.estimates());
            }
        }
    }
}
