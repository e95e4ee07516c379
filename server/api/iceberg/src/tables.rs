//! Creates, registers, loads, changes and renames tables and views.

use std::sync::Arc;

use basalt_engine::seam::Clock;
use basalt_iam::policy::Action;
use basalt_s3::auth::CatalogCaller;
use futures_util::future::{LocalBoxFuture, OptionFuture};

use crate::access::{self, Use};
use crate::error::{Error, ErrorKind, Result, invalid, raced};
use crate::file_cache::{Document, Form};
use crate::files::COPIES_TO_PARSE;
use crate::location::{default_location, is_inside, key_of};
use crate::metadata::{self, Base, CommitRequest, Contents, Context, CreateRequest, Metadata};
use crate::names::TableName;
use crate::plan::{Loaded, Origin, Plan, Subject};
use crate::records::{Entry, Kind, Read, Removal, Value};
use crate::transaction::{Guard, Transaction};
use crate::warehouse::Warehouse;

/// An existing metadata file that is to become an entry.
pub(crate) struct Registration<'a> {
    pub(crate) metadata_location: &'a str,
    pub(crate) overwrites: Overwrite<'a>,
    pub(crate) origin: Origin<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Overwrite<'a> {
    Never,
    Always,
    /// Only an entry that still has this metadata location.
    Unchanged(&'a str),
}

