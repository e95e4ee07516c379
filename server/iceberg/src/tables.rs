//! Creates, registers, loads, changes and renames tables and views.
//!
//! A change writes a new metadata file under a unique name, and then commits the entry that points
//! to it. The file is deleted again only if the commit has certainly failed.

use basalt_engine::checksum::crc64;
use basalt_engine::seam::Clock;
use basalt_iam::policy::Action;
use basalt_s3::auth::CatalogCaller;
use basalt_store::Deletion;
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, OptionFuture, join_all};

use crate::error::{Error, ErrorKind, Result, invalid, raced};
use crate::file_cache::Encryption;
use crate::location::{default_location, folder_of, is_inside, key_of};
use crate::metadata::{self, Base, CommitRequest, Context, CreateRequest, Metadata};
use crate::names::TableName;
use crate::records::{Entry, Kind, Read, Value, location_key};
use crate::transaction::{Guard, Transaction};
use crate::warehouse::Warehouse;

/// The folders of an entry must fit into its record.
const FOLDERS_MAX: usize = 8;

/// An entry with its metadata.
pub(crate) struct Loaded {
    pub(crate) entry: Entry,
    pub(crate) text: Bytes,
}

/// A transaction in preparation, with the files that belong to it.
#[derive(Default)]
struct Plan {
    transaction: Transaction,
    /// The key and content of each new metadata file.
    files: Vec<(String, Bytes)>,
    /// The key of an existing metadata file, which a purge may delete until its folder is reserved.
    registered: Option<String>,
    /// The metadata files that are to be deleted after the commit, with the key of their entry.
    obsolete: Vec<(String, Vec<String>)>,
    results: Vec<Loaded>,
}

/// The entry that an operation changes or creates.
struct Subject<'a> {
    caller: &'a CatalogCaller,
    kind: Kind,
    name: &'a TableName,
    before: Read,
}

/// An existing metadata file that is to become an entry.
pub(crate) struct Registration<'a> {
    pub(crate) metadata_location: &'a str,
    pub(crate) overwrites: bool,
    /// The folders that the table had before its current one.
    pub(crate) former_folders: &'a [String],
}

