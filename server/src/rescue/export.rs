//! `basalt export`: lists every bucket of a rescue's store, and copies each object into a file.

mod customer_keys;
mod directory;
mod listing;
mod metadata;
mod names;

use std::cell::Cell;
use std::io;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use basalt_config::error::CommandError;
use basalt_config::topology::capacity;
use basalt_engine::runtime::CoreRuntime;
use basalt_engine::runtime::thread_pool::{PoolClient, ThreadPool};
use basalt_engine::seam::Clock;
use basalt_rescue::{Finding, Severity, Totals};
use basalt_store::{
    Body, CustomerKey, EncryptionError, Error, ObjectBody, RequestedEncryption, Span, Store,
};
use bytes::Bytes;
use futures_util::future::{Either, select};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::RescueConfig;
use super::opening::Opened;
use super::progress::{self, Progress};
use super::report::Report;
use crate::cli;
use directory::{Directory, Held, OWN, Stamp};
use listing::{Item, Items};
use metadata::MetadataFile;
use names::RelativePath;

const OBJECTS_AT_ONCE: usize = 16;
/// The bytes of an object that are collected for one write.
const WRITE_BYTES: usize = 256 << 10;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const REPORT_FILE: &str = "report.txt";

/// An export whose arguments are checked.
pub(super) struct Prepared {
    options: cli::Export,
    customer_keys: Vec<CustomerKey>,
    is_json: bool,
}

impl Prepared {
    pub(super) fn new(
        options: &cli::Export,
        drives: &[PathBuf],
        is_json: bool,
    ) -> Result<Self, CommandError> {
        directory::check(&options.to, drives)?;
        let customer_keys =
            options.customer_keys.as_deref().map(customer_keys::read).transpose()?;
        Ok(Self {
            options: options.clone(),
            customer_keys: customer_keys.unwrap_or_default(),
            is_json,
        })
    }

    pub(super) async fn run(
        self,
        runtime: &CoreRuntime,
        config: &RescueConfig,
    ) -> Result<(), CommandError> {
        let (to, report) = (&self.options.to, Report::for_file(self.is_json));
        let opened = Opened::open(runtime, config, &report).await?;
        let store = opened.rescue.store();
        let directory = Arc::new(Directory::open(to, store.sets().deployment())?);
        let stopped = |error| directory::unwritable(to, &error);
        report.write_to(directory.create_own(REPORT_FILE).map_err(stopped)?);
        let metadata = self.options.metadata.then(|| MetadataFile::create(&directory));
        let export = Export {
            prepared: &self,
            store,
            metadata: metadata.transpose().map_err(stopped)?,
            directory,
            threads: (PoolClient::new(runtime), Arc::clone(&config.file_threads)),
            report: &report,
            done: Cell::default(),
            copied_bytes: Cell::default(),
        };
        let totals = opened.survey(self.options.versions, &report).await;
        match select(pin!(export.copy_all()), pin!(export.show_progress(totals))).await {
            Either::Left((copied, _)) | Either::Right((copied, _)) => copied.map_err(stopped)?,
        }

        // A listing skips an index page that has become unreadable since the survey.
        if !report.has_problems() && opened.survey(self.options.versions, &report).await != totals {
            let reason = "they lost records during the export, so some objects may be left out";
            report.add(Finding::new(Severity::Failed, "the drives", reason));
        }

        let Totals { objects, bytes } = export.done.get();
        let summary = format!(
            "{objects} objects with {} are exported; {}",
            capacity::text(bytes),
            report.summary()
        );
        export.metadata.map_or(Ok(()), MetadataFile::finish).map_err(stopped)?;
        report.finish(&summary).and_then(|()| export.directory.flush()).map_err(stopped)?;
        if !report.has_problems() {
            tracing::info!("{summary}");
            return Ok(());
        }
        Err(CommandError::machine(
            "the export is incomplete, or may be out of date",
            summary,
            format!(
                "read {}. With more drives or the missing keys, the same command adds to the export",
                to.join(OWN).join(REPORT_FILE).display()
            ),
        ))
    }
}

/// Why one object was not copied.
enum CopyError {
    Read(Error),
    Write(io::Error),
    /// Its file holds a later version, which may be the only copy of that.
    Outdated,
}

impl From<Error> for CopyError {
    fn from(error: Error) -> Self {
        Self::Read(error)
    }
}

