//! Notices that a member is silent, once for all watches of a connection.
//!
//! The probe has a watch of its own, on a key that is never written, and asks it for its progress.
//! The other watches can't do that for each other, because they run only while they are polled.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use etcd_client::Client;
use futures::FutureExt;
use tokio::{sync::watch, task::AbortHandle, time::sleep};

use crate::{Options, fault::Fault};

/// Monitors whether a member still answers, until the probe is dropped.
pub(crate) struct Probe {
    heard: Arc<AtomicBool>,
    failure: watch::Receiver<Option<Fault>>,
    task: AbortHandle,
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Probe {
    pub(crate) fn start(client: Arc<Client>, options: Options) -> Self {
        let heard = Arc::new(AtomicBool::new(false));
        let (fail, failure) = watch::channel(None);
        let probing = run(client, options, Arc::clone(&heard));
        let task = tokio::spawn(probing.map(move |ended| fail.send_replace(ended.err())));
        Self {
            heard,
            failure,
            task: task.abort_handle(),
        }
    }

    /// Records that a watch received a message, which shows that the member is alive. The probe's
    /// own answer may be queued behind more such messages.
    pub(crate) fn note_message(&self) {
        self.heard.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failure.borrow().is_some()
    }

    /// Resolves when the member has failed. Cancel safe.
    pub(crate) async fn failed(&self) -> Fault {
        let mut failure = self.failure.clone();
        let fault = failure.wait_for(Option::is_some).await;
        fault
            .ok()
            .and_then(|fault| fault.clone())
            .unwrap_or_else(ended)
    }
}

fn ended() -> Fault {
    Fault::Unknown("the watch ended".to_owned())
}

async fn run(client: Arc<Client>, options: Options, heard: Arc<AtomicBool>) -> Result<!, Fault> {
    let pause = options.watch_silence_max / 2;
    let silence = || async {
        heard.store(true, Ordering::Relaxed);
        while heard.swap(false, Ordering::Relaxed) {
            // In two steps, so that a pause of this process is not taken for one of the member.
            sleep(pause / 2).await;
            sleep(pause / 2).await;
        }
    };
    let mut watches = client.watch_client();
    let mut open: Option<etcd_client::WatchStream> = None;
    loop {
        sleep(pause).await;
        let asking = async {
            let stream = match &mut open {
                Some(stream) => {
                    stream.request_progress().await?;
                    stream
                }
                none => none.insert(watches.watch(options.prefix.as_str(), None).await?),
            };
            stream.message().await
        };
        let answer = tokio::select! {
            biased;
            answer = asking => answer.map_err(|error| Fault::from(&error))?,
            () = silence() => {
                return Err(Fault::Silent("the member has sent nothing for too long".to_owned()));
            }
        };
        // The revision of the answer is not used: members before 3.4.25 and 3.5.8 may report one
        // before they have sent all events up to it.
        answer
            .filter(|answer| !answer.0.canceled)
            .ok_or_else(ended)?;
    }
}
