//! Answers the calls of other sites about terms and salvages.

use std::time::Duration;

use holdfast_meta::topology::{SiteId, Topology};
use holdfast_proto::admin::{
    ApplySalvageReply, ApplySalvageRequest, CheckKeyringsReply, CheckKeyringsRequest, ConfirmReply,
    ConfirmRequest, DiscardSalvageReply, DiscardSalvageRequest, ExchangeReply, ExchangeRequest,
    HandOverReply, HandOverRequest, ListRootKeysReply, ListRootKeysRequest, ListSalvagesReply,
    ListSalvagesRequest, ReadRecordsReply, ReadRecordsRequest, ReadSalvageReply,
    ReadSalvageRequest,
    terms_server::{Terms, TermsServer},
};
use holdfast_sites::status_of;
use holdfast_types::{ChannelId, Code, Failure, Lsn};
use tokio::time::{Instant, sleep};
use tonic::{Request, Response, Status};

use super::{known_group, machine::DRAIN_MAX, refusal::with_later_terms, require_group, within};
use crate::Region;
use crate::salvage::Conflicts;

/// Maximum size of a request. It is decoded before its sender is known.
const REQUEST_BYTES_MAX: usize = 2 << 20;
/// Maximum size of a topology that is decoded although its sender is refused.
const REFUSED_BYTES_MAX: usize = 64 << 10;
/// A standby site that lacks something looks again after an eighth of the time that it has waited,
/// within these limits.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(16);

type Answer<T> = Result<Response<T>, Status>;

fn answer<T>(result: Result<T, Failure>) -> Answer<T> {
    result.map(Response::new).map_err(|it| status_of(&it))
}

impl Region {
    /// The gRPC service `holdfast.admin.Terms`.
    #[must_use]
    pub fn into_terms_server(self) -> TermsServer<Self> {
        TermsServer::new(self).max_decoding_message_size(REQUEST_BYTES_MAX)
    }

    async fn answer_exchange(&self, request: ExchangeRequest) -> Result<ExchangeReply, Failure> {
        let theirs = Topology::from_bytes(&request.topology)?;
        self.rejoin_if_called(&theirs).await?;
        self.heard(&theirs).await?;
        let policy = self.fence.policy;
        // Read the stored topology: a lease depends on it, and this process's cached copy may be
        // stale.
        let (stored, _) = within(policy.timeout, "its metadata store", self.fence.stored()).await?;
        let problem = match stored.group(&request.checked_group) {
            Some(group) if stored.is_home(group) => self.health_problem(group).await,
            Some(_) | None => String::new(),
        };
        Ok(ExchangeReply {
            topology: stored.to_bytes(),
            problem,
            has_witness: policy.has_witness,
            lease_ms: u64::try_from(policy.lease().as_millis()).unwrap_or(u64::MAX),
        })
    }

    async fn answer_confirm(&self, request: &ConfirmRequest) -> Result<ConfirmReply, Failure> {
        let began = Instant::now();
        let deadline = began + Duration::from_millis(request.wait_ms).min(DRAIN_MAX);
        loop {
            check_follows(&known_group(&self.catalog, &request.group)?.0, request)?;
            match self.lacks(request).await? {
                None => break,
                Some(lacks) if Instant::now() >= deadline => {
                    let problem = format!("the standby site still lacks {lacks}");
                    return Err(Failure::new(Code::Unavailable, problem));
                }
                Some(_) => sleep((began.elapsed() / 8).clamp(PAUSE_MIN, PAUSE_MAX)).await,
            }
        }
        // In a later term, the same positions have other records.
        check_follows(&self.fence.stored().await?.0, request)?;
        Ok(ConfirmReply {})
    }

    /// Describes the first requested item that this site has not stored, or returns `None` if it
    /// has all.
    async fn lacks(&self, request: &ConfirmRequest) -> Result<Option<String>, Failure> {
        if request.compares_history
            && let Err(failure) = Box::pin(self.compare_history(&request.group)).await
        {
            return if matches!(failure.code, Code::Corrupt | Code::SnapshotTooOld) {
                Err(Failure::new(Code::Unavailable, failure.message))
            } else {
                Ok(Some(format!("a comparison with its primary ({failure})")))
            };
        }
        for record in &request.records {
            let channel = ChannelId(record.channel);
            let lsn = Lsn(record.lsn);
            match self.log_end(channel).await {
                Ok(end) if end >= lsn => {}
                Ok(end) => {
                    return Ok(Some(format!(
                        "records {} to {lsn} of channel {channel}",
                        end.next()
                    )));
                }
                // The channel's owner may be changing roles.
                Err(failure) => return Ok(Some(format!("channel {channel} ({failure})"))),
            }
        }
        if request.revision == 0 {
            return Ok(None);
        }
        let followed = self.followed(&request.group).await?.unwrap_or_default();
        if followed.term != request.term || followed.revision < request.revision {
            return Ok(Some("definitions".to_owned()));
        }
        self.lacking_files(request, &followed).await
    }
}

