//! Resource groups: which query-nodes serve which collections.
//!
//! A group says how many nodes it requests and how many it may have. The assignment of nodes is a
//! pure function of the groups and the available nodes ([`ResourceGroups::assign_nodes`]). Every process
//! computes it, and nothing is stored when a node joins or leaves.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_types::{Code, Failure, Pk, ResourceGroupSize};

use crate::{LoadSpec, NameOf, check_name};

/// The group that always exists. It gets the nodes that no other group has room for.
pub const DEFAULT_RESOURCE_GROUP: &str = "__default_resource_group";
/// Maximum nodes of the default group, unless a client changes it.
const DEFAULT_LIMIT: u32 = 1_000_000;
/// Maximum number of groups.
const GROUPS_MAX: usize = 1_024;

/// All resource groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResourceGroups {
    /// Always contains the default group.
    pub(crate) sizes: BTreeMap<String, ResourceGroupSize>,
}

impl Default for ResourceGroups {
    fn default() -> Self {
        let size = ResourceGroupSize::new(0, DEFAULT_LIMIT);
        Self {
            sizes: BTreeMap::from([(DEFAULT_RESOURCE_GROUP.to_owned(), size)]),
        }
    }
}

/// The assignment of nodes to groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupAssignment<'a>(BTreeMap<&'a str, &'a str>);

/// The nodes that serve a collection for one of its groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupNodes<'a> {
    /// The group.
    pub group: &'a str,
    /// Copies of each segment that these nodes keep.
    pub copies: usize,
    /// The nodes of the group, or those of other groups while it has none.
    pub nodes: Vec<&'a str>,
}