impl Warehouse<'_> {
    pub(crate) async fn entry(&self, kind: Kind, name: &TableName) -> Result<Entry> {
        self.read(&name.key()).await?.entry_of(kind, name).cloned()
    }

    pub(crate) async fn load(&self, kind: Kind, name: &TableName) -> Result<Loaded> {
        self.retry(async || {
            let entry = self.entry(kind, name).await?;
            Ok(Loaded { text: self.current_metadata(name, &entry).await?, entry })
        })
        .await
    }

    /// A purge or a later commit may delete the file between the two reads.
    pub(crate) async fn current_metadata(&self, name: &TableName, entry: &Entry) -> Result<Bytes> {
        match self.metadata_of(entry).await {
            Err(_) if self.read(&name.key()).await?.entry() != Some(entry) => Err(raced(None)),
            text => text,
        }
    }

    /// A staged creation makes all checks and stores nothing.
    pub(crate) fn create<'a>(
        &'a self,
        caller: &'a CatalogCaller,
        (kind, name): (Kind, &'a TableName),
        request: &'a CreateRequest,
    ) -> LocalBoxFuture<'a, Result<Loaded>> {
        Box::pin(self.retry(async move || {
            let before = self.read_to_change(&name.key()).await?;
            refuse_existing(&before, kind, name)?;
            let metadata =
                self.in_context(name, |context| metadata::create(kind, request, context))?;
            let mut plan = Plan::default();
            self.plan_file(&mut plan, Subject { caller, kind, name, before }, metadata).await?;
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
        let Registration { metadata_location, overwrites, former_folders } = registration;
        Box::pin(self.retry(async move || {
            let before = self.read_to_change(&name.key()).await?;
            if !overwrites || before.entry().is_some_and(|entry| entry.kind != kind) {
                refuse_existing(&before, kind, name)?;
            }
            let key = key_of(self.name(), metadata_location)?;
            if !before.entry().is_some_and(|entry| is_inside(&entry.folders, key)) {
                self.require_objects(caller, &key[..key.rfind('/').map_or(0, |slash| slash + 1)])?;
            }
            let missing =
                || invalid(format!("The metadata file {metadata_location} does not exist."));
            let metadata =
                metadata::inspect(kind, self.read_file(key).await?.ok_or_else(missing)?.text)?;
            let (mut plan, subject) = (Plan::default(), Subject { caller, kind, name, before });
            let file = metadata_location.to_owned();
            plan.registered = Some(key.to_owned());
            self.plan_entry(&mut plan, subject, (metadata, file), former_folders).await?;
            Ok(self.execute(plan).await?.remove(0))
        }))
    }

    /// Commits all changes or none. Returns the results in their order.
    pub(crate) fn update<'a>(
        &'a self,
        caller: &'a CatalogCaller,
        kind: Kind,
        changes: &'a [(TableName, CommitRequest)],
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
                    self.plan_update(&mut plan, Subject { caller, kind, name, before }, request)
                        .await?;
                }
                self.execute(plan).await
            };
            self.retry(attempt).await.map_err(|error| match error.kind {
                ErrorKind::Raced(_) => Error { kind: ErrorKind::CommitFailed, ..error },
                _ => error,
            })
        })
    }

    pub(crate) async fn rename(
        &self,
        kind: Kind,
        source: &TableName,
        target: &TableName,
    ) -> Result<()> {
        self.retry(async || {
            let from = self.read_to_change(&source.key()).await?;
            let entry = from.entry_of(kind, source)?.clone();
            let to = self.read_to_change(&target.key()).await?;
            if let Some(Entry { kind, .. }) = to.entry() {
                let text = format!("Cannot rename {source} to {target}. {kind:?} already exists");
                return Err(ErrorKind::AlreadyExists.with(text));
            }
            let mut transaction = Transaction::default();
            transaction.guards.push(Guard::NamespaceExists(target.namespace.clone()));
            transaction.set(to, Some(Value::Entry(entry)));
            self.remove_name(&mut transaction, from, Vec::new());
            self.commit(&transaction).await
        })
        .await
    }

    async fn plan_update(
        &self,
        plan: &mut Plan,
        subject: Subject<'_>,
        request: &CommitRequest,
    ) -> Result<()> {
        let Subject { kind, name, ref before, .. } = subject;
        let current = match (request.creates(), before.entry()) {
            (true, Some(entry)) if entry.kind == kind => {
                let text = format!("Requirement failed: table already exists: {name}");
                return Err(ErrorKind::CommitFailed.with(text));
            }
            (true, _) => refuse_existing(before, kind, name).map(|()| None)?,
            (false, _) => {
                let entry = before.entry_of(kind, name)?.clone();
                self.refuse_denied(subject.caller, Action::GetObject, &entry.metadata_location)?;
                Some(Loaded { text: self.current_metadata(name, &entry).await?, entry })
            }
        };
        let base =
            current.as_ref().map(|it| Base { text: &it.text, file: &it.entry.metadata_location });
        let metadata =
            self.in_context(name, |context| metadata::commit(kind, base, request, context))?;
        match current.filter(|_| request.is_empty()) {
            Some(unchanged) => {
                plan.transaction.set(subject.before.clone(), subject.before.value);
                plan.results.push(unchanged);
                Ok(())
            }
            None => self.plan_file(plan, subject, metadata).await,
        }
    }

    fn in_context<T>(&self, name: &TableName, build: impl FnOnce(&Context<'_>) -> T) -> T {
        let default_location = &|uuid: &str| default_location(self.name(), name, uuid);
        build(&Context {
            now_ms: self.runtime().wall().0 as i64,
            uuid: self.new_uuid(),
            default_location,
        })
    }

    /// Plans a new metadata file, and the entry that points to it.
    async fn plan_file(
        &self,
        plan: &mut Plan,
        subject: Subject<'_>,
        metadata: Metadata,
    ) -> Result<()> {
        let number =
            subject.before.entry().map_or(0, |entry| next_number(&entry.metadata_location));
        let file = format!("{}/{number:05}-{}.metadata.json", metadata.directory, self.new_uuid());
        let (text, caller) = (metadata.text.clone(), subject.caller);
        self.plan_entry(plan, subject, (metadata, file.clone()), &[]).await?;
        self.refuse_denied(caller, Action::PutObject, &file)?;
        plan.files.push((key_of(self.name(), &file)?.to_owned(), text));
        Ok(())
    }

    /// Plans the entry that points to `file`, and reserves its new folders.
    async fn plan_entry(
        &self,
        plan: &mut Plan,
        Subject { caller, kind, name, before }: Subject<'_>,
        (metadata, file): (Metadata, String),
        former_folders: &[String],
    ) -> Result<()> {
        let (id, mut folders) = match before.entry() {
            Some(entry) => (entry.id.clone(), entry.folders.clone()),
            None => {
                plan.transaction.guards.push(Guard::NamespaceExists(name.namespace.clone()));
                (self.new_uuid(), Vec::new())
            }
        };
        let default = folder_of(self.name(), &default_location(self.name(), name, &metadata.uuid))?;
        let locations = metadata.former_locations.iter().chain([&metadata.location]);
        let named = locations
            .map(|location| folder_of(self.name(), location))
            .collect::<Result<Vec<_>>>()?;
        for folder in former_folders.iter().cloned().chain(named) {
            if !folders.contains(&folder) {
                if !is_inside(&folders, &folder)
                    && let Err(denial) = self.require_objects(caller, &folder)
                    && (folder != default || self.holds_metadata(&folder).await?)
                {
                    return Err(denial);
                }
                let reservation = self.read_to_change(&location_key(&folder)).await?;
                if reservation.value.is_some() {
                    return Err(self.overlap(&folder));
                }
                plan.transaction.set(reservation, Some(Value::Location(id.clone())));
                plan.transaction
                    .guards
                    .push(Guard::FolderIsFree { folder: folder.clone(), entry: id.clone() });
            }
            folders.retain(|other| *other != folder);
            folders.push(folder);
        }
        if folders.len() > FOLDERS_MAX {
            return Err(invalid(format!(
                "{kind:?} {name} cannot have more than {FOLDERS_MAX} locations in its life; copy its rows into a new table."
            )));
        }
        for path in metadata.paths.iter().chain([&file]) {
            let slash = if path.ends_with('/') { "/" } else { "" };
            if !is_inside(&folders, &[key_of(self.name(), path)?, slash].concat()) {
                return Err(invalid(format!(
                    "The path {path} must be inside the location {}.",
                    metadata.location
                )));
            }
        }
        let obsolete =
            metadata.obsolete_files.iter().filter_map(|file| key_of(self.name(), file).ok());
        let may_delete = |key: &&str| {
            is_inside(&folders, key) && !caller.is_denied_in_folder(Action::DeleteObject, key)
        };
        let obsolete = Vec::from_iter(obsolete.filter(may_delete).map(str::to_owned));
        plan.obsolete.extend((!obsolete.is_empty()).then(|| (name.key(), obsolete)));
        let entry =
            Entry { kind, id, metadata_location: file, checksum: crc64(&metadata.text), folders };
        plan.transaction.set(before, Some(Value::Entry(entry.clone())));
        plan.results.push(Loaded { entry, text: metadata.text });
        Ok(())
    }

    /// A table's credentials and its purge reach every object in its folders. A caller who chooses a
    /// folder must thus have these rights already.
    pub(crate) fn require_objects(&self, caller: &CatalogCaller, folder: &str) -> Result<()> {
        let actions = [Action::GetObject, Action::PutObject, Action::DeleteObject];
        match actions.into_iter().find(|action| !caller.may_in_folder(*action, folder)) {
            None => Ok(()),
            Some(action) => Err(ErrorKind::Forbidden.with(format!(
                "Access denied: using the location s3://{}/{folder} requires {action} on all objects in it. A default location does not.",
                self.name()
            ))),
        }
    }

    /// The catalog reads and writes a metadata file for its caller, and so respects a denial of that.
    pub(crate) fn refuse_denied(
        &self,
        caller: &CatalogCaller,
        action: Action,
        file: &str,
    ) -> Result<()> {
        match caller.is_denied_for_all(action, key_of(self.name(), file)?) {
            true => Err(ErrorKind::Forbidden
                .with(format!("Access denied: a policy denies {action} on the table's files."))),
            false => Ok(()),
        }
    }

    /// Whether a folder is that of a dropped table. That of a staged one has no metadata file yet.
    async fn holds_metadata(&self, folder: &str) -> Result<bool> {
        let mut after = None;
        loop {
            let (objects, next) = self.list_files(folder, after).await?;
            let has_one = objects.iter().any(|object| object.key.ends_with(b".metadata.json"));
            if has_one || next.is_none() {
                return Ok(has_one);
            }
            after = next;
        }
    }

    async fn execute(&self, plan: Plan) -> Result<Vec<Loaded>> {
        self.check_guards(&plan.transaction.guards, None).await?;
        let mut written = Vec::new();
        let write_files = async {
            let writes = plan.files.iter().map(|(key, text)| self.write_file(key, text.clone()));
            written = join_all(writes).await;
            written.iter().try_for_each(|written| written.clone().map(drop))?;
            match &plan.registered {
                Some(key) => self.read_file(key).await?.map(drop).ok_or_else(|| raced(None)),
                None => Ok(()),
            }
        };
        let outcome = self.commit_with_files(&plan.transaction, Box::pin(write_files)).await;
        let deletion = |key: &String| Deletion::of(key.clone().into());
        let unneeded = match &outcome {
            Ok(()) => {
                let mut unneeded = Vec::new();
                for (entry, files) in &plan.obsolete {
                    // The export may name one of these files.
                    if self.refresh_export(entry).await.is_ok() {
                        unneeded.extend(files.iter().map(deletion));
                    }
                }
                unneeded
            }
            Err(error) if error.kind == ErrorKind::CommitStateUnknown => Vec::new(),
            Err(_) => {
                Vec::from_iter(plan.files.iter().zip(written).filter_map(|((key, _), version)| {
                    Some(Deletion { version: version.ok()?, ..deletion(key) })
                }))
            }
        };
        if let Err(error) = self.delete_files(&unneeded).await {
            tracing::debug!(warehouse = self.name(), %error, "an unused metadata file remains");
        }
        outcome?;
        // An empty commit may have read from the cache, and must not extend the file's time there.
        let is_new = |it: &&Loaded| plan.files.iter().any(|(_, text)| *text == it.text);
        for Loaded { entry, text } in plan.results.iter().filter(is_new) {
            self.catalog.files.insert(entry, text, Encryption::Possible, self.runtime().now());
        }
        Ok(plan.results)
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

/// The number in the name of the metadata file that follows `file`.
fn next_number(file: &str) -> u64 {
    let name = file.rsplit('/').next().unwrap_or_default();
    let number = name.split_once('-').and_then(|(number, _)| number.parse::<u32>().ok());
    number.map_or(0, |number| u64::from(number) + 1)
}
