//! Gives a new object its tags, object lock, encryption and redirect, which a store may refuse or ignore.
//!
//! Invariant: a copy that lacks one of them fails, or the run warns of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use super::attributes::{Headers, tag_pairs};
use super::{encryption, lock};
use crate::error::{Error, Result};
use crate::location::RemotePath;
use crate::output::Field;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Encryption,
    Tags,
    Lock,
    Redirect,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Encryption => "encryption",
            Self::Tags => "tags",
            Self::Lock => "retention or legal hold",
            Self::Redirect => "website redirect",
        }
    }

    fn remedy(self) -> &'static str {
        match self {
            Self::Encryption => "configure a key on the target's server",
            Self::Tags => "use a store that has tags, and a key that may set them",
            Self::Redirect => "use a store that keeps x-amz-website-redirect-location",
            Self::Lock => {
                "copy into a bucket with object lock (`mb --with-lock`), with a key that may set it"
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// A flag or a variable asks for it.
    Requested,
    /// The source has it, and the copy fails without it.
    Required,
    /// The source has it, and is deleted.
    Moved,
    /// The source has it.
    Optional,
}

#[derive(Clone)]
pub(super) struct Protection {
    pub(super) kind: Kind,
    pub(super) need: Need,
    pub(super) headers: Headers,
}

/// What a run has learned of the target's buckets.
#[derive(Default)]
pub(super) struct Buckets {
    /// Whether a bucket keeps this kind.
    keeps: Mutex<BTreeMap<(String, Kind), bool>>,
    /// The buckets that accepted a needed kind of protection without storing it.
    ignores: Mutex<BTreeSet<(String, Kind)>>,
    /// Whether a bucket encrypts by default, as learned from a copy if the key cannot read that setting.
    encrypts_by_default: Mutex<BTreeMap<String, bool>>,
    /// The run has warned that the bucket's default retention replaces a source's.
    replaces_retention: Mutex<BTreeSet<String>>,
}

impl Buckets {
    /// Calls `write` with `headers` and those of `wanted`, and again with fewer if the store refuses them.
    /// With `is_trusted_later`, an object that lacks a needed protection is not left in place.
    ///
    /// A bucket's default encryption takes the place of the source's. If the key cannot read that
    /// setting, the first copy shows it, and the others wait.
    pub(super) fn write(
        &self,
        target: &RemotePath,
        (headers, wanted): (Headers, Vec<Protection>),
        is_trusted_later: bool,
        warn: &dyn Fn(&Error),
        mut write: impl FnMut(&Headers) -> Result<()>,
    ) -> Result<()> {
        let is_inherited =
            |it: &Protection| it.kind == Kind::Encryption && it.need != Need::Requested;
        let mut send = |inherits: bool| {
            let wanted =
                wanted.iter().filter(|it| inherits || !is_inherited(it)).cloned().collect();
            self.send(target, (&headers, wanted), is_trusted_later, warn, &mut write)
        };
        let Some(inherited) = wanted.iter().find(|it| is_inherited(it)) else { return send(false) };
        if let Ok(setting) = target.setting("encryption") {
            return send(setting.is_none_or(|it| it.get("Rule").is_none()));
        }
        let mut shown = self.encrypts_by_default.lock().expect("not poisoned");
        if let Some(has_default) = shown.get(target.bucket()).copied() {
            drop(shown);
            return send(!has_default);
        }
        match send(false) {
            // A policy may demand the header.
            Err(error) if error.status() == Some(403) => {
                drop(shown);
                return send(true);
            }
            sent => sent?,
        }
        let remedy = "use a key with s3:GetEncryptionConfiguration, or add --enc-s3 or --enc-kms";
        let head = match target.head(None) {
            Err(error) if error.status() == Some(403) => {
                let cause = "the key may read neither it nor the default encryption of its bucket";
                let what = format!("`{target}` may be unencrypted, and further copies may be too");
                let error = Error { what, ..Error::new(cause, remedy) };
                if inherited.need == Need::Moved {
                    return Err(error);
                }
                warn(&error);
                None
            }
            head => head?,
        };
        let plain = head.filter(|it| it.header(encryption::HEADER).is_none());
        // A folder's object says nothing about the others.
        if !target.key().ends_with('/') {
            shown.insert(target.bucket().to_owned(), plain.is_none());
        }
        drop(shown);
        let Some(plain) = plain else { return Ok(()) };
        if let Some(id) = plain.header("x-amz-version-id").filter(|id| *id != "null") {
            let what = format!("the version {id} of `{target}` is unencrypted, and can be removed");
            let cause = "only that copy could show that the bucket has no default encryption";
            warn(&Error { what, ..Error::new(cause, remedy) });
        }
        send(true)
    }

    fn send(
        &self,
        target: &RemotePath,
        (headers, mut wanted): (&Headers, Vec<Protection>),
        is_trusted_later: bool,
        warn: &dyn Fn(&Error),
        write: &mut dyn FnMut(&Headers) -> Result<()>,
    ) -> Result<()> {
        for it in wanted.iter_mut().filter(|it| it.kind == Kind::Lock) {
            if !lock::yield_to_default(target, &mut it.headers) {
                self.report_replaced_retention(target, it.need, warn)?;
            }
        }
        wanted.retain(|it| !it.headers.is_empty() && !self.is_needless(target, it));
        let ignores = || self.ignores.lock().expect("not poisoned");
        let is_futile = |it: &Protection| {
            it.need != Need::Optional && ignores().contains(&key(target, it.kind))
        };
        if let Some(futile) = wanted.iter().find(|it| is_futile(it)) {
            let error = Error::new("the store has not kept that for another object", "");
            return Err(with_remedy(error, std::slice::from_ref(futile)));
        }
        let is_late = |it: &Protection| it.kind == Kind::Lock && lock::is_default_unknown(target);
        let (late, wanted): (Vec<_>, Vec<_>) = wanted.into_iter().partition(is_late);
        // A protection that is refused or ignored after the write must not leave the target without a copy. The
        // exception is plaintext in place of an encrypted object, which never stays.
        let is_untried = |it: &&Protection| {
            it.kind != Kind::Encryption && self.known(target, it.kind) != Some(true)
        };
        let is_replacement = is_trusted_later
            && late
                .iter()
                .chain(wanted.iter().filter(is_untried))
                .any(|it| it.need != Need::Optional)
            && !matches!(target.head(None), Ok(None));
        let mut write_without = |left_out: u32| {
            let sent = wanted.iter().enumerate().filter(|(at, _)| left_out & (1 << at) == 0);
            let sent = sent.flat_map(|(_, it)| it.headers.iter().cloned());
            write(&Vec::from_iter(headers.iter().cloned().chain(sent)))
        };
        let (left_out, refusal) = match write_without(0) {
            Ok(()) => (0, String::new()),
            Err(error) if !is_refusal(&error) || wanted.is_empty() => return Err(error),
            Err(error) => {
                let outcomes =
                    choices(&wanted).into_iter().map(|it| write_without(it).map(|()| it));
                match outcomes.into_iter().find(|it| !it.as_ref().is_err_and(is_refusal)) {
                    Some(left_out) => (left_out?, error.cause),
                    None => return Err(with_remedy(error, &wanted)),
                }
            }
        };
        let added =
            late.iter().map(|it| (it, lock::add(target, &it.headers).err().map(|it| it.cause)));
        let sent = wanted.iter().enumerate();
        let sent = sent.map(|(at, it)| (it, (left_out & (1 << at) != 0).then(|| refusal.clone())));
        for (protection, refusal) in added.chain(sent) {
            let is_refused_late = refusal.is_some() && is_late(protection);
            let cause = match refusal {
                Some(refusal) => format!("the store refused: {refusal}"),
                None if self.has_kept(target, protection)? => continue,
                None => "the store accepted the object, but does not show that".to_owned(),
            };
            let kind = protection.kind;
            let error = Error::new(cause, kind.remedy());
            if protection.need != Need::Optional {
                let mut what = format!("`{target}` is stored without its {}", kind.name());
                if is_trusted_later {
                    ignores().extend((!target.key().ends_with('/')).then(|| key(target, kind)));
                    what += match (!is_replacement || kind == Kind::Encryption)
                        && target.remote.send(&target.call("DELETE")).is_ok()
                    {
                        true => ", and therefore removed again",
                        false => ". Remove it, or a run on another machine takes it for complete",
                    };
                }
                return Err(Error { what, ..error });
            }
            // A folder's object says nothing about the others.
            let mut keeps = self.keeps.lock().expect("not poisoned");
            let is_first = match is_refused_late {
                // Another retention may be stronger than the default.
                true => self.is_first_replacement(target),
                false => {
                    target.key().ends_with('/')
                        || keeps.insert(key(target, kind), false) != Some(false)
                }
            };
            if is_first {
                let name = kind.name();
                let what = format!("`{target}` lacks its {name}, and further copies may too");
                warn(&Error { what, ..error });
            }
        }
        Ok(())
    }

    fn is_first_replacement(&self, target: &RemotePath) -> bool {
        self.replaces_retention.lock().expect("not poisoned").insert(target.bucket().to_owned())
    }

    fn report_replaced_retention(
        &self,
        target: &RemotePath,
        need: Need,
        warn: &dyn Fn(&Error),
    ) -> Result<()> {
        let cause = "of the source's retention and the bucket's default, one is stricter and the other lasts longer";
        let error = Error::new(
            cause,
            "copy with `cp --attr` and the x-amz-object-lock headers that you want",
        );
        if need == Need::Moved {
            return Err(error);
        }
        if self.is_first_replacement(target) {
            let what = format!(
                "`{target}` gets the default retention of its bucket, and further copies may too"
            );
            warn(&Error { what, ..error });
        }
        Ok(())
    }

    /// Tags may be refused one by one.
    fn is_needless(&self, target: &RemotePath, protection: &Protection) -> bool {
        let Protection { kind, need, .. } = *protection;
        need == Need::Optional && kind != Kind::Tags && self.known(target, kind) == Some(false)
    }

    fn known(&self, target: &RemotePath, kind: Kind) -> Option<bool> {
        self.keeps.lock().expect("not poisoned").get(&key(target, kind)).copied()
    }

    /// Reads objects back until one shows that the bucket keeps this kind. A key that may only write
    /// has to trust the store.
    fn has_kept(&self, target: &RemotePath, protection: &Protection) -> Result<bool> {
        if self.known(target, protection.kind) == Some(true) {
            return Ok(true);
        }
        let shows = |names: &[&str]| {
            let head = target.head(None)?;
            Ok(head.is_none_or(|head| names.iter().all(|name| head.header(name).is_some())))
        };
        let is_kept = match protection.kind {
            Kind::Encryption => shows(&[encryption::HEADER]),
            Kind::Lock | Kind::Redirect => {
                shows(&Vec::from_iter(protection.headers.iter().map(|it| it.0.as_str())))
            }
            Kind::Tags => has_tags(target, protection),
        };
        let is_kept =
            is_kept.or_else(|it| if it.status() == Some(403) { Ok(true) } else { Err(it) })?;
        if is_kept {
            self.keeps.lock().expect("not poisoned").insert(key(target, protection.kind), true);
        }
        Ok(is_kept)
    }
}

fn key(target: &RemotePath, kind: Kind) -> (String, Kind) {
    (target.bucket().to_owned(), kind)
}

/// The sets of optional protections that may be left out, as bits, with the smallest first.
fn choices(wanted: &[Protection]) -> Vec<u32> {
    let is_allowed = |bits: &u32| {
        wanted.iter().enumerate().all(|(at, it)| bits & (1 << at) == 0 || it.need == Need::Optional)
    };
    let mut choices = Vec::from_iter((1..1 << wanted.len()).filter(is_allowed));
    choices.sort_by_key(|bits| bits.count_ones());
    choices
}

/// Whether a header may be the reason. A wrong checksum or a full quota is not.
fn is_refusal(error: &Error) -> bool {
    let code = error.code().to_ascii_lowercase();
    let reasons = [
        "accessdenied",
        "invalidrequest",
        "invalidargument",
        "invalidbucketstate",
        "invalidtag",
        "notimplemented",
        "objectlock",
        "kms",
        "encryption",
    ];
    matches!(error.status(), Some(400..=499 | 501)) && reasons.iter().any(|it| code.contains(it))
}

fn with_remedy(error: Error, wanted: &[Protection]) -> Error {
    let needed = Vec::from_iter(wanted.iter().filter(|it| it.need != Need::Optional));
    let Some(last) = needed.last() else { return error };
    let names = Vec::from_iter(needed.iter().map(|it| it.kind.name())).join(", ");
    let cause = format!("{} (the copy needs its {names})", error.cause);
    Error { cause, remedy: last.kind.remedy(), ..error }
}

fn wanted_tags(protection: &Protection) -> Vec<[String; 2]> {
    protection.headers.iter().flat_map(|(_, tags)| tag_pairs(tags).unwrap_or_default()).collect()
}

fn has_tags(target: &RemotePath, protection: &Protection) -> Result<bool> {
    let actual = tag_pairs(&tags_of(target, None)?).unwrap_or_default();
    Ok(BTreeSet::from_iter(wanted_tags(protection)) == BTreeSet::from_iter(actual))
}

/// The tags as a query. A store without tags has none.
pub(super) fn tags_of(object: &RemotePath, version: Option<&str>) -> Result<String> {
    let call = object.call("GET").query("tagging", "").queries("versionId", version);
    let document = match object.remote.document(&call) {
        Err(error) if error.status() == Some(501) => return Ok(String::new()),
        document => document?,
    };
    let encoded = |it: &serde_json::Value| basalt_encoding::percent::encoded(it.text());
    let pairs = document["TagSet"]["Tag"].items().iter();
    let pairs = pairs.map(|tag| format!("{}={}", encoded(&tag["Key"]), encoded(&tag["Value"])));
    Ok(Vec::from_iter(pairs).join("&"))
}