impl ResourceGroups {
    /// All groups, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &ResourceGroupSize)> {
        self.sizes.iter().map(|(name, size)| (name.as_str(), size))
    }

    /// The size of a group.
    ///
    /// # Errors
    /// `ResourceGroupNotFound`.
    pub fn get(&self, name: &str) -> Result<&ResourceGroupSize, Failure> {
        self.sizes.get(name).ok_or_else(|| not_found(name))
    }

    /// Assigns each node to a group. The order of `nodes` does not matter. Costs O(n²) for n nodes
    /// when there are groups besides the default one.
    ///
    /// First the groups get the nodes that they request, one at a time in turn. Each group prefers
    /// nodes in an order of its own, so that few nodes change groups when one joins or leaves. Each
    /// remaining node goes to the group with the most free slots.
    #[must_use]
    pub fn assign_nodes<'n>(
        &'n self,
        nodes: impl IntoIterator<Item = &'n (impl AsRef<str> + ?Sized + 'n)>,
    ) -> GroupAssignment<'n> {
        let mut free: BTreeSet<&str> = nodes.into_iter().map(AsRef::as_ref).collect();
        let mut groups: Vec<(&str, u64, &ResourceGroupSize, u32)> = self
            .iter()
            .map(|(name, size)| (name, hash(name), size, 0))
            .collect();
        // For each group the nodes that it may ask for, its first choice last.
        let mut choices: Vec<Vec<&str>> = Vec::with_capacity(groups.len());
        for (_, order, size, _) in &groups {
            let mut nodes: Vec<&str> = free.iter().copied().filter(|_| size.requests > 0).collect();
            nodes.sort_by_cached_key(|node| rank(*order, node));
            choices.push(nodes);
        }
        let mut assignment = BTreeMap::new();
        loop {
            let before = free.len();
            for ((name, _, size, has), choices) in groups.iter_mut().zip(&mut choices) {
                if *has < size.requests
                    && let Some(node) =
                        std::iter::from_fn(|| choices.pop()).find(|node| free.contains(node))
                {
                    free.remove(node);
                    assignment.insert(node, *name);
                    *has += 1;
                }
            }
            if free.len() == before {
                break;
            }
        }
        for node in free {
            // Among groups with equally many free slots, the first wins.
            let freest = groups
                .iter_mut()
                .rev()
                .max_by_key(|g| free_places(g.2, g.3));
            let group = match freest {
                Some((name, _, size, has)) if free_places(size, *has) > 0 => {
                    *has += 1;
                    *name
                }
                _ => DEFAULT_RESOURCE_GROUP,
            };
            assignment.insert(node, group);
        }
        GroupAssignment(assignment)
    }

    /// Adds a group. Adding the same one again changes nothing.
    ///
    /// # Errors
    /// `ResourceGroupExists`, `ResourceGroupIllegal`; `InvalidArgument` for a name that is not allowed and for too many groups.
    pub fn with(&self, name: &str, size: ResourceGroupSize) -> Result<Self, Failure> {
        check_name(NameOf::ResourceGroup, name)?;
        match self.sizes.get(name) {
            Some(known) if *known == size => return Ok(self.clone()),
            Some(_) => {
                return Err(Failure::new(
                    Code::ResourceGroupExists,
                    format!(
                        "resource group already exist, but create with different config[rg={name}]"
                    ),
                ));
            }
            None if self.sizes.len() >= GROUPS_MAX => {
                return Err(Failure::invalid(format!(
                    "resource group num reach limit[rg={name}][limit={GROUPS_MAX}]"
                )));
            }
            None => {}
        }
        let mut next = self.clone();
        next.sizes.insert(name.to_owned(), size);
        next.check(name)?;
        Ok(next)
    }

    /// Changes the sizes of groups.
    ///
    /// # Errors
    /// `ResourceGroupNotFound`, `ResourceGroupIllegal`.
    pub fn resized(
        &self,
        sizes: impl IntoIterator<Item = (String, ResourceGroupSize)>,
    ) -> Result<Self, Failure> {
        let mut next = self.clone();
        let mut changed = Vec::new();
        for (name, size) in sizes {
            *next.sizes.get_mut(&name).ok_or_else(|| not_found(&name))? = size;
            changed.push(name);
        }
        changed.iter().try_for_each(|name| next.check(name))?;
        Ok(next)
    }

    /// Moves `count` nodes from one group to another: changes both sizes by as much.
    ///
    /// # Errors
    /// `ResourceGroupNotFound`, `ResourceGroupLacksNodes`; `InvalidArgument` when both groups are
    /// the same.
    pub fn transferred<'n>(
        &'n self,
        from: &str,
        to: &str,
        count: u32,
        nodes: impl IntoIterator<Item = &'n (impl AsRef<str> + ?Sized + 'n)>,
    ) -> Result<Self, Failure> {
        let mut source = self.get(from)?.clone();
        let mut target = self.get(to)?.clone();
        if from == to {
            return Err(Failure::invalid(format!(
                "source resource group and target resource group should not be the same, resource group: {from}"
            )));
        }
        if count == 0 {
            return Err(Failure::invalid("num_node: it must be above 0"));
        }
        let has = self.assign_nodes(nodes).nodes_of(from).count();
        if has < count as usize {
            return Err(not_enough_nodes(from, has, count as usize));
        }
        source.requests = source.requests.saturating_sub(count);
        if from != DEFAULT_RESOURCE_GROUP {
            source.limits = source.limits.saturating_sub(count);
        }
        // The default group needs no request for nodes that come back: it gets all that remain.
        if to != DEFAULT_RESOURCE_GROUP {
            target.requests = target.requests.saturating_add(count);
        }
        target.limits = target.limits.max(target.requests);
        self.resized([(from.to_owned(), source), (to.to_owned(), target)])
    }

    /// Removes a group. A missing one is not an error. The caller checks that no collection is
    /// loaded into it.
    ///
    /// # Errors
    /// `InvalidArgument` for the default group, for a group that may have nodes, and for one that
    /// another group names.
    pub fn without(&self, name: &str) -> Result<Self, Failure> {
        let Some(size) = self.sizes.get(name) else {
            return Ok(self.clone());
        };
        if name == DEFAULT_RESOURCE_GROUP {
            return Err(Failure::invalid("default resource group is not deletable"));
        }
        if size.limits != 0 {
            return Err(Failure::invalid(format!(
                "resource group's limits node num is not 0[rg={name}]: update it so that it has no nodes"
            )));
        }
        for (other, size) in self.iter() {
            if let Some((list, _)) = transfers(size).find(|(_, named)| *named == name) {
                return Err(Failure::invalid(format!(
                    "resource group {name} is used by {other}'s `{list}`, remove that configuration first"
                )));
            }
        }
        let mut next = self.clone();
        next.sizes.remove(name);
        Ok(next)
    }

    fn check(&self, name: &str) -> Result<(), Failure> {
        let size = self.get(name)?;
        let illegal = |why: &str| {
            Err(Failure::new(
                Code::ResourceGroupIllegal,
                format!("resource group illegal config[rg={name}]: {why}"),
            ))
        };
        if size.limits < size.requests {
            return illegal("limits node num should not less than requests node num");
        }
        for (list, other) in transfers(size) {
            if other == name {
                return illegal(&format!(
                    "resource group in `{list}` {name} should not be itself"
                ));
            }
            if !self.sizes.contains_key(other) {
                return illegal(&format!("resource group in `{list}` {other} not exist"));
            }
        }
        Ok(())
    }
}

