//! `basalt inspect`: a read-only report on a drive that is not in use.
//!
//! The command fails if the drive has a problem, so that scripts can detect it.

mod report;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::mpsc;

use basalt_cluster::drives;
use basalt_config::error::CommandError;
use basalt_engine::drive::inspect::Inspection;
use basalt_engine::request::Digest;
use basalt_engine::runtime::files::DriveStorage;
use basalt_engine::runtime::{CoreRuntime, Options, start};
use basalt_engine::seam::Storage;
use basalt_engine::units::{Key, Keyspace};
use basalt_sets::version;
use basalt_store::{bucket_key, incarnation_of};

use crate::cli::Inspect;

/// Memory of the one core that reads.
const ARENA_BYTES: u64 = 64 << 20;
/// Keys that are looked at in one step.
const PAGE_KEYS: usize = 1024;

/// One object.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Target {
    bucket: String,
    key: String,
}

/// What is asked of the drive, on the core that reads it.
#[derive(Clone)]
struct InspectRequest {
    directory: PathBuf,
    target: Option<Target>,
    verify: bool,
}

/// What is printed, and what is wrong with the drive.
#[derive(Default)]
struct InspectResult {
    text: String,
    wrong: Vec<String>,
}

pub fn run(inspect: &Inspect) -> Result<(), CommandError> {
    let target = inspect.key.as_deref().map(target).transpose()?;
    drives::check_stopped(&inspect.drive)?;
    let directory = inspect.drive.clone();
    let answer = ask(InspectRequest { directory, target, verify: inspect.verify })?;
    // A reader that wants no more (`| head`) is no failure.
    let _ = io::stdout().lock().write_all(answer.text.as_bytes());
    if answer.wrong.is_empty() {
        return Ok(());
    }
    Err(CommandError::machine(
        format!("inspection found problems on {}", inspect.drive.display()),
        answer.wrong.join("; "),
        "the drive was not modified. Start the server with it to heal the missing data from the \
         other drives. If they lack it too, `basalt server --rescue` serves what is left",
    ))
}

/// `BUCKET/KEY`: the bucket ends at the first slash, and the key is all that follows.
fn target(text: &str) -> Result<Target, CommandError> {
    match text.split_once('/') {
        Some((bucket, key)) if !bucket.is_empty() && !key.is_empty() => {
            Ok(Target { bucket: bucket.to_owned(), key: key.to_owned() })
        }
        _ => Err(CommandError::usage(
            format!("`{text}` does not name an object"),
            "it is not BUCKET/KEY",
            "name bucket and key: --key photos/2024/beach.jpg",
        )),
    }
}

/// Reads the drive on a core of its own.
fn ask(question: InspectRequest) -> Result<InspectResult, CommandError> {
    let what = format!("{} cannot be read", question.directory.display());
    let remedy = "run it as the user of the server";
    let refused = |cause: String| CommandError::machine(what.clone(), cause, remedy);
    let (sender, receiver) = mpsc::channel();
    let running = start(&Options::new(1, ARENA_BYTES), move |runtime| {
        let (question, sender) = (question.clone(), sender.clone());
        async move {
            // The receiver waits for exactly this.
            let _ = sender.send(read(&runtime, &question).await);
        }
    });
    let running = running.map_err(|error| refused(error.to_string()))?;
    let answer = receiver.recv();
    running.join().map_err(|failure| refused(failure.to_string()))?;
    let answer = answer.map_err(|_| refused("the reader thread returned no result".to_owned()))?;
    answer.map_err(|error| match error {
        basalt_engine::Error::LaterFormat { .. } => {
            CommandError::machine(what.clone(), error.to_string(), "inspect it with that release")
        }
        basalt_engine::Error::InUse { .. } => {
            let fault = drives::device::in_use();
            CommandError::machine(what.clone(), fault.cause, fault.remedy)
        }
        basalt_engine::Error::Corrupt { .. } => {
            let remedy = "keep the drive; `basalt server --rescue` serves what is left on it";
            CommandError::machine(what.clone(), error.to_string(), remedy)
        }
        _ => refused(error.to_string()),
    })
}

