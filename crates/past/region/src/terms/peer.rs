//! Calls to another site about terms and salvages.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use holdfast_meta::topology::{Group, Site, SiteId, Topology};
use holdfast_proto::admin::{
    ConfirmRequest, ConfirmedRecord, ExchangeRequest, terms_client::TermsClient,
};
use holdfast_sites::{Connection, failure_of};
use holdfast_types::{ChannelId, Code, Failure, Lsn, limits::MAX_RECORD_BYTES};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tonic::{Response, Status};

use super::{machine::HOLD_MAX, refusal::later_terms, within};
use crate::Fence;

/// The largest answer: a file of a salvage that ends with the largest record.
const ANSWER_BYTES_MAX: usize = 2 * MAX_RECORD_BYTES;

/// For each site and group, a cell that is set once that site has confirmed that it has nothing
/// which this site lacks. Disks go back in time only while a site's processes are down, so one
/// comparison per process is enough for writes.
pub(crate) type Compared = Mutex<BTreeMap<(SiteId, String), Arc<OnceCell<()>>>>;

/// A connection to another site.
pub(crate) struct Peer {
    pub(crate) site: Site,
    client: TermsClient<Connection>,
    /// Timeout for a call that the other site can answer without waiting.
    timeout: Duration,
    /// Whether acknowledgements of this site wait for a standby site.
    is_synchronous: bool,
    compared: Arc<Compared>,
}

/// What another site has said about itself.
pub(crate) struct Exchanged {
    pub(crate) topology: Topology,
    pub(crate) has_witness: bool,
    /// The duration of the leases that the site grants.
    pub(crate) lease: Duration,
    /// Why the site is unhealthy. Empty if it is healthy, or has not checked.
    pub(crate) problem: String,
}

/// What a standby site is asked to confirm that it has.
#[derive(Clone, Debug, Default)]
pub(crate) struct Wanted {
    pub(crate) records: BTreeMap<ChannelId, Lsn>,
    /// The definitions up to this revision.
    pub(crate) revision: u64,
    /// Whether the manifests up to `revision` are required too.
    pub(crate) with_manifests: bool,
    /// If not empty, limits the required manifests to any version for each of these pointer keys.
    pub(crate) pointers: Vec<String>,
}

impl Fence {
    /// Another site of the topology.
    pub(crate) fn peer(&self, topology: &Topology, id: SiteId) -> Result<Peer, Failure> {
        let removed = || Failure::new(Code::Unavailable, format!("site {} was removed", id.0));
        let site = topology.site(id).ok_or_else(removed)?.clone();
        let client = TermsClient::new(self.link.connect(&site.address)?);
        Ok(Peer {
            site,
            client: client.max_decoding_message_size(ANSWER_BYTES_MAX),
            timeout: self.policy.timeout,
            is_synchronous: self.policy.is_synchronous(),
            compared: Arc::clone(&self.compared),
        })
    }

    /// All other sites.
    pub(crate) fn peers(&self, topology: &Topology) -> Result<Vec<Peer>, Failure> {
        let others = topology.sites.iter().filter(|site| site.id != topology.me);
        others.map(|site| self.peer(topology, site.id)).collect()
    }

    /// Lets this site and another take each other's topologies into account.
    pub(crate) async fn exchange(&self, ours: &Topology, id: SiteId) -> Result<Exchanged, Failure> {
        self.exchange_and_check(ours, id, None).await
    }

