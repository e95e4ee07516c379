//! Reports site replication status in the JSON format that `mc` reads.
//!
//! Invariant: the report contains names and whether the sites agree, but no values. A site that
//! does not respond is shown as empty.

use std::collections::{BTreeMap, BTreeSet};

use basalt_iam::identity::{Address, Site};
use basalt_s3::error::S3Error;
use basalt_s3::protocol::target::Query;
use futures_util::future::join_all;
use serde_json::{Map, Value, json};

use super::SiteGroup;
use super::buckets::{ENCRYPTION, LOCK, QUOTA, TAGS};
use super::merge::{Entry, Item, Kind, POLICY, State, Values};

/// Each kind with its word in a query, its number, and its list.
const KINDS: [(Kind, &str, &str, &str); 4] = [
    (Kind::Bucket, "bucket", "MaxBuckets", "BucketStats"),
    (Kind::Policy, "policy", "MaxPolicies", "PolicyStats"),
    (Kind::User, "user", "MaxUsers", "UserStats"),
    (Kind::Group, "group", "MaxGroups", "GroupStats"),
];
/// Each field of a bucket, with the members that say that it is set and that it differs.
const OF_BUCKETS: [(&str, &str, &str); 5] = [
    (TAGS, "HasTagsSet", "TagMismatch"),
    (LOCK, "HasOLockConfigSet", "OLockConfigMismatch"),
    (POLICY, "HasPolicySet", "PolicyMismatch"),
    (ENCRYPTION, "HasSSECfgSet", "SSEConfigMismatch"),
    (QUOTA, "HasQuotaCfgSet", "QuotaCfgMismatch"),
];

fn describe(site_group: &SiteGroup<'_>, (ticket, address): (&str, &Address)) -> Value {
    let link = site_group.others.get(ticket).map(|site| site.link).unwrap_or_default();
    let limit = link.bytes_per_second;
    json!({
        "name": address.name,
        "endpoint": address.url(),
        "deploymentID": address.deployment,
        "sync": if link.is_synchronous { "enable" } else { "disable" },
        "defaultbandwidth": { "bandwidthLimitPerBucket": limit, "set": limit > 0 },
    })
}

pub(super) fn info(site_group: Option<&SiteGroup<'_>>) -> Value {
    let Some(site_group) = site_group else { return json!({ "enabled": false }) };
    let sites: Vec<Value> = site_group.all().map(|site| describe(site_group, site)).collect();
    json!({ "enabled": true, "name": site_group.own.address.name, "sites": sites })
}

/// An item as a site has it, beside this one.
fn compared(kind: Kind, here: Option<&Values>, there: Option<&Values>) -> Value {
    let (has, differs) = (there.is_some(), here != there);
    match kind {
        Kind::Policy => json!({ "HasPolicy": has, "PolicyMismatch": differs }),
        Kind::Group => json!({ "HasGroup": has, "GroupDescMismatch": differs }),
        Kind::User | Kind::AccessKey => json!({ "HasUser": has, "UserInfoMismatch": differs }),
        Kind::Bucket => {
            let mut comparison = json!({ "HasBucket": has, "HasReplicationCfg": has });
            for (field, is_set, is_other) in OF_BUCKETS {
                let [here, there] = [here, there].map(|values| values?.get(field));
                (comparison[is_set], comparison[is_other]) =
                    (there.is_some().into(), (here != there).into());
            }
            comparison
        }
    }
}

pub(super) async fn status(
    site_group: Option<&SiteGroup<'_>>,
    query: &Query,
) -> Result<Value, S3Error> {
    let Some(site_group) = site_group else { return Ok(json!({ "Enabled": false })) };
    let asked = query.filled("entity").map(|word| {
        let kind = KINDS.iter().find(|kind| kind.1 == word).map(|kind| kind.0);
        let name = query.get("entityvalue").unwrap_or_default().to_owned();
        let unknown = || {
            S3Error::not_implemented(&format!("Site replication status for the entity type {word}"))
        };
        kind.map(|kind| Item { kind, name }).ok_or_else(unknown)
    });
    let (asked, summary) = (asked.transpose()?, site_group.summary().await?);
    let differences = async |site: &Site| {
        let theirs = site_group.ask(site, None).await.ok()?.summary;
        let pages = (0..=u8::MAX).filter(|page| summary.get(page) != theirs.get(page));
        let mut memory = site_group.server.store.shared_memory().charge(0);
        Some((site_group.differences(site, pages, &mut memory).await.ok()?, memory))
    };
    let responses = join_all(site_group.others.values().map(differences)).await;
    let (mut heard, _memory): (Vec<_>, Vec<_>) = responses.into_iter().map(Option::unzip).unzip();
    heard.insert(0, Some(BTreeMap::new()));
    let (mut items, mut here) = (BTreeSet::new(), BTreeMap::new());
    let each = |entry: Entry| {
        let Some(found) = entry.found().filter(|_| entry.item.kind != Kind::AccessKey) else {
            return;
        };
        let is_apart = |site: &Option<BTreeMap<Item, _>>| {
            site.as_ref().is_none_or(|differences| differences.contains_key(&entry.item))
        };
        if heard.iter().any(is_apart) || asked.as_ref() == Some(&entry.item) {
            here.insert(entry.item.clone(), found.values);
        }
        items.insert(entry.item);
    };
    site_group.each_entry(None, each).await?;
    let theirs = |both: &[Option<State>; 2]| both[1].as_ref().and_then(State::values);
    let elsewhere = heard.iter().flatten().flatten().filter(|(_, both)| theirs(both).is_some());
    let apart: BTreeSet<&Item> = elsewhere.map(|(item, _)| item).chain(here.keys()).collect();
    items.extend(apart.iter().copied().cloned());

    let described =
        |site: (&str, &Address)| (site.1.deployment.clone(), describe(site_group, site));
    let sites: Map<_, _> = site_group.all().map(described).collect();
    let online: Vec<bool> = heard[1..].iter().map(Option::is_some).collect();
    let metrics = Box::pin(site_group.metrics(&online)).await?;
    let mut status = json!({ "Enabled": true, "Sites": sites, "Metrics": metrics });
    for (kind, _, number, list) in KINDS {
        status[number] = items.iter().filter(|item| item.kind == kind).count().into();
        status[list] = json!({});
        for item in apart.iter().filter(|item| item.kind == kind) {
            let here = here.get(*item);
            for ((_, address), heard) in site_group.all().zip(&heard) {
                let there =
                    heard.as_ref().and_then(|all| all.get(*item).map_or(here.cloned(), theirs));
                let mut comparison = compared(kind, here, there.as_ref());
                comparison["DeploymentID"] = address.deployment.as_str().into();
                status[list][&item.name][&address.deployment] = comparison;
            }
        }
    }
    Ok(status)
}
