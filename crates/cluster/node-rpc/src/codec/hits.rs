//! Wire conversions for search hits. They are sent by column, because lists of numbers are much
//! cheaper than lists of messages.

use holdfast_proto::internal::node as pb;
use holdfast_segment::{Explanation, FilterStep, Hit, RowRef, SearchWork};
use holdfast_types::{Failure, Pk, PkList, Timestamp, limits::MAX_NQ};

use super::{
    Malformed, WireMessage,
    groups::{group_from_wire, group_to_wire},
    list, list_to_wire, required,
};

impl WireMessage for Vec<Vec<Hit>> {
    type Wire = pb::Hits;

    fn into_answer(self, explanation: Option<&Explanation>) -> Result<pb::Hits, Failure> {
        let Some(explanation) = explanation else {
            return self.into_wire();
        };
        let work = explanation.segments();
        let steps: Vec<_> = work
            .iter()
            .flat_map(|it| explanation.filter_steps(it))
            .collect();
        Ok(pb::Hits {
            filter_steps: list_to_wire(steps)?,
            work: list_to_wire(work)?,
            ..self.into_wire()?
        })
    }

    fn from_answer(
        mut wire: pb::Hits,
        explanation: Option<&Explanation>,
    ) -> Result<Self, Malformed> {
        let work: Vec<SearchWork> = list::<SearchWork, _>("work", std::mem::take(&mut wire.work))?;
        let steps: Vec<FilterStep> =
            list::<FilterStep, _>("filter_steps", std::mem::take(&mut wire.filter_steps))?;
        let hits = Self::from_wire(wire)?;
        if let Some(explanation) = explanation {
            work.into_iter().for_each(|work| explanation.add(work));
            for step in steps {
                explanation.add_filter_step(step);
            }
        }
        Ok(hits)
    }

    fn into_wire(self) -> Result<pb::Hits, Failure> {
        let total = self.iter().map(Vec::len).sum();
        let mut lengths = Vec::with_capacity(self.len());
        let mut distances = Vec::with_capacity(total);
        let mut ints = Vec::new();
        let mut strings = Vec::new();
        let mut timestamps = Vec::with_capacity(total);
        let mut rows: Vec<RowRef> = Vec::with_capacity(total);
        let mut groups = Vec::new();
        let mut elements = Vec::new();
        let mut ranks = Vec::new();
        let mut exceeding = Vec::new();
        let has_own_rank = |hit: &Hit| hit.rank.to_bits() != hit.distance.to_bits();
        let has_ranks = self.iter().flatten().any(has_own_rank);
        let grouped = self.iter().flatten().any(|hit| hit.group.is_some());
        for hits in self {
            let length = u32::try_from(hits.len());
            lengths.push(length.map_err(|_| Failure::internal("too many hits to be sent"))?);
            for hit in hits {
                let Hit {
                    distance,
                    rank,
                    exceeds_share,
                    pk,
                    ts,
                    row,
                    element,
                    group,
                } = hit;
                exceeding.extend(exceeds_share.then_some(distances.len() as u64));
                distances.push(distance);
                ranks.extend(has_ranks.then_some(rank));
                match pk {
                    Pk::Int(int) => ints.push(int),
                    Pk::Str(string) => strings.push(string),
                }
                timestamps.push(ts.0);
                rows.push(row);
                elements.extend(element);
                if grouped {
                    groups.push(group_to_wire(group));
                }
            }
        }
        let keys = match (ints.is_empty(), strings.is_empty()) {
            (_, true) => PkList::Int(ints),
            (true, false) => PkList::Str(strings),
            (false, false) => {
                return Err(Failure::internal("hits have keys of two kinds"));
            }
        };
        Ok(pb::Hits {
            lengths,
            distances,
            keys: Some(keys.into_wire()?),
            timestamps,
            rows: Some(rows.into_wire()?),
            groups,
            elements,
            ranks,
            exceeding,
            work: Vec::new(),
            filter_steps: Vec::new(),
        })
    }

    fn from_wire(wire: pb::Hits) -> Result<Self, Malformed> {
        let pb::Hits {
            lengths,
            distances,
            keys,
            timestamps,
            rows,
            groups,
            elements,
            ranks,
            exceeding,
            work: _,
            filter_steps: _,
        } = wire;
        let keys: PkList = required("keys", keys)?;
        let rows: Vec<RowRef> = required("rows", rows)?;
        if lengths.len() > MAX_NQ {
            return Err(Malformed::new("lengths", "more than a search has queries"));
        }
        let total = distances.len();
        let counted: u64 = lengths.iter().copied().map(u64::from).sum();
        for (column, length) in [
            ("lengths", counted),
            ("keys", keys.len() as u64),
            ("timestamps", timestamps.len() as u64),
            ("rows", rows.len() as u64),
        ] {
            if length != total as u64 {
                return Err(Malformed::new(
                    column,
                    format!("{length} hits where there are {total} distances"),
                ));
            }
        }
        if !groups.is_empty() && groups.len() != total {
            return Err(Malformed::new("groups", "not one for each hit"));
        }
        if !elements.is_empty() && elements.len() != total {
            return Err(Malformed::new("elements", "not one for each hit"));
        }
        if !ranks.is_empty() && ranks.len() != total {
            return Err(Malformed::new("ranks", "not one for each hit"));
        }
        if !exceeding.is_sorted() || exceeding.last().is_some_and(|at| *at >= total as u64) {
            return Err(Malformed::new(
                "exceeding",
                "not ascending positions of hits",
            ));
        }
        let mut ranks = ranks.into_iter();
        let mut elements = elements.into_iter();
        let mut keys: Box<dyn Iterator<Item = Pk>> = match keys {
            PkList::Int(keys) => Box::new(keys.into_iter().map(Pk::Int)),
            PkList::Str(keys) => Box::new(keys.into_iter().map(Pk::Str)),
        };
        let mut groups = groups.into_iter().map(group_from_wire);
        let mut hits = distances.into_iter().zip(timestamps).zip(rows).zip(0..);
        let mut hit = || {
            let (((distance, ts), row), at) = hits.next()?;
            Some(Hit {
                distance,
                rank: ranks.next().unwrap_or(distance),
                exceeds_share: exceeding.binary_search(&at).is_ok(),
                pk: keys.next()?,
                ts: Timestamp(ts),
                row,
                element: elements.next(),
                group: groups.next().flatten(),
            })
        };
        Ok(lengths
            .into_iter()
            .map(|length| (0..length).map_while(|_| hit()).collect())
            .collect())
    }
}
