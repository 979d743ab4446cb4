//! Adds a site to the topology. The first one also makes this server a primary.

use std::net::SocketAddr;

use holdfast_meta::topology::{SITES_MAX, Site, SiteId, Topology};
use holdfast_proto::admin as pb;
use holdfast_sites::Options;
use holdfast_types::Failure;

use crate::Region;

impl Region {
    /// Adds the caller, whose connection comes from `peer`.
    pub(super) async fn add_site(
        &self,
        request: pb::JoinRequest,
        peer: Option<SocketAddr>,
    ) -> Result<pb::JoinReply, Failure> {
        let mut joining = Site {
            id: SiteId(0),
            name: request.name,
            cluster: request.cluster,
            address: with_host(request.address, peer),
        };
        let named = Options {
            name: joining.name.clone(),
            address: joining.address.clone(),
            ..Options::default()
        };
        named.validate().map_err(Failure::invalid)?;
        if !(1..=64).contains(&joining.cluster.len()) || joining.address.is_empty() {
            return Err(Failure::invalid("a site needs an identity and an address"));
        }
        if joining.cluster == self.cluster {
            return Err(Failure::invalid(
                "standby_of names the server itself, or a copy of its data: a standby site starts with none",
            ));
        }
        self.check_level(
            request.format_level,
            "start it with the primary's release and empty data",
        )?;
        let or = |set: &str, default: &str| if set.is_empty() { default } else { set }.to_owned();
        let first = Topology::alone(Site {
            id: SiteId(0),
            name: or(&self.options.name, "site-1"),
            cluster: self.cluster.clone(),
            address: or(&self.options.address, &request.primary_address),
        });
        let adding = self
            .catalog
            .update_topology(|now| with_site(now.unwrap_or(&first), &joining));
        let topology = adding.await?;
        self.forget_former_sites().await?;
        let added = topology
            .sites
            .iter()
            .find(|site| site.cluster == joining.cluster);
        joining = added.cloned().unwrap_or(joining);
        tracing::info!(
            site = joining.name,
            address = joining.address,
            "a standby site has joined"
        );
        Ok(pb::JoinReply {
            topology: topology.to_bytes(),
            site: joining.id.0,
            format_level: self.catalog.snapshot().format_level().number(),
            defers_erasure: self.catalog.snapshot().defaults().defers_erasure,
            next_id: self.catalog.next_id().await?,
        })
    }
}

/// Returns the topology with `joining` added. It replaces a standby site of the same name or
/// address, which has lost its data.
fn with_site(before: &Topology, joining: &Site) -> Result<Topology, Failure> {
    before.check_writable(&before.groups[0])?;
    let mut topology = before.clone();
    if before
        .sites
        .iter()
        .any(|site| site.cluster == joining.cluster)
    {
        return Ok(topology);
    }
    let is_replaced = |site: &Site| site.name == joining.name || site.address == joining.address;
    let is_primary = |site: &Site| before.groups.iter().any(|group| group.primary == site.id);
    if let Some(taken) = before
        .sites
        .iter()
        .find(|site| is_replaced(site) && is_primary(site))
    {
        return Err(Failure::invalid(format!(
            "{} at {} is a primary: give the standby site another region.name and region.address",
            taken.name, taken.address
        )));
    }
    topology.sites.retain(|site| !is_replaced(site));
    // The number of a site that is gone is used again only when there is no other.
    let next = before.sites.last().map_or(0, |site| site.id.0 + 1);
    let mut numbers = (next..SITES_MAX).chain(0..next).map(SiteId);
    let id = numbers
        .find(|id| topology.site(*id).is_none())
        .ok_or_else(|| {
            Failure::invalid(format!(
                "there are {SITES_MAX} sites already: remove one first"
            ))
        })?;
    let name = match &*joining.name {
        "" => format!("site-{}", id.0 + 1),
        name => name.to_owned(),
    };
    topology.sites.push(Site {
        id,
        name,
        ..joining.clone()
    });
    topology.sites.sort_by_key(|site| site.id);
    Ok(topology)
}

/// Replaces an unspecified host in a site's URL, such as `0.0.0.0`, with the address that the site
/// calls from.
fn with_host(url: String, peer: Option<SocketAddr>) -> String {
    let listening = url.split_once("://").and_then(|(scheme, address)| {
        let address: SocketAddr = address.parse().ok()?;
        address
            .ip()
            .is_unspecified()
            .then_some((scheme, address.port()))
    });
    match listening.zip(peer) {
        Some(((scheme, port), peer)) => format!("{scheme}://{}", SocketAddr::new(peer.ip(), port)),
        None => url,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site(name: &str, cluster: &str, port: u16) -> Site {
        Site {
            id: SiteId(0),
            name: name.to_owned(),
            cluster: cluster.to_owned(),
            address: format!("http://host:{port}"),
        }
    }

    fn names(topology: &Topology) -> Vec<(u32, &str)> {
        let sites = topology.sites.iter();
        sites.map(|site| (site.id.0, &*site.name)).collect()
    }

    #[test]
    fn a_standby_that_has_lost_its_data_replaces_its_entry_under_a_new_number() {
        let alone = Topology::alone(site("east", "a", 1));
        let pair = with_site(&alone, &site("", "b", 2)).unwrap();
        assert_eq!(names(&pair), [(0, "east"), (1, "site-2")]);
        assert_eq!(with_site(&pair, &site("", "b", 2)).unwrap(), pair);
        let again = with_site(&pair, &site("west", "c", 2)).unwrap();
        assert_eq!(names(&again), [(0, "east"), (2, "west")]);
    }

    #[test]
    fn no_site_replaces_a_primary() {
        let alone = Topology::alone(site("east", "a", 1));
        let refused = with_site(&alone, &site("east", "b", 2)).unwrap_err();
        assert!(refused.message.contains("is a primary"), "{refused}");
    }

    #[test]
    fn only_an_unspecified_host_is_replaced() {
        let reached = |url: &str| with_host(url.to_owned(), "10.0.0.7:4711".parse().ok());
        assert_eq!(reached("https://0.0.0.0:19530"), "https://10.0.0.7:19530");
        assert_eq!(reached("http://west:19530"), "http://west:19530");
    }
}
