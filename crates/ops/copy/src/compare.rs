//! Compares the rows of both sides by their hashes, and can make the target equal to the source.

use crate::{
    pages::{Pages, Rows},
    report::{Comparison, KEYS_MAX},
    rows::Key,
};

/// Compares one partition, and adds to `found`. `later` are the partitions that are copied after it.
/// With `updates`, rows that differ are written or deleted.
pub(crate) async fn partition(
    (source, target): (Rows<'_>, Rows<'_>),
    later: &[String],
    updates: bool,
    found: &mut Comparison,
    mut show: impl FnMut(u64),
) -> anyhow::Result<()> {
    let mut originals = Pages::new(source);
    let mut copies = Pages::new(target);
    let mut after: Option<Key> = None;
    loop {
        // The empty page at the end stands for all keys above the last one.
        let (page, hidden) = originals.read_all(after.as_ref()).await?;
        let mut expected = page.hashes.clone();
        let mut changed = Vec::new();
        let mut equal = 0_u64;
        let mut hash = 0_u64;
        let mut target_hash = 0_u64;
        let mut reached = after.clone();
        loop {
            let copy = copies.read(reached.as_ref(), page.last()).await?;
            reached = copy.last().cloned();
            target_hash = target_hash.wrapping_add(copy.hash());
            let mut extra = Vec::new();
            for (key, actual) in copy.hashes {
                match expected.remove(&key) {
                    Some(original) if original == actual => {
                        equal += 1;
                        hash = hash.wrapping_add(actual);
                    }
                    Some(_) => changed.push(key),
                    None => extra.push(key),
                }
            }
            if updates && !extra.is_empty() {
                target.delete(&extra).await?;
            }
            found.extra.add(extra);
            if reached.is_none() || reached.as_ref() == page.last() {
                break;
            }
        }

        // The target has one row for each key, so the last partition that has a key keeps it.
        let mut missing: Vec<Key> = expected.into_keys().collect();
        let mut moved = Vec::new();
        if !missing.is_empty() && !later.is_empty() {
            moved = source.found_in(later, &missing).await?;
            missing.retain(|key| moved.binary_search(key).is_err());
        }
        let differs = !missing.is_empty() || !changed.is_empty();
        if updates
            && differs
            && let Err(refused) = target.insert(&page).await?
        {
            originals.shrink(refused)?;
            continue;
        }
        if hidden > 0 && !updates {
            let keys: Vec<Key> = page.hashes.keys().cloned().collect();
            let wanted = KEYS_MAX.saturating_sub(found.duplicates.keys.len());
            let named = source.duplicates(&keys, wanted).await?;
            found.duplicates.keys.extend(named);
            found.duplicates.rows += hidden;
        }
        found.in_several_partitions.add(moved);
        found.missing.add(missing);
        found.changed.add(changed);
        found.equal += equal;
        found.hash = found.hash.wrapping_add(hash);
        found.source_hash = found.source_hash.wrapping_add(page.hash());
        found.target_hash = found.target_hash.wrapping_add(target_hash);
        show(page.rows as u64 + hidden);
        match page.last() {
            Some(last) => after = Some(last.clone()),
            None => return Ok(()),
        }
    }
}
