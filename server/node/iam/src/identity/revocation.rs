//! Decides which changes only take access away, and stores those as pending restrictions when
//! their record lacks a write quorum (`docs/internals/cluster-records.md`).

use std::cell::Cell;
use std::rc::Rc;

use basalt_store::{Edit, Restriction};
use serde_json::{Map, Value};

use super::cache::REVISION;
use super::records::{IamRecord, NamedPolicy, encode};
use super::subject::parse;
use super::{Identities, IdentityUpdateError, NO_BUCKET, name_of};
use crate::policy::BUILTIN;

const UPDATED: &str = "updated_ms";

type Fields = Map<String, Value>;

/// What decides the result of a call that may revoke access.
#[derive(Default)]
pub(super) struct RevokingCall {
    /// Whether it has stored or read a pending restriction.
    pub met_restriction: Cell<bool>,
    /// The error of a write whose change is visible, but possibly not on a write quorum.
    pub unconfirmed: Cell<Option<basalt_store::Error>>,
}

impl Identities {
    /// A handle for one call of an administrator, whose revocations need no write quorum. If one
    /// lacked it, [`Self::publish`] puts it in force and returns
    /// [`basalt_store::Error::RevocationPending`].
    #[must_use]
    pub fn for_revoking(&self) -> Self {
        Self { revoking: Some(Rc::default()), ..self.clone() }
    }

    pub(super) fn note_restriction(&self) {
        if let Some(call) = &self.revoking {
            call.met_restriction.set(true);
        }
    }

    /// Stores the change as a restriction. Returns `false` if it is not one.
    pub(super) async fn restrict<T: IamRecord, E>(
        &self,
        name: &str,
        change: impl FnOnce(Option<T>) -> Result<Option<T>, E>,
        write_error: &basalt_store::Error,
    ) -> Result<bool, IdentityUpdateError<E>> {
        let records = self.store.values().records();
        let is_restricted = records.restrictions().await?.cover(NO_BUCKET, &name_of::<T>(name));
        let before = match self.restricted_bytes::<T>(name).await? {
            Some(bytes) => Some(self.open_to_change::<T>(name, &bytes).await?.0),
            None => None,
        };
        let secret = before.as_ref().and_then(T::secret).cloned();
        let before_fields = before.as_ref().map(fields);
        let after = change(before).map_err(IdentityUpdateError::Refused)?;
        let edits = match (before_fields, after) {
            (None, None) => Some(Vec::new()),
            // Restrictions apply in any order, so the first replacement could undo a second one.
            (before, after) if T::FOLDER == NamedPolicy::FOLDER && is_restricted => {
                let document = |policy: Option<Fields>| policy?.remove("document");
                (document(before) == document(after.as_ref().map(fields))).then(Vec::new)
            }
            (_, after) if T::FOLDER == NamedPolicy::FOLDER => {
                policy_edit(name, after.as_ref()).map(|edit| vec![edit])
            }
            (_, None) => Some(vec![Edit::Delete]),
            (Some(before), Some(after)) if after.secret() == secret.as_ref() => {
                field_edits(&before, &fields(&after))
            }
            (_, Some(_)) => None,
        };
        let Some(edits) = edits else { return Ok(false) };
        let name = name_of::<T>(name);
        if !edits.is_empty() {
            let revision = Some(REVISION.to_owned());
            records.restrict(Restriction { bucket: 0, name, edits, revision }).await?;
            self.note_restriction();
        } else if !is_restricted && let Some(call) = &self.revoking {
            call.unconfirmed.set(Some(write_error.clone()));
        }
        Ok(true)
    }
}

fn fields(record: &impl IamRecord) -> Fields {
    serde_json::to_value(record).and_then(serde_json::from_value).expect("a record is an object")
}

/// A policy may be replaced by one that allows nothing, or removed unless a built-in one returns.
fn policy_edit(name: &str, after: Option<&impl IamRecord>) -> Option<Edit> {
    let Some(after) = after else {
        return BUILTIN.iter().all(|(builtin, _)| *builtin != name).then_some(Edit::Delete);
    };
    let policy = parse(name, fields(after).get("document")?.as_str()?).ok()?;
    let stored = String::from_utf8_lossy(&encode(after, None)).into_owned();
    policy.allows_nothing().then_some(Edit::Replace(stored))
}

/// The edits that turn `before` into `after`, if all of them take access away.
fn field_edits(before: &Fields, after: &Fields) -> Option<Vec<Edit>> {
    if !before.keys().eq(after.keys()) {
        return None;
    }
    let mut edits = Vec::new();
    for (name, new) in after.iter().filter(|(name, new)| before[*name] != **new) {
        match (name.as_str(), &before[name], new) {
            (UPDATED, ..) => {}
            ("enabled", _, Value::Bool(false)) => edits.push(Edit::Clear(name.clone())),
            ("revoked_ms", old, _) if new.as_u64() > old.as_u64() => {
                edits.push(Edit::Raise(name.clone(), new.as_u64()?));
            }
            ("policies" | "groups", Value::Array(old), Value::Array(new))
                if new.iter().all(|item| old.contains(item)) =>
            {
                let removed = old.iter().filter(|item| !new.contains(item));
                edits.extend(removed.map(|item| Edit::Remove(name.clone(), item.clone())));
            }
            _ => return None,
        }
    }
    // A repeated call changes only the time, and needs no second restriction.
    let updated_ms = after.get(UPDATED).and_then(Value::as_u64).filter(|_| !edits.is_empty());
    edits.extend(updated_ms.map(|ms| Edit::Raise(UPDATED.to_owned(), ms)));
    Some(edits)
}
