//! Large uploads and downloads that are in flight while a node is replaced. They check every byte, and never retry.

use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::random;
use crate::s3::{Client, Request};
use crate::server::Launch;
use crate::slow::succeeded;

const BUCKET: &str = "transfers";
const SOURCE: &str = "source";
/// Several times what the sockets and the server buffer.
const OBJECT_BYTES: usize = 32 << 20;
const PIECE_BYTES: usize = 64 << 10;
const BYTES_PER_SECOND: f64 = (2 << 20) as f64;
const TIMEOUT: Duration = Duration::from_secs(120);

/// A transfer calls this with the bytes that it has moved.
type Pace<'a> = dyn FnMut(usize) + 'a;
type Transfer = fn(&Transfers, &mut Client, &mut Pace<'_>) -> Result<()>;

pub(super) struct Transfers {
    object: Vec<u8>,
}

impl Transfers {
    pub(super) fn prepare(node: &Launch) -> Result<Self> {
        let (mut client, object) = (node.client(TIMEOUT), random::bytes(1, OBJECT_BYTES));
        client.make_bucket(BUCKET)?;
        succeeded(client.call(&Request::new("PUT", BUCKET, SOURCE).body(&object)))?;
        Ok(Self { object })
    }

    /// Starts `work` once each node is a quarter into an upload and a download, and keeps both going until it ends.
    pub(super) fn during(&self, nodes: &[Launch], work: impl FnOnce() -> Result<()>) -> Result<()> {
        let is_ending = &AtomicBool::new(false);
        let kinds: [(&str, Transfer); 2] = [("upload", Self::upload), ("download", Self::download)];
        // Each client drops its sender when it is under way, or has failed.
        let (starting, all_started) = mpsc::channel::<()>();
        let client = |node: &Launch, (kind, transfer): (&str, Transfer), starting| {
            let (mut starting, mut moved) = (Some(starting), 0);
            let mut pace = |bytes| {
                moved += bytes;
                if moved >= OBJECT_BYTES / 4 {
                    starting = None;
                }
                if starting.is_none() && !is_ending.load(SeqCst) {
                    thread::sleep(Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND));
                }
            };
            while !is_ending.load(SeqCst) {
                transfer(self, &mut node.client(TIMEOUT), &mut pace)
                    .with_context(|| format!("a large {kind} at {}", node.address))
                    .inspect_err(|error| println!("{error:#}"))?;
            }
            Ok(())
        };
        thread::scope(|scope| {
            let mut clients = Vec::new();
            for node in nodes {
                for kind in kinds {
                    let starting = starting.clone();
                    clients.push(scope.spawn(move || client(node, kind, starting)));
                }
            }
            drop(starting);
            all_started.iter().for_each(drop);
            let outcome = work();
            is_ending.store(true, SeqCst);
            clients.into_iter().try_for_each(|it| it.join().expect("no client panics")).and(outcome)
        })
    }

    fn upload(&self, client: &mut Client, pace: &mut Pace<'_>) -> Result<()> {
        let key = client.address().to_owned();
        let put = Request::new("PUT", BUCKET, &key).body(&self.object);
        client.begin(&put).map_err(io::Error::from)?;
        for piece in self.object.chunks(PIECE_BYTES) {
            client.send(piece)?;
            pace(piece.len());
        }
        succeeded(client.finish(&[]))?;
        self.read(client, &key, &mut drop).context("reading it back")?;
        succeeded(client.call(&Request::new("DELETE", BUCKET, &key))).map(drop)
    }

    fn download(&self, client: &mut Client, pace: &mut Pace<'_>) -> Result<()> {
        self.read(client, SOURCE, pace)
    }

    fn read(&self, client: &mut Client, key: &str, pace: &mut Pace<'_>) -> Result<()> {
        let mut rest = Some(self.object.as_slice());
        succeeded(client.stream(&Request::new("GET", BUCKET, key), &mut |piece| {
            rest = rest.and_then(|rest| rest.strip_prefix(piece));
            pace(piece.len());
        }))?;
        ensure!(rest.is_some_and(<[u8]>::is_empty), "{key} has other bytes than were written");
        Ok(())
    }
}