fn check_follows(topology: &Topology, request: &ConfirmRequest) -> Result<(), Failure> {
    let group = require_group(topology, &request.group)?;
    if super::lease::gives_lease(group, request.term, SiteId(request.primary)) {
        return Ok(());
    }
    let problem = format!(
        "the standby site does not follow term {}: it is in term {}, phase {:?}",
        request.term, group.term, group.phase
    );
    Err(Failure::new(Code::Unavailable, problem))
}

#[tonic::async_trait]
impl Terms for Region {
    async fn exchange(&self, request: Request<ExchangeRequest>) -> Answer<ExchangeReply> {
        let theirs = request.get_ref().topology.clone();
        let answered = match self.proxy.admission.admit_site("Exchange", request).await {
            Ok(request) => answer(self.answer_exchange(request).await),
            Err(refusal) => Err(refusal),
        };
        answered.map_err(|refusal| {
            let is_small = theirs.len() <= REFUSED_BYTES_MAX;
            let decoded = is_small.then(|| Topology::from_bytes(&theirs));
            match (self.topology(), decoded) {
                (Ok(ours), Some(Ok(theirs))) => with_later_terms(refusal, &ours, &theirs),
                _ => refusal,
            }
        })
    }

    async fn confirm(&self, request: Request<ConfirmRequest>) -> Answer<ConfirmReply> {
        let request = self.proxy.admission.admit_site("Confirm", request).await?;
        answer(self.answer_confirm(&request).await)
    }

    async fn hand_over(&self, request: Request<HandOverRequest>) -> Answer<HandOverReply> {
        let run = |request| Box::pin(self.answer_hand_over(request));
        let handed = self
            .proxy
            .admission
            .run_audited("HandOver", request, run)
            .await?;
        answer(handed.map(|topology| HandOverReply { topology }))
    }

    async fn list_salvages(
        &self,
        request: Request<ListSalvagesRequest>,
    ) -> Answer<ListSalvagesReply> {
        self.proxy
            .admission
            .admit_site("ListSalvages", request)
            .await?;
        answer(self.own_salvages().await)
    }

    async fn check_keyrings(
        &self,
        request: Request<CheckKeyringsRequest>,
    ) -> Answer<CheckKeyringsReply> {
        let request = self
            .proxy
            .admission
            .admit_site("CheckKeyrings", request)
            .await?;
        answer(Ok(self.answer_check_keyrings(&request).await))
    }

    async fn list_root_keys(
        &self,
        request: Request<ListRootKeysRequest>,
    ) -> Answer<ListRootKeysReply> {
        self.proxy
            .admission
            .admit_site("ListRootKeys", request)
            .await?;
        answer(self.answer_list_root_keys().await)
    }

    async fn read_salvage(&self, request: Request<ReadSalvageRequest>) -> Answer<ReadSalvageReply> {
        let request = self
            .proxy
            .admission
            .admit_site("ReadSalvage", request)
            .await?;
        let read = self.own_file(&request.id, request.file).await;
        answer(read.map(|bytes| ReadSalvageReply { bytes }))
    }

    async fn discard_salvage(
        &self,
        request: Request<DiscardSalvageRequest>,
    ) -> Answer<DiscardSalvageReply> {
        let run =
            |request: DiscardSalvageRequest| async move { self.discard_own(&request.id).await };
        let discarded = self
            .proxy
            .admission
            .run_audited("DiscardSalvage", request, run)
            .await?;
        answer(discarded.map(|()| DiscardSalvageReply {}))
    }

    async fn apply_salvage(
        &self,
        request: Request<ApplySalvageRequest>,
    ) -> Answer<ApplySalvageReply> {
        let run = |request: ApplySalvageRequest| async move {
            Box::pin(self.apply_here(&request.id, Conflicts::of(&request))).await
        };
        let applied = self
            .proxy
            .admission
            .run_audited("ApplySalvage", request, run)
            .await?;
        answer(applied.map(|collections| ApplySalvageReply { collections }))
    }

    async fn read_records(&self, request: Request<ReadRecordsRequest>) -> Answer<ReadRecordsReply> {
        let request = self
            .proxy
            .admission
            .admit_site("ReadRecords", request)
            .await?;
        let first = Lsn(request.first);
        let last = Lsn(request.last);
        let read = self
            .own_records(None, ChannelId(request.channel), first, last)
            .await;
        answer(read.map(|payloads| ReadRecordsReply { payloads }))
    }
}
