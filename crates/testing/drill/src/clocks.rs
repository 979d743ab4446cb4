//! Gives processes wrong clocks, with libfaketime. Their monotonic time stays true.

use std::{fs, path::PathBuf, time::Duration};

use anyhow::{Context, ensure};
use tokio::{process::Command, time::Instant};

use crate::{fault::pick_active, member::Member, testbed::Testbed};

/// The clock offsets that are applied in turn, in seconds. From 15 minutes on, the bucket refuses
/// requests, which other drills cover.
const ERRORS: [i32; 2] = [600, -600];
/// How long each clock offset lasts after the processes have noticed it.
const WRONG_FOR: Duration = Duration::from_secs(4);
/// Time for a process to report the error of its clock.
const NOTICE_MAX: Duration = Duration::from_secs(60);

/// Whose clock is wrong.
#[derive(Clone, Copy, Debug)]
pub enum WrongClock {
    /// The clock of a process that is active in this role jumps.
    Of(&'static str),
    /// The clocks of all processes jump.
    All,
    /// A process of this role is killed, and starts with a wrong clock and without its saved time.
    AtStart(&'static str),
}

impl WrongClock {
    pub(crate) async fn inject(self, testbed: &mut Testbed) -> anyhow::Result<()> {
        let victims = match self {
            Self::Of(role) | Self::AtStart(role) => vec![pick_active(testbed, role).await?],
            Self::All => testbed.cluster.indexes_of(|spec| spec.has_fake_clock),
        };
        for seconds in ERRORS {
            for at in &victims {
                let member = &mut testbed.cluster.members[*at];
                set(member, seconds)?;
                if let Self::AtStart(_) = self {
                    member.process.kill().await?;
                    fs::remove_file(member.data.join("clock"))?;
                    testbed.cluster.launch(*at)?;
                    testbed.until_ready().await?;
                }
            }
            until_reported(testbed, &victims, seconds).await?;
            testbed.wait(WRONG_FOR).await?;
        }
        for at in &victims {
            set(&testbed.cluster.members[*at], 0)?;
        }
        testbed.mark_repaired();
        until_reported(testbed, &victims, 0).await
    }
}

/// Makes the process of this command read its clock's error from a file.
pub(crate) fn preload(member: &Member, command: &mut Command) -> anyhow::Result<()> {
    let debian = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    let library = [debian.as_str(), "/usr/lib64", "/usr/lib"]
        .map(|folder| PathBuf::from(folder).join("faketime/libfaketimeMT.so.1"))
        .into_iter()
        .find(|library| library.is_file());
    let library = library.context("libfaketime is missing: install the package libfaketime")?;
    if !file(member).exists() {
        set(member, 0)?;
    }
    command
        .env("LD_PRELOAD", library)
        .env("FAKETIME_TIMESTAMP_FILE", file(member))
        .env("FAKETIME_CACHE_DURATION", "1")
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
        .env("NO_FAKE_STAT", "1");
    Ok(())
}

fn file(member: &Member) -> PathBuf {
    member.process.log.with_extension("clock")
}

fn set(member: &Member, seconds: i32) -> anyhow::Result<()> {
    let new = file(member).with_extension("new");
    fs::write(&new, format!("{seconds:+}\n"))?;
    Ok(fs::rename(new, file(member))?)
}

/// Waits until the processes report a skew of `seconds`. That shows that their system clocks are
/// wrong, while the time that they use is still right.
async fn until_reported(
    testbed: &mut Testbed,
    victims: &[usize],
    seconds: i32,
) -> anyhow::Result<()> {
    let began = Instant::now();
    for at in victims {
        // A log-node keeps no time.
        while !testbed.cluster.members[*at].spec.has("log-node") {
            let member = &testbed.cluster.members[*at];
            let page = member.metrics().await?;
            let mut lines = page.lines();
            let skew = lines.find_map(|line| line.strip_prefix("holdfast_clock_skew_seconds "));
            let skew = skew.and_then(|skew| skew.parse::<f64>().ok());
            if skew.is_some_and(|skew| (skew - f64::from(seconds)).abs() < 5.0) {
                break;
            }
            ensure!(
                began.elapsed() < NOTICE_MAX,
                "the clock of {} is wrong by {seconds} s, but it reports {skew:?}",
                member.spec.name
            );
            testbed.wait(Duration::from_millis(200)).await?;
        }
    }
    Ok(())
}