impl<'a> GroupAssignment<'a> {
    /// The group of a node; `None` for an unknown node.
    #[must_use]
    pub fn group_of(&self, node: &str) -> Option<&'a str> {
        self.0.get(node).copied()
    }

    /// The nodes of a group, sorted by name.
    pub fn nodes_of(&self, group: &str) -> impl Iterator<Item = &'a str> {
        let nodes = self.0.iter().filter(move |(_, of)| **of == group);
        nodes.map(|(node, _)| *node)
    }

    /// The nodes that serve a collection, per group that it is loaded into.
    ///
    /// If a group has no node, the nodes of the collection's other groups replace it. If none of
    /// its groups has a node, all nodes serve it. Serving the collection matters more than keeping
    /// groups apart.
    #[must_use]
    pub fn serving<'l>(&self, load: &'l LoadSpec) -> Vec<GroupNodes<'l>>
    where
        'a: 'l,
    {
        let groups = load.group_names();
        let mut others: Vec<&str> = groups
            .iter()
            .flat_map(|group| self.nodes_of(group))
            .collect();
        if others.is_empty() {
            others = self.0.keys().copied().collect();
        }
        let copies = match groups.len() {
            1 => load.replicas as usize,
            _ => 1,
        };
        let in_group = |group: &'l str| {
            let own: Vec<&str> = self.nodes_of(group).collect();
            GroupNodes {
                group,
                copies,
                nodes: if own.is_empty() { others.clone() } else { own },
            }
        };
        groups.into_iter().map(in_group).collect()
    }
}

/// The error that a group has too few nodes.
#[must_use]
pub fn not_enough_nodes(group: &str, has: usize, needed: usize) -> Failure {
    Failure::new(
        Code::ResourceGroupLacksNodes,
        format!(
            "resource group node not enough[rg={group}][currentNodeNum={has}][expectedNodeNum={needed}]"
        ),
    )
}

/// The groups that one takes nodes from or gives nodes to, each with the name of its list.
fn transfers(size: &ResourceGroupSize) -> impl Iterator<Item = (&'static str, &str)> {
    let from = size
        .transfer_from
        .iter()
        .map(|group| ("TransferFrom", group.as_str()));
    from.chain(
        size.transfer_to
            .iter()
            .map(|group| ("TransferTo", group.as_str())),
    )
}

fn not_found(name: &str) -> Failure {
    Failure::new(
        Code::ResourceGroupNotFound,
        format!("resource group not found[rg={name}]"),
    )
}

fn free_places(size: &ResourceGroupSize, has: u32) -> u32 {
    size.limits.saturating_sub(has)
}

fn hash(name: &str) -> u64 {
    Pk::Str(name.into()).stable_hash()
}

/// The rank of a node in a group's own order. Ties are broken by name.
fn rank<'n>(order: u64, node: &&'n str) -> (u64, &'n str) {
    let rank = Pk::Int((order ^ hash(node)).cast_signed()).stable_hash();
    (rank, *node)
}

#[cfg(test)]
mod tests;
