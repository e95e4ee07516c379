//! Maps users, groups, policies and service accounts to site metadata. Each policy attachment,
//! group membership and status is a separate field.
//!
//! Invariants: a service account is replicated only if it belongs to a stored user, and is removed
//! with that user. A replicated identity never takes a name that another identity has here, and
//! never belongs to root.

use std::collections::BTreeMap;

use basalt_encoding::secret::Secret;
use basalt_engine::seam::Clock;
use basalt_iam::identity::{AccessKey, Group, IamRecord, NamedPolicy, Sessions, User};
use basalt_iam::policy::BUILTIN;
use basalt_s3::error::{Code, S3Error};
use basalt_store::Error;

use super::SiteGroup;
use super::merge::{Entry, Item, Kind, LocalItem, SECRET, Values, fingerprint};

const ENABLED: &str = "enabled";
const ATTACHED: &str = "policy/";
const MEMBER: &str = "group/";
const REVOKED: &str = "revoked";
const DOCUMENT: &str = "document";
const PARENT: &str = "parent";
const BIRTH_OF_PARENT: &str = "birth-of-parent";
const BOUNDS: &str = "bounds";
const EXPIRES: &str = "expires";
const NAME: &str = "name";
const DESCRIPTION: &str = "description";
const YES: &str = "yes";

fn found<const N: usize>(mark: u64, is_enabled: bool, texts: [(&str, String); N]) -> LocalItem {
    let texts = texts.into_iter().chain(is_enabled.then(|| (ENABLED, YES.to_owned())));
    let set = texts.filter(|(_, value)| !value.is_empty());
    LocalItem { mark, values: set.map(|(name, value)| (name.to_owned(), value)).collect() }
}

fn with(mut found: LocalItem, prefix: &str, names: &[String]) -> LocalItem {
    found.values.extend(names.iter().map(|name| (format!("{prefix}{name}"), YES.to_owned())));
    found
}

fn names(values: &Values, prefix: &str) -> Vec<String> {
    values.keys().filter_map(|name| name.strip_prefix(prefix)).map(str::to_owned).collect()
}

fn text(values: &Values, name: &str) -> String {
    values.get(name).cloned().unwrap_or_default()
}

fn of_policy(policy: &NamedPolicy) -> Option<LocalItem> {
    Some(found(policy.created_ms, false, [(DOCUMENT, policy.document.clone())]))
}

fn of_group(group: &Group) -> Option<LocalItem> {
    Some(with(found(0, group.enabled, []), ATTACHED, &group.policies))
}

fn of_user(user: &User) -> Option<LocalItem> {
    let texts = [(SECRET, user.secret.reveal().to_owned()), (REVOKED, user.revoked_ms.to_string())];
    let found = found(user.birth.unwrap_or_default(), user.enabled, texts);
    Some(with(with(found, ATTACHED, &user.policies), MEMBER, &user.groups))
}

fn is_of_user(key: &AccessKey) -> bool {
    !key.of_root && key.federated_user.is_none()
}

/// `None` of one that stays at this site.
fn of_key(key: &AccessKey, birth_of_parent: Option<u64>) -> Option<LocalItem> {
    let texts = [
        (SECRET, key.secret.reveal().to_owned()),
        (PARENT, key.parent.clone()),
        (BIRTH_OF_PARENT, birth_of_parent.filter(|_| is_of_user(key))?.to_string()),
        (BOUNDS, key.policy.clone().unwrap_or_default()),
        (EXPIRES, key.expires_ms.map(|ms| ms.to_string()).unwrap_or_default()),
        (NAME, key.name.clone()),
        (DESCRIPTION, key.description.clone()),
    ];
    Some(found(key.created_ms, key.enabled, texts))
}

fn name_is_taken() -> S3Error {
    let text = "On this site the name belongs to root, a user in the users file or an access key; \
         remove the identity on the other site.";
    S3Error::new(Code::InvalidRequest, text)
}

