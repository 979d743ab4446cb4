//! Checks the order of the nodes and the upper levels of a file that is opened.

use crate::{error::DamagedIndex, file::Section};

pub(super) fn check_permutation(order: &Section<u32>) -> Result<(), DamagedIndex> {
    let n = order.get().len();
    let mut seen = vec![false; n];
    for (i, &row) in order.get().iter().enumerate() {
        match seen.get_mut(row as usize) {
            Some(seen) if !*seen => *seen = true,
            Some(_) => return Err(order.damaged(i, format!("row {row} occurs twice"))),
            None => return Err(order.damaged(i, format!("{row} is not below {n}"))),
        }
    }
    Ok(())
}

/// Checks the upper levels, and returns the range of each level's nodes. The nodes of a level must
/// be ascending, below `len`, and also on the level below. Links must be positions within the
/// level.
pub(super) fn check_levels(
    ends: &Section<u32>,
    nodes: &Section<u32>,
    offsets: &Section<u32>,
    links: &Section<u32>,
    len: usize,
) -> Result<Vec<std::ops::Range<usize>>, DamagedIndex> {
    let mut levels: Vec<std::ops::Range<usize>> = Vec::new();
    let mut start = 0;
    for (i, &end) in ends.get().iter().enumerate() {
        let end = end as usize;
        if end <= start || end > nodes.get().len() {
            return Err(ends.damaged(i, format!("level ends at {end}")));
        }
        let here = &nodes.get()[start..end];
        if let Some(at) = here.windows(2).position(|w| w[0] >= w[1]) {
            return Err(nodes.damaged(start + at, "nodes do not ascend"));
        }
        if let Some(at) = here.iter().position(|&x| x as usize >= len) {
            return Err(nodes.damaged(start + at, format!("not below {len}")));
        }
        if let Some(below) = levels.last() {
            let below = &nodes.get()[below.clone()];
            if let Some(at) = here.iter().position(|x| below.binary_search(x).is_err()) {
                return Err(nodes.damaged(start + at, "not on the level below"));
            }
        }
        let from = offsets.get()[start] as usize;
        let to = offsets.get()[end] as usize;
        if let Some(at) = links.get()[from..to]
            .iter()
            .position(|&p| p as usize >= here.len())
        {
            return Err(links.damaged(from + at, format!("not below {}", here.len())));
        }
        levels.push(start..end);
        start = end;
    }
    if start != nodes.get().len() {
        return Err(nodes.damaged(start, "nodes that belong to no level"));
    }
    Ok(levels)
}
