//! Decides which deployments may form a site group, and builds the invitation for each.
//!
//! Invariants: a join must include all existing peers of each site. Each pair of sites has its own
//! secret.

use std::collections::{BTreeMap, BTreeSet};

use basalt_encoding::secret::{SECRET_CHARACTERS, random_text};
use basalt_iam::identity::{Address, Membership};
use serde::{Deserialize, Serialize};

/// A bucket has no more targets than the others and one.
const SITES_MAX: usize = 16;

/// The state that a deployment reports before it joins.
#[derive(Default, Serialize, Deserialize)]
pub struct Introduction {
    pub deployment: String,
    pub region: String,
    pub has_buckets: bool,
    pub membership: Option<Membership>,
    /// The other sites that it has, by ticket.
    pub others: BTreeMap<String, Address>,
}

/// The data that a deployment needs to join the site group.
#[derive(Serialize, Deserialize)]
pub struct Invitation {
    pub membership: Membership,
    /// Ticket, address and secret of each other site.
    pub others: Vec<(String, Address, String)>,
}

/// One invitation per deployment, in order, or why they cannot be joined. `asked` is the deployment
/// that received the operator's request. Names are generated from `draw`, which need not be secret.
pub fn invitations(
    all: &[(Address, Introduction)],
    asked: &str,
    now_ms: u64,
    draw: impl Fn() -> u64,
) -> Result<Vec<Invitation>, String> {
    if !(2..=SITES_MAX).contains(&all.len()) {
        return Err(format!("specify 2 to {SITES_MAX} sites"));
    }
    for (at, (one, _)) in all.iter().enumerate() {
        for (other, _) in &all[..at] {
            if one.deployment == other.deployment {
                return Err(format!("{} and {} are the same deployment", other.name, one.name));
            } else if one.name == other.name {
                return Err(format!("two sites are called {}", one.name));
            }
        }
    }
    let is_named = |deployment: &str| all.iter().any(|(one, _)| one.deployment == deployment);
    if !is_named(asked) {
        return Err("the deployment that receives this request must be among the sites".to_owned());
    }
    let members = || all.iter().filter_map(|(_, introduction)| introduction.membership.as_ref());
    let removed: BTreeSet<String> = members().flat_map(|one| one.removed.clone()).collect();
    let site_group = members().next().map(|one| one.league.clone());
    for (Address { name, .. }, introduction) in all {
        let Some(membership) = &introduction.membership else { continue };
        if Some(&membership.league) != site_group.as_ref() || removed.contains(&membership.ticket) {
            return Err(format!(
                "{name} has other sites, or was removed while it was offline; first run \
                 `mc admin replicate rm {name} {name} --force`"
            ));
        }
        let mut others =
            introduction.others.iter().filter(|(ticket, _)| !removed.contains(*ticket));
        if let Some((_, left_out)) = others.find(|(_, other)| !is_named(&other.deployment)) {
            return Err(format!("{name} replicates with {}; include that site too", left_out.name));
        }
    }
    let filled: Vec<_> = all.iter().filter(|(_, introduction)| introduction.has_buckets).collect();
    if filled.len() > 1 && filled.iter().any(|(_, introduction)| introduction.membership.is_none())
    {
        let names: Vec<&str> = filled.iter().map(|(one, _)| one.name.as_str()).collect();
        return Err(format!(
            "{} have buckets; only one deployment, or those that are sites already, may have any",
            names.join(" and ")
        ));
    }
    let founder = filled.first().map_or(asked, |(one, _)| &one.deployment);
    let new_name = || format!("{:016X}", draw());
    let (is_founding, site_group) = (site_group.is_none(), site_group.unwrap_or_else(new_name));
    // The addresses in this command replace those that `update` has set.
    let known = all.iter().flat_map(|(_, introduction)| introduction.others.values());
    let updates = known.chain(members().map(|one| &one.address)).filter_map(|one| one.updated_ms);
    let updated_ms = updates.max().map(|last_ms| now_ms.max(last_ms.saturating_add(1)));
    let invite = |(address, introduction): &(Address, Introduction)| {
        let is_newcomer = !(is_founding && address.deployment == founder);
        let joined_ms = match &introduction.membership {
            Some(membership) => membership.address.joined_ms,
            None if is_newcomer => now_ms,
            None => 0,
        };
        let membership = Membership {
            league: site_group.clone(),
            ticket: introduction
                .membership
                .as_ref()
                .map_or_else(new_name, |one| one.ticket.clone()),
            address: Address { joined_ms, updated_ms, ..address.clone() },
            is_newcomer,
            has_left: false,
            removed: removed.clone(),
        };
        Invitation { membership, others: Vec::new() }
    };
    let mut invitations: Vec<Invitation> = all.iter().map(invite).collect();
    for one in 0..all.len() {
        for other in 0..one {
            let secret = random_text(SECRET_CHARACTERS);
            for (to, of) in [(one, other), (other, one)] {
                let Membership { ticket, address, .. } = invitations[of].membership.clone();
                invitations[to].others.push((ticket, address, secret.clone()));
            }
        }
    }
    Ok(invitations)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn up_to_sixteen_sites_are_joined() {
        let site = |number: usize| {
            let (name, deployment) = (format!("site{number}"), number.to_string());
            let (endpoint, introduction) = (format!("{name}:9000"), Introduction::default());
            (Address { name, deployment, endpoint, ..Address::default() }, introduction)
        };
        let join = |count| {
            let all: Vec<_> = (0..count).map(site).collect();
            invitations(&all, "0", 0, || 7).map(|invitations| invitations.len())
        };
        assert_eq!(join(16), Ok(16));
        assert_eq!(join(17), Err("specify 2 to 16 sites".to_owned()));
    }
}