async fn read(
    runtime: &CoreRuntime,
    question: &InspectRequest,
) -> basalt_engine::Result<InspectResult> {
    let file = drives::storage_of(&question.directory);
    let storage = DriveStorage::open_read_only(runtime, &file).await?;
    let inspection = Inspection::read(&storage).await?;
    let mut answer = InspectResult::default();
    if question.target.is_none() && storage.file_count() > 1 {
        answer.text.push_str(&format!("data files   {}\n", storage.file_count()));
    }
    let mut read = match &question.target {
        None => describe_drive(&inspection, &mut answer).await,
        Some(target) => describe_object(&inspection, target, &mut answer).await,
    };
    if question.verify {
        read = read.and(verify(&inspection, &mut answer).await);
    }
    let fault = inspection.manifest_fault();
    answer.wrong.extend(fault.map(|fault| format!("one copy of its manifest is lost: {fault}")));
    if let Some(at) = inspection.truncated_at() {
        let at = at.offset_bytes();
        answer.wrong.push(format!(
            "a data file is truncated or missing at byte {at} of the drive, and not healed yet"
        ));
    }
    match inspection.damage() {
        Some(damage) => answer.wrong.push(format!("the drive has lost stored data: {damage}")),
        None => read?,
    }
    Ok(answer)
}

async fn verify<S: Storage>(
    inspection: &Inspection<'_, S>,
    answer: &mut InspectResult,
) -> basalt_engine::Result<()> {
    let verified = inspection.verify().await?;
    answer.text.push_str(&report::verified(&verified));
    let faults = verified.faults.len();
    if faults > 0 {
        answer.wrong.push(format!("{faults} of {} payloads are corrupt", verified.payloads));
    }
    answer.wrong.extend(inspection.audit().await?.map(|wrong| format!("in its index {wrong}")));
    Ok(())
}

async fn describe_drive<S: Storage>(
    inspection: &Inspection<'_, S>,
    answer: &mut InspectResult,
) -> basalt_engine::Result<()> {
    let batches = inspection.batches().await;
    let copies = inspection.copies().iter().flatten().count();
    answer.text.push_str(&report::superblock(inspection.superblock(), copies));
    answer.text.push_str(&report::journal(inspection.checkpoint(), &batches));
    answer.text.push_str(&report::segments(inspection.segments().into_iter()));
    let mut keys = report::Keys::default();
    each_key(inspection, |key, digest| keys.count(key, digest)).await?;
    answer.text.push_str(&report::keys(&keys));
    Ok(())
}

/// All lives of the object's bucket that this drive knows keys of. The bucket's record tells which
/// of them is current; it stands on the drives of set 0 alone.
async fn describe_object<S: Storage>(
    inspection: &Inspection<'_, S>,
    target: &Target,
    answer: &mut InspectResult,
) -> basalt_engine::Result<()> {
    let current = inspection
        .key(&bucket_key(&target.bucket))
        .await?
        .and_then(|digest| digest.slots.last().cloned())
        .and_then(|slot| slot.accepted)
        .and_then(|(_, record)| incarnation_of(&record));
    let mut found: Vec<(Key, Digest)> = Vec::new();
    each_key(inspection, |key, digest| {
        let object = match key.space() {
            Keyspace::Objects => Some(key.clone()),
            Keyspace::Versions => version::archived_in(key).map(|(object, _)| object),
            _ => None,
        };
        let is_target = |object: Key| object.name() == target.key.as_bytes();
        if object.is_some_and(is_target) && current.is_none_or(|i| i == key.bucket()) {
            found.push((key.clone(), digest.clone()));
        }
    })
    .await?;
    let name = format!("{}/{}", target.bucket, target.key);
    if current.is_none() && !found.is_empty() {
        answer.text.push_str(
            "The bucket's record is not on this drive; showing keys of that name in any bucket.\n",
        );
    }
    if found.is_empty() {
        answer.text.push_str(&format!("{name}: not found on this drive\n"));
    }
    let position = inspection.superblock().position;
    for (key, digest) in found {
        let name = match key.space() {
            Keyspace::Versions => format!("{name} (a noncurrent version)"),
            _ => name.clone(),
        };
        let records = digest.slots.iter().filter_map(|slot| slot.accepted.as_ref());
        let mut places = BTreeMap::new();
        for layout in records.flat_map(|(_, record)| record.payloads()) {
            let held = inspection.payload(layout.payload).await?;
            places.extend(held.map(|held| (layout.payload, held.place)));
        }
        answer.text.push_str(&report::object(&name, key.bucket(), &digest, position, |payload| {
            places.get(&payload).cloned()
        }));
    }
    Ok(())
}

async fn each_key<S: Storage>(
    inspection: &Inspection<'_, S>,
    mut visit: impl FnMut(&Key, &Digest),
) -> basalt_engine::Result<()> {
    let mut page = inspection.keys(None, PAGE_KEYS).await?;
    while let Some((last, _)) = page.last() {
        for (key, digest) in &page {
            visit(key, digest);
        }
        page = inspection.keys(Some(&last.clone()), PAGE_KEYS).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets() {
        let named = target("photos/a//b").unwrap();
        assert_eq!((named.bucket.as_str(), named.key.as_str()), ("photos", "a//b"));
        for text in ["", "photos", "photos/", "/a"] {
            assert!(target(text).is_err(), "{text}");
        }
    }
}