impl From<io::Error> for CopyError {
    fn from(error: io::Error) -> Self {
        Self::Write(error)
    }
}

/// Whether a read has only run out of time or memory. The drives' work for it goes on.
fn is_delay(error: &Error) -> bool {
    matches!(error, Error::Unavailable { action: "read" | "list", .. } | Error::Overloaded)
}

async fn patiently<T>(store: &Store, read: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
    loop {
        match read().await {
            Err(error) if is_delay(&error) => store.runtime().sleep(RETRY_PAUSE).await,
            outcome => return outcome,
        }
    }
}

struct Export<'a> {
    prepared: &'a Prepared,
    store: &'a Store,
    directory: Arc<Directory>,
    metadata: Option<MetadataFile>,
    threads: (PoolClient, Arc<ThreadPool>),
    report: &'a Report,
    /// Includes the files of an earlier run.
    done: Cell<Totals>,
    /// The bytes that this run has written, and how many of them belong to objects that have ended.
    copied_bytes: Cell<(u64, u64)>,
}

impl Export<'_> {
    /// Fails only if the directory takes no more files.
    async fn copy_all(&self) -> io::Result<()> {
        let buckets = patiently(self.store, async || self.store.buckets().list().await).await;
        for bucket in buckets.map_err(io::Error::other)? {
            let path = RelativePath::of_bucket(&bucket.name, self.directory.naming);
            if let Err(error) = self.blocking(move |directory| directory.make(&path)).await {
                self.fail(format!("bucket {}", bucket.name), error.into())?;
                continue;
            }
            let items = Items::new(self.store, &bucket.name, self.prepared.options.versions);
            let items = stream::unfold(items, async |mut items| Some((items.next().await?, items)));
            let export = async |item| match item {
                Ok(item) => self.export(&bucket.name, item).await,
                Err(error) => {
                    self.fail(format!("the rest of bucket {}", bucket.name), CopyError::Read(error))
                }
            };
            items.map(Ok).try_for_each_concurrent(OBJECTS_AT_ONCE, export).await?;
        }
        Ok(())
    }

    async fn show_progress(&self, all: Totals) -> io::Result<()> {
        let progress = Progress::new(self.store.runtime());
        loop {
            self.store.runtime().sleep(progress::INTERVAL).await;
            let (done, (written, ended)) = (self.done.get(), self.copied_bytes.get());
            let bytes = done.bytes + written - ended;
            tracing::info!(
                "exported {} of {} objects, {} of {}, {}",
                done.objects,
                all.objects.max(done.objects),
                capacity::text(bytes),
                capacity::text(all.bytes.max(bytes)),
                progress.speed(written, all.bytes.saturating_sub(bytes))
            );
        }
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Directory) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let ((client, pool), directory) = (&self.threads, Arc::clone(&self.directory));
        client.run(pool, move || work(&directory)).await?
    }

    async fn export(&self, bucket: &str, item: Item) -> io::Result<()> {
        let noncurrent = item.version.filter(|_| !item.is_latest);
        let subject =
            || Finding::object(bucket, &item.object.key, noncurrent.as_ref().map(|it| it as _));
        let path =
            (!item.is_marker).then(|| RelativePath::of(bucket, &item, self.directory.naming));
        if let Some(path) = &path {
            if let Err(error) = self.copy_unless_exported(bucket, &item, path).await {
                return self.fail(subject(), error);
            }
            let Totals { objects, bytes } = self.done.get();
            self.done.set(Totals { objects: objects + 1, bytes: bytes + item.object.size });
            if path.is_renamed {
                let reason = format!("it is exported as {:?}", path.to_string());
                self.report.add(Finding::new(Severity::Note, subject(), reason));
            }
        }
        self.metadata.as_ref().map_or(Ok(()), |file| file.add(bucket, &item, path.as_ref()))
    }

    /// Reports a failure, unless it is one of the whole directory.
    fn fail(&self, subject: String, error: CopyError) -> io::Result<()> {
        let (severity, reason) = match error {
            CopyError::Write(error) => (Severity::Failed, directory::obstacle(error)?),
            CopyError::Outdated => (
                Severity::Doubtful,
                "the file of an earlier export is newer, and is kept; to get this version, name \
                 another directory"
                    .to_owned(),
            ),
            CopyError::Read(Error::Unreadable { .. } | Error::Lost { .. }) => {
                (Severity::Lost, "too few of its shards are intact".to_owned())
            }
            CopyError::Read(Error::Encryption(EncryptionError::KeyLacks)) => (
                Severity::Failed,
                "it is encrypted with SSE-C; add its key to --customer-keys".to_owned(),
            ),
            CopyError::Read(Error::Encryption(EncryptionError::WrappedOtherwise)) => (
                Severity::Failed,
                "it is encrypted under another master key; set MINIO_KMS_SECRET_KEY to that key"
                    .to_owned(),
            ),
            CopyError::Read(error @ Error::Minio(basalt_minio::Error::Damaged(_))) => {
                (Severity::Lost, error.to_string())
            }
            CopyError::Read(error) => (Severity::Failed, error.to_string()),
        };
        self.report.add(Finding::new(severity, subject, reason));
        Ok(())
    }

    async fn copy_unless_exported(
        &self,
        bucket: &str,
        item: &Item,
        path: &RelativePath,
    ) -> Result<(), CopyError> {
        let stamp = Stamp { bytes: item.object.size, modified_ms: item.object.modified_ms };
        let place = path.clone();
        if place.file.is_none() {
            return Ok(self.blocking(move |directory| directory.make(&place)).await?);
        }
        match self.blocking(move |directory| Ok(directory.compare(&place, stamp))).await? {
            Held::Object => return Ok(()),
            Held::LaterVersion => return Err(CopyError::Outdated),
            Held::Touched => {
                let place = path.clone();
                let aside = self.blocking(move |directory| directory.set_aside(&place)).await?;
                let reason = format!(
                    "it was changed after an export, and is moved to {:?}",
                    aside.to_string()
                );
                self.report.add(Finding::new(
                    Severity::Note,
                    format!("file {:?}", path.to_string()),
                    reason,
                ));
            }
            Held::Other => {}
        }
        loop {
            let mut written = 0;
            let outcome = self.copy(bucket, item, (path.clone(), stamp), &mut written).await;
            self.copied_bytes.update(|(all, ended)| (all, ended + written));
            match outcome {
                Err(CopyError::Read(error)) if is_delay(&error) => {
                    self.store.runtime().sleep(RETRY_PAUSE).await
                }
                outcome => return outcome,
            }
        }
    }

    async fn copy(
        &self,
        bucket: &str,
        item: &Item,
        (path, stamp): (RelativePath, Stamp),
        written: &mut u64,
    ) -> Result<(), CopyError> {
        let mut body = self.body(bucket, item).await?;
        let mut file = self.blocking(Directory::begin).await?;
        loop {
            let (pieces, has_ended) = next_pieces(&mut body).await?;
            let bytes = pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
            *written += bytes;
            self.copied_bytes.update(|(all, ended)| (all + bytes, ended));
            if has_ended {
                let finish = move |directory: &Directory| {
                    file.append(&pieces)?;
                    directory.commit(file, &path, stamp)
                };
                return Ok(self.blocking(finish).await?);
            }
            file = self.blocking(move |_| file.append(&pieces).map(|()| file)).await?;
        }
    }

    async fn body(&self, bucket: &str, item: &Item) -> Result<ObjectBody, Error> {
        let (key, version) = (&item.object.key, item.version.filter(|_| !item.is_latest));
        let mut objects = self.store.objects();
        if !self.prepared.customer_keys.is_empty()
            && let Some(envelope) = objects.head(bucket, key, version).await?.envelope
            && envelope.is_of_customer()
        {
            let fitting =
                self.prepared.customer_keys.iter().find(|it| envelope.open(&it.0).is_some());
            objects = objects.with_encryption(fitting.cloned().map(RequestedEncryption::Customer));
        }
        let all = |info: &basalt_store::ObjectInfo| Some(Span { start: 0, end: info.size });
        Ok(objects.get(bucket, key, version, all).await?.1.expect("a span was selected"))
    }
}

/// About [`WRITE_BYTES`] of `body`, and whether it has ended.
async fn next_pieces(body: &mut ObjectBody) -> Result<(Vec<Bytes>, bool), Error> {
    let (mut pieces, mut bytes) = (Vec::new(), 0);
    while bytes < WRITE_BYTES {
        let Some(piece) = body.next().await? else { return Ok((pieces, true)) };
        bytes += piece.len();
        pieces.push(piece);
    }
    Ok((pieces, false))
}