impl SiteGroup<'_> {
    /// Returns the identities that differ from the site metadata, whose fingerprints are in
    /// `noted`.
    pub(super) async fn changed_identities(
        &self,
        mut noted: BTreeMap<Item, u64>,
    ) -> Result<Vec<Item>, S3Error> {
        let (kept, mut changed, mut births) =
            (&self.server.identities, Vec::new(), BTreeMap::new());
        let mut compare = |kind, name, found: Option<LocalItem>| {
            let item = Item { kind, name };
            if noted.remove(&item) != found.as_ref().map(fingerprint) {
                changed.push(item);
            }
        };
        kept.for_each_decrypted("", |name, one| compare(Kind::Policy, name, of_policy(&one)))
            .await?;
        kept.for_each_decrypted("", |name, one| compare(Kind::Group, name, of_group(&one))).await?;
        let user = |name: String, one: User| {
            births.insert(name.clone(), one.birth.unwrap_or_default());
            compare(Kind::User, name, of_user(&one));
        };
        kept.for_each_decrypted("", user).await?;
        let key = |name, one: AccessKey| {
            compare(Kind::AccessKey, name, of_key(&one, births.get(&one.parent).copied()));
        };
        kept.for_each_decrypted("", key).await?;
        changed.extend(noted.into_keys());
        Ok(changed)
    }

    pub(super) async fn find_identity(&self, item: &Item) -> Result<Option<LocalItem>, S3Error> {
        let (kept, name) = (&self.server.identities, &item.name);
        Ok(match item.kind {
            Kind::Policy => kept.read(name).await?.as_ref().and_then(of_policy),
            Kind::Group => kept.read(name).await?.as_ref().and_then(of_group),
            Kind::User => kept.user_with_birth(name).await?.as_ref().and_then(of_user),
            Kind::AccessKey => {
                let Some(key) = kept.read_even_if_locked::<AccessKey>(name).await? else {
                    return Ok(None);
                };
                let birth = kept.user_with_birth(&key.parent).await?.and_then(|user| user.birth);
                // It may have gone with its user meanwhile, and this be the next of that name.
                if kept.read_even_if_locked(name).await?.as_ref() != Some(&key) {
                    return Err(Error::Conflict.into());
                }
                of_key(&key, birth)
            }
            Kind::Bucket => unreachable!("a bucket is no identity"),
        })
    }

    /// Fails where it is not as its `entry` says any more.
    async fn replace<T: IamRecord + Clone>(
        &self,
        entry: &Entry,
        of: impl Fn(&T) -> Option<LocalItem>,
        new: Option<T>,
    ) -> Result<(), S3Error> {
        let change = |held: Option<T>| match held.as_ref().map(&of) {
            Some(None) => Err(name_is_taken()),
            found if found.as_ref().and_then(Option::as_ref) == entry.found().as_ref() => {
                Ok(new.clone())
            }
            _ => Err(Error::Conflict.into()),
        };
        self.server.update_record(&entry.item.name, change).await
    }

    /// Fails where it gets a policy or a group that this site has not heard of yet: that may deny what the others allow.
    async fn check_references(&self, entry: &Entry, wanted: &LocalItem) -> Result<(), S3Error> {
        let before = entry.found().map(|found| found.values).unwrap_or_default();
        for (kind, prefix) in [(Kind::Policy, ATTACHED), (Kind::Group, MEMBER)] {
            for name in names(&wanted.values, prefix) {
                let is_built_in =
                    kind == Kind::Policy && BUILTIN.iter().any(|(one, _)| *one == name);
                if is_built_in || before.contains_key(&format!("{prefix}{name}")) {
                    continue;
                }
                let item = Item { kind, name };
                if self.entry(&item).await?.state.is_none() {
                    let text = format!(
                        "{kind:?} {} has not been replicated to this site; if it does not \
                         exist, remove the reference to it.",
                        item.name
                    );
                    return Err(S3Error::new(Code::InvalidRequest, text));
                }
            }
        }
        Ok(())
    }

    /// Applies a replicated identity. It takes effect when identities are published.
    pub(super) async fn make_identity(
        &self,
        entry: &Entry,
        wanted: Option<&LocalItem>,
    ) -> Result<(), S3Error> {
        if wanted.is_some_and(|wanted| wanted.lacks_secret(entry.item.kind)) {
            return Err(S3Error::new(Code::InvalidRequest, "It has no secret key; set one."));
        }
        if let Some(wanted) = wanted.filter(|wanted| wanted.values.contains_key(ENABLED)) {
            self.check_references(entry, wanted).await?;
        }
        let updated_ms = self.server.store.runtime().wall().0;
        match entry.item.kind {
            Kind::Policy => {
                let policy = |LocalItem { mark, values }: &LocalItem| NamedPolicy {
                    document: text(values, DOCUMENT),
                    created_ms: *mark,
                    updated_ms,
                };
                self.replace(entry, of_policy, wanted.map(policy)).await
            }
            Kind::Group => {
                let group = |LocalItem { values, .. }: &LocalItem| Group {
                    enabled: values.contains_key(ENABLED),
                    policies: names(values, ATTACHED),
                    updated_ms,
                };
                self.replace(entry, of_group, wanted.map(group)).await
            }
            Kind::User => self.make_user(entry, wanted, updated_ms).await,
            Kind::AccessKey => self.make_key(entry, wanted).await,
            Kind::Bucket => unreachable!("a bucket is no identity"),
        }
    }

    async fn make_user(
        &self,
        entry: &Entry,
        wanted: Option<&LocalItem>,
        now_ms: u64,
    ) -> Result<(), S3Error> {
        let (name, before) = (&entry.item.name, entry.found());
        if wanted.is_some()
            && (self.server.auth.authenticator.is_reserved(name)
                || self.server.identities.read_even_if_locked::<AccessKey>(name).await?.is_some())
        {
            return Err(name_is_taken());
        }
        let is_same = before.as_ref().map(|one| one.mark) == wanted.map(|one| one.mark);
        let revoked = |found: &LocalItem| text(&found.values, REVOKED).parse().unwrap_or(now_ms);
        // Temporary credentials of an earlier local user of this name must not apply to this one.
        let revoked_here = match &before {
            Some(before) if is_same => revoked(before),
            _ => entry.state.as_ref().map_or(0, |_| now_ms),
        };
        let user = wanted.map(|wanted| User {
            secret: Secret::new(text(&wanted.values, SECRET)),
            enabled: wanted.values.contains_key(ENABLED),
            policies: names(&wanted.values, ATTACHED),
            groups: names(&wanted.values, MEMBER),
            updated_ms: now_ms,
            revoked_ms: revoked(wanted).max(revoked_here),
            birth: Some(wanted.mark),
        });
        if before.is_none() || is_same {
            return self.replace(entry, of_user, user).await;
        }
        self.remove_keys(name).await?;
        self.server.update_record::<Sessions>(name, |_| Ok(None)).await?;
        // Whatever the former one has changed of itself meanwhile.
        let exchange =
            |held: Option<User>| match held.and_then(|held| held.birth) == Some(entry.mark) {
                true => Ok(user.clone()),
                false => Err(Error::Conflict.into()),
            };
        self.server.update_record(name, exchange).await?;
        self.remove_keys(name).await
    }

    async fn remove_keys(&self, parent: &str) -> Result<(), S3Error> {
        let is_its = |key: &AccessKey| key.parent == parent && is_of_user(key);
        let mut keys = self.server.identities.records::<AccessKey>().await?.containing(&[parent]);
        while let Some((name, key)) = keys.next().await? {
            if is_its(&key) {
                self.server
                    .update_record(&name, |held| Ok(held.filter(|key| !is_its(key))))
                    .await?;
            }
        }
        Ok(())
    }

    async fn make_key(&self, entry: &Entry, wanted: Option<&LocalItem>) -> Result<(), S3Error> {
        let birth = |found: &LocalItem| text(&found.values, BIRTH_OF_PARENT).parse::<u64>().ok();
        let of = |key: &AccessKey| of_key(key, birth(&entry.found()?));
        let Some(wanted @ LocalItem { mark, values }) = wanted else {
            return self.replace(entry, of, None).await;
        };
        let (name, parent, kept) =
            (&entry.item.name, text(values, PARENT), &self.server.identities);
        let is_reserved = |name| self.server.auth.authenticator.is_reserved(name);
        if is_reserved(name)
            || is_reserved(&parent)
            || kept.read_even_if_locked::<User>(name).await?.is_some()
        {
            return Err(name_is_taken());
        }
        let check_parent = async || match kept.read_even_if_locked::<User>(&parent).await? {
            Some(user) if user.birth.is_some() && user.birth == birth(wanted) => Ok(()),
            _ => Err(S3Error::new(
                Code::InvalidRequest,
                "The access key's parent user does not exist on this site.",
            )),
        };
        check_parent().await?;
        let key = AccessKey {
            parent: parent.clone(),
            of_root: false,
            secret: Secret::new(text(values, SECRET)),
            enabled: values.contains_key(ENABLED),
            policy: values.get(BOUNDS).cloned(),
            expires_ms: values.get(EXPIRES).map(|ms| ms.parse().unwrap_or_default()),
            name: text(values, NAME),
            description: text(values, DESCRIPTION),
            created_ms: *mark,
            federated_user: None,
        };
        self.replace(entry, of, Some(key.clone())).await?;
        // A concurrent removal of its user may have missed it.
        if kept.read_even_if_locked::<User>(&parent).await?.and_then(|user| user.birth)
            != birth(wanted)
        {
            self.server
                .update_record::<AccessKey>(name, |held| Ok(held.filter(|held| *held != key)))
                .await?;
        }
        Ok(())
    }
}