    /// Like [`Self::exchange`]. The other site also checks its health as the primary of a group.
    pub(crate) async fn exchange_and_check(
        &self,
        ours: &Topology,
        id: SiteId,
        checked: Option<&Group>,
    ) -> Result<Exchanged, Failure> {
        let peer = self.peer(ours, id)?;
        let request = ExchangeRequest {
            topology: ours.to_bytes(),
            checked_group: checked.map(|it| it.name.clone()).unwrap_or_default(),
        };
        let mut client = peer.client();
        let asking = async {
            let answer = client.exchange(request).await;
            answer.inspect_err(|refusal| self.note_refusal(ours, id, refusal))
        };
        let wait = checked.map_or(Duration::ZERO, |_| self.policy.timeout / 4);
        let reply = peer.answer(wait, asking).await?;
        let topology = Topology::from_bytes(&reply.topology)?;
        if topology.me != id {
            let Site { name, address, .. } = &peer.site;
            let problem = format!(
                "another site than {name} answers at {address}: correct its region.address"
            );
            return Err(Failure::new(Code::Unavailable, problem));
        }
        self.heard(&topology).await?;
        Ok(Exchanged {
            topology,
            has_witness: reply.has_witness,
            lease: Duration::from_millis(reply.lease_ms),
            problem: reply.problem,
        })
    }

    fn note_refusal(&self, ours: &Topology, site: SiteId, refusal: &Status) {
        if let Some(ended) = later_terms(refusal, ours) {
            for (group, rank) in ended.into_iter().filter(|(_, rank)| rank.1 != ours.me) {
                self.note_term(ours, group, rank);
            }
            self.note_known_term(site);
        } else if matches!(
            refusal.code(),
            tonic::Code::Unauthenticated | tonic::Code::PermissionDenied
        ) {
            self.note_unknown_term(site);
        }
    }
}

impl Peer {
    pub(crate) fn client(&self) -> TermsClient<Connection> {
        self.client.clone()
    }

    /// Awaits the response of a call, and allows `wait` extra time for its work.
    pub(crate) async fn answer<T>(
        &self,
        wait: Duration,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Failure> {
        let call = Box::pin(call);
        let answering = async move {
            let answer = call.await.map(Response::into_inner);
            answer.map_err(|status| failure_of(&self.site.address, &status))
        };
        within(self.timeout + wait, &self.site.name, answering).await
    }

    /// Checks that positions and revisions mean the same at both sites, unless that is known.
    pub(crate) async fn compare_history(
        &self,
        group: &Group,
        wait: Duration,
    ) -> Result<(), Failure> {
        let site_and_group = (self.site.id, group.name.clone());
        let compared = Arc::clone(self.compared.lock().entry(site_and_group).or_default());
        let comparing = || self.compare_history_anew(group, wait);
        compared.get_or_try_init(comparing).await?;
        Ok(())
    }

    /// Like [`Self::compare_history`], but always compares: a virtual machine can go back in time
    /// together with its memory.
    pub(crate) async fn compare_history_anew(
        &self,
        group: &Group,
        wait: Duration,
    ) -> Result<(), Failure> {
        let request = ConfirmRequest {
            compares_history: true,
            ..confirm_request(group, wait)
        };
        let mut client = self.client();
        // Both sites may have to read their archives.
        let limit = wait.max(HOLD_MAX);
        self.answer(limit, client.confirm(request)).await.map(drop)
    }

    /// Waits at most `wait` until the other site has stored what is `wanted` in the term of
    /// `group`. A process's first call compares the histories beforehand.
    pub(crate) async fn confirm(
        &self,
        group: &Group,
        wanted: &Wanted,
        wait: Duration,
    ) -> Result<(), Failure> {
        Box::pin(self.compare_history(group, wait)).await?;
        let mut records = Vec::with_capacity(wanted.records.len());
        for (channel, lsn) in &wanted.records {
            let channel = channel.0;
            let lsn = lsn.0;
            records.push(ConfirmedRecord { channel, lsn });
        }
        let request = ConfirmRequest {
            records,
            revision: wanted.revision,
            with_manifests: wanted.with_manifests,
            pointers: wanted.pointers.clone(),
            with_restored: self.is_synchronous,
            ..confirm_request(group, wait)
        };
        let mut client = self.client();
        self.answer(wait, client.confirm(request)).await.map(drop)
    }
}

/// A request that asks for nothing yet.
fn confirm_request(group: &Group, wait: Duration) -> ConfirmRequest {
    ConfirmRequest {
        group: group.name.clone(),
        term: group.term,
        primary: group.primary.0,
        wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
        ..ConfirmRequest::default()
    }
}
