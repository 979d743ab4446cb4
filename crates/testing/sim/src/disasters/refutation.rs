//! Tries to refute the verdict of `ctl check`. Two mishaps hit a protected site. If the verdict is
//! `safe` after them, the site is destroyed, and the printed command must bring back what was promised.
//!
//! | module       | responsibility                                              |
//! |--------------|-------------------------------------------------------------|
//! | `copies`     | the kinds of copies, and the classes of their objects       |
//! | `deployment` | the site with its copies, its clients and its operator      |
//! | `mishaps`    | what goes wrong before the operator asks                    |
//! | `printed`    | the commands that a verdict prints                          |
//! | `recovery`   | the loss of the site, and the comparison with the model     |

mod copies;
mod deployment;
mod mishaps;
mod printed;
mod recovery;

use std::{collections::BTreeSet, fmt};

use anyhow::Context as _;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use self::{
    copies::{Class, CopyKind},
    deployment::Deployment,
    mishaps::Mishap,
};
use crate::{Context, Done, Encryption, Invariant, Layout, Shape, layout::pick};

/// One attempt to refute the verdict: all that a seed decides before the run begins.
#[derive(Clone, Debug)]
pub struct Refutation {
    /// The sites and their settings.
    pub layout: Layout,
    copies: BTreeSet<CopyKind>,
    mishaps: [Mishap; 2],
}

impl Refutation {
    /// The attempt of a seed. One mishap goes through all in turn, so that any 96 consecutive
    /// seeds have each. The other is random.
    pub fn draw(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let lists = [Mishap::to_objects(), Mishap::to_history()];
        let list = &lists[(seed % 2) as usize];
        let (copy, first) = list[(seed / 2 % list.len() as u64) as usize];

        let mut copies = BTreeSet::from([copy]);
        // The verdict names only the best copy, which would hide what happens to the others.
        if rng.random_bool(0.15) {
            copies.insert(pick(rng, &CopyKind::ALL));
        }
        let mut others = lists[rng.random_range(0..lists.len())].clone();
        others.retain(|(copy, _)| copies.contains(copy));
        others.sort();
        others.dedup();
        // A trim removes the records by which a server could tell two histories apart.
        let second = if matches!(first, Mishap::SnapshotBeforeWrites(_)) && rng.random_bool(0.5) {
            Mishap::Trim
        } else {
            pick(rng, &others).1
        };
        let mut mishaps = [first, second];
        let layout = draw_layout(rng, &copies, mishaps);
        // A restart or a flush often makes up for lost objects, so their turn usually comes last.
        if first.class().is_some() && rng.random_bool(0.7) {
            mishaps.reverse();
        }
        // A site refuses to start without its markers, and most mishaps of the history restart it.
        if let Mishap::Loss(copy, class) | Mishap::Damage(copy, class) = mishaps[0]
            && (copy, class) == (CopyKind::Standby, Class::Markers)
            && mishaps[1].class().is_none()
        {
            mishaps.reverse();
        }
        Self {
            layout,
            copies,
            mishaps,
        }
    }

    /// The names of all mishaps that can be drawn. A run counts each that it has caused as an event.
    pub(crate) fn steps() -> BTreeSet<String> {
        let all = Mishap::to_objects().into_iter().chain(Mishap::to_history());
        all.map(|(_, mishap)| mishap.to_string()).collect()
    }

    /// The events without which a sweep has compared nothing.
    pub(crate) fn events() -> impl Iterator<Item = String> {
        CopyKind::ALL.into_iter().map(recovery::event)
    }

    /// Starts the sites, and runs the attempt. It leaves nothing for the last checks of other runs.
    pub(crate) async fn run(&self, cx: &Context) -> Done {
        let mut deployment = Box::pin(Deployment::start(cx, &self.copies)).await?;
        let _incident = cx.begin_incident().await?;
        Box::pin(deployment.protect()).await?;
        for (number, mishap) in self.mishaps.into_iter().enumerate() {
            cx.note(format_args!("mishap: {mishap}"));
            let has_happened = Box::pin(mishap.happen(&mut deployment)).await;
            if has_happened.with_context(|| mishap.to_string())? {
                cx.count(&mishap.to_string());
            }
            // Later writes may reveal a mishap, so at times none follow the last one.
            if number == 0 || cx.chance(0.7) {
                Box::pin(deployment.work()).await?;
            }
        }
        if deployment.bring_all_back() {
            cx.sleep(3000..12_000).await;
            Box::pin(deployment.work()).await?;
        }
        cx.sleep(cx.pick([0..1, 0..3000, 3000..12_000])?).await;

        let mut verdict = deployment.ask().await?;
        // The advice may rightly tell the operator to give up the abandoned history.
        let is_kept = deployment.check_abandoned_history();
        for _ in 0..3 {
            if verdict.is_safe() {
                break;
            }
            cx.count("a verdict is not safe");
            Box::pin(deployment.follow_advice(&verdict)).await?;
            verdict = deployment.ask().await?;
        }
        if verdict.is_safe() {
            Box::pin(recovery::check(&deployment, &verdict)).await?;
        }
        cx.verify(Invariant::Copies, is_kept);
        Ok(())
    }
}

impl fmt::Display for Refutation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [first, second] = self.mishaps;
        write!(f, "{}", self.layout)?;
        if self.copies.contains(&CopyKind::Backup) {
            write!(f, ", backups")?;
        }
        write!(f, "; {first}, then {second}")
    }
}

/// Draws a layout in which both mishaps can happen.
fn draw_layout(rng: &mut StdRng, copies: &BTreeSet<CopyKind>, mishaps: [Mishap; 2]) -> Layout {
    use Shape::{Bucket, Combined, Folder};
    let hits = |class| mishaps.iter().any(|it| it.class() == Some(class));
    let has_snapshot = mishaps.iter().any(|it| it.is_snapshot());
    // A cluster has no single volume, and costs five times as much.
    let mut sites = if !has_snapshot && rng.random_bool(0.1) {
        vec![Combined]
    } else {
        vec![pick(rng, &[Folder, Folder, Bucket])]
    };
    if copies.contains(&CopyKind::Standby) {
        // A store in the data directory has no markers.
        let is_bucket = hits(Class::Markers) || rng.random_bool(0.3);
        sites.push(if is_bucket { Bucket } else { Folder });
    }
    let mut layout = Layout::of(&sites);
    layout.draw_settings(rng);
    layout.second_bucket = copies.contains(&CopyKind::SecondBucket);
    layout.logins = rng.random_bool(0.3) || mishaps.contains(&Mishap::BackupWithoutUsers);
    if rng.random_bool(0.2) {
        layout.encryption = Encryption::Always;
    }
    let settings = &mut layout.settings;
    settings.set("scrub.repair", rng.random_bool(0.5));
    settings.set("coordinator.index_rows_min", 8);
    if hits(Class::History) {
        settings.set("recovery.window", "1day");
    }
    if hits(Class::Archive) {
        settings.set("stream_node.unflushed_age_max", "1h");
    }
    if sites.len() > 1 {
        let is_synchronous = !has_snapshot && rng.random_bool(0.3);
        let mode = if is_synchronous { "fall_back" } else { "off" };
        settings.set("region.synchronous", mode);
    }
    layout
}