impl Warehouse<'_> {
    pub(crate) async fn entry(&self, kind: Kind, name: &TableName) -> Result<Entry> {
        self.read(&name.key()).await?.entry_of(kind, name).cloned()
    }

    /// The entry, if no policy denies the caller its metadata.
    pub(crate) async fn entry_for(
        &self,
        caller: &CatalogCaller,
        (kind, name): (Kind, &TableName),
    ) -> Result<Entry> {
        let entry = self.entry(kind, name).await?;
        access::check(caller, Use::Read, name, &entry).map(|()| entry)
    }

    /// The metadata for a load. Loads that miss the cache take turns, and so share one read.
    pub(crate) async fn load(&self, name: &TableName, entry: Entry, form: Form) -> Result<Loaded> {
        let files = &self.catalog.files;
        if let Some(document) = files.get(&entry, form, self.runtime().now()) {
            return Ok(Loaded { entry, document });
        }
        let turn = self.turn_of(&entry.metadata_location);
        let _turn = turn.lock().await;
        let document = match files.get(&entry, form, self.runtime().now()) {
            Some(document) => document,
            None if form == Form::Whole => self.current_metadata(name, &entry, 1).await?,
            None => {
                let whole = self.current_metadata(name, &entry, COPIES_TO_PARSE).await?;
                let text = whole.text.clone();
                let reduce = move || metadata::with_referenced_snapshots(&text);
                let document =
                    whole.derived(form, self.catalog.compute(whole.text.len(), reduce).await?);
                files.insert(&entry, &document);
                document
            }
        };
        // Waiting loads find the shared document, even if it is too large to be cached.
        let text = files.share(&entry, &document).unwrap_or_else(|| document.text.clone());
        Ok(Loaded { entry, document: document.derived(form, text) })
    }

    /// A purge or a later commit may delete the file between the two reads.
    pub(crate) async fn current_metadata(
        &self,
        name: &TableName,
        entry: &Entry,
        copies: u64,
    ) -> Result<Document> {
        match self.metadata_of(entry, copies).await {
            Err(_) if self.read(&name.key()).await?.entry() != Some(entry) => Err(raced(None)),
            document => document,
        }
    }

    pub(crate) async fn current_contents(
        &self,
        name: &TableName,
        entry: &Entry,
    ) -> Result<Contents> {
        self.contents_of(self.current_metadata(name, entry, COPIES_TO_PARSE).await?.text).await
    }

    /// A staged creation makes all checks and stores nothing. The request has `bytes`.
    pub(crate) fn create<'a>(
        &'a self,
        caller: &'a CatalogCaller,
        (kind, name): (Kind, &'a TableName),
        (request, bytes): (&'a Arc<CreateRequest>, usize),
    ) -> LocalBoxFuture<'a, Result<Loaded>> {
        Box::pin(self.retry(async move || {
            let before = self.read_to_change(&name.key()).await?;
            refuse_existing(&before, kind, name)?;
            let location = request.location.as_deref().filter(|it| !it.is_empty());
            let uuid = match request.is_staged() {
                true => self.staged_uuid(name, location).await?,
                false => self.new_uuid(),
            };
            let shared = Arc::clone(request);
            let build = move |context: &Context<'_>| metadata::create(kind, &shared, context);
            let metadata = self.build(name, uuid, bytes, build).await?;
            let (mut plan, subject) =
                (Plan::default(), Subject { caller: Some(caller), kind, name, before });
            self.plan_file(&mut plan, subject, metadata, Origin::Request).await?;
            if request.is_staged() {
                self.check_guards(&plan.transaction.guards, None).await?;
                return Ok(plan.results.remove(0));
            }
            Ok(self.execute(plan).await?.remove(0))
        }))
    }

    pub(crate) fn register<'a>(
        &'a self,
        caller: &'a CatalogCaller,
        (kind, name): (Kind, &'a TableName),
        registration: Registration<'a>,
    ) -> LocalBoxFuture<'a, Result<Loaded>> {
        let Registration { metadata_location, overwrites, origin } = registration;
        Box::pin(self.retry(async move || {
            let before = self.read_to_change(&name.key()).await?;
            let current = before.entry().filter(|entry| entry.kind == kind);
            if let Overwrite::Unchanged(expected) = overwrites
                && current.is_none_or(|entry| entry.metadata_location != expected)
            {
                return Err(ErrorKind::CommitFailed.with("It has changed meanwhile; try again."));
            }
            match current.filter(|_| overwrites != Overwrite::Never) {
                Some(entry) => access::check(caller, Use::Commit, name, entry)?,
                None => refuse_existing(&before, kind, name)?,
            }
            let key = key_of(self.name(), metadata_location)?;
            access::check_file(caller, Action::GetObject, metadata_location)?;
            if !current.is_some_and(|entry| is_inside(&entry.folders, key)) {
                let folder = &key[..key.rfind('/').map_or(0, |slash| slash + 1)];
                access::require_objects(caller, folder)?;
            }
            let missing =
                || invalid(format!("The metadata file {metadata_location} does not exist."));
            let text = self.read_file(key, COPIES_TO_PARSE).await?.ok_or_else(missing)?.text;
            let metadata =
                self.catalog.compute(text.len(), move || metadata::inspect(kind, text)).await?;
            let (mut plan, subject) =
                (Plan::default(), Subject { caller: Some(caller), kind, name, before });
            plan.registered = Some(key.to_owned());
            self.plan_entry(&mut plan, subject, (metadata, metadata_location.to_owned()), origin)
                .await?;
            Ok(self.execute(plan).await?.remove(0))
        }))
    }

    /// Commits all changes or none. Returns the results in their order.
    pub(crate) fn update<'a>(
        &'a self,
        caller: &'a CatalogCaller,
        kind: Kind,
        changes: &'a [(TableName, Arc<CommitRequest>)],
    ) -> LocalBoxFuture<'a, Result<Vec<Loaded>>> {
        Box::pin(async move {
            let turn = match changes {
                [(name, _)] => Some(self.turn_of(&name.key())),
                _ => None,
            };
            let attempt = async || {
                let _turn = OptionFuture::from(turn.as_ref().map(|turn| turn.lock())).await;
                let mut plan = Plan::default();
                for (name, request) in changes {
                    let before = self.read_to_change(&name.key()).await?;
                    let subject = Subject { caller: Some(caller), kind, name, before };
                    self.plan_update(&mut plan, subject, request).await?;
                }
                self.execute(plan).await
            };
            self.retry(attempt).await.map_err(|error| match error.kind {
                ErrorKind::Raced(_) => Error { kind: ErrorKind::CommitFailed, ..error },
                _ => error,
            })
        })
    }

    /// Changes what a table's entry knows, but not its metadata. Returns whether `change` did.
    pub(crate) async fn amend(
        &self,
        name: &TableName,
        change: impl Fn(&Entry) -> Option<Entry>,
    ) -> Result<bool> {
        self.retry(async || {
            let (mut transaction, read) =
                (Transaction::default(), self.read_to_change(&name.key()).await?);
            let Some(entry) = read.entry().and_then(&change) else { return Ok(false) };
            transaction.set(read, Some(Value::Entry(entry)));
            self.commit(&transaction).await.map(|()| true)
        })
        .await
    }

    pub(crate) async fn rename(
        &self,
        caller: &CatalogCaller,
        kind: Kind,
        (source, target): (&TableName, &TableName),
    ) -> Result<()> {
        self.retry(async || {
            let from = self.read_to_change(&source.key()).await?;
            let entry = from.entry_of(kind, source)?.clone();
            access::check(caller, Use::Rename(target), source, &entry)?;
            let to = self.read_to_change(&target.key()).await?;
            if let Some(Entry { kind, .. }) = to.entry() {
                let text = format!("Cannot rename {source} to {target}. {kind:?} already exists");
                return Err(ErrorKind::AlreadyExists.with(text));
            }
            let mut transaction = Transaction::default();
            transaction.guards.push(Guard::NamespaceExists(target.namespace.clone()));
            transaction.set(to, Some(Value::Entry(entry)));
            let removal = Removal { successor: Some(target.key()), ..Removal::default() };
            self.remove_name(&mut transaction, from, removal);
            self.commit(&transaction).await
        })
        .await
    }

    pub(crate) async fn plan_update(
        &self,
        plan: &mut Plan,
        subject: Subject<'_>,
        request: &Arc<CommitRequest>,
    ) -> Result<()> {
        let Subject { caller, kind, name, ref before } = subject;
        let current = match (request.creates(), before.entry()) {
            (true, Some(entry)) if entry.kind == kind => {
                let text = format!("Requirement failed: table already exists: {name}");
                return Err(ErrorKind::CommitFailed.with(text));
            }
            (true, _) => refuse_existing(before, kind, name).map(|()| None)?,
            (false, _) => {
                let entry = before.entry_of(kind, name)?.clone();
                caller
                    .map(|caller| access::check(caller, Use::Commit, name, &entry))
                    .transpose()?;
                let document = self.current_metadata(name, &entry, COPIES_TO_PARSE).await?;
                Some(Loaded { entry, document })
            }
        };
        let base = current
            .as_ref()
            .map(|it| (it.document.text.clone(), it.entry.metadata_location.clone()));
        let bytes = request.bytes() + base.as_ref().map_or(0, |(text, _)| text.len());
        let shared = Arc::clone(request);
        let build = move |context: &Context<'_>| {
            let base = base.as_ref().map(|(text, file)| Base { text, file });
            metadata::commit(kind, base, &shared, context)
        };
        let metadata = self.build(name, self.new_uuid(), bytes, build).await?;
        let origin = if request.creates() { Origin::Staged } else { Origin::Request };
        match current.filter(|_| request.is_empty()) {
            Some(unchanged) => {
                plan.transaction.set(subject.before.clone(), subject.before.value);
                plan.results.push(unchanged);
                Ok(())
            }
            None => self.plan_file(plan, subject, metadata, origin).await,
        }
    }

    async fn build(
        &self,
        name: &TableName,
        uuid: String,
        bytes: usize,
        build: impl FnOnce(&Context<'_>) -> Result<Metadata> + Send + 'static,
    ) -> Result<Metadata> {
        let (bucket, name, now_ms) = (self.name().to_owned(), name.clone(), self.now_ms() as i64);
        let work = move || {
            let default_location = &|uuid: &str| default_location(&bucket, &name, uuid);
            build(&Context { now_ms, uuid, default_location })
        };
        self.catalog.compute(bytes, work).await
    }
}

fn refuse_existing(read: &Read, wanted: Kind, name: &TableName) -> Result<()> {
    let text = match read.entry().map(|entry| entry.kind) {
        None => return Ok(()),
        Some(kind) if kind == wanted => format!("{kind:?} already exists: {name}"),
        Some(kind) => format!("{kind:?} with same name already exists: {name}"),
    };
    Err(ErrorKind::AlreadyExists.with(text))
}
