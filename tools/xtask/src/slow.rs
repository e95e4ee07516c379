//! Clients that upload and download at 64 KiB/s, check every byte, and never retry.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::random;
use crate::s3::{Answer, Client, Payload, Request, Unanswered};
use crate::server::Launch;

const BYTES_PER_SECOND: f64 = (64 << 10) as f64;
const BUCKET: &str = "slow";
const PIECE_BYTES: usize = 32 << 10;
const TIMEOUT: Duration = Duration::from_secs(120);

/// The answer to a request that has to succeed.
pub(crate) fn succeeded(answer: Result<Answer, Unanswered>) -> Result<Answer> {
    let answer = answer.map_err(io::Error::from)?;
    ensure!(answer.status < 300, "{} {}", answer.status, String::from_utf8_lossy(&answer.body));
    Ok(answer)
}

pub(crate) struct SlowClients {
    object: Vec<u8>,
    etag: String,
    /// Once set, downloads stop and uploads finish at full speed.
    is_ending: AtomicBool,
    pub(crate) moved_bytes: AtomicU64,
}

impl SlowClients {
    /// Every transfer moves an object of `object_bytes`.
    pub(crate) fn prepare(node: &Launch, object_bytes: usize) -> Result<Self> {
        let (mut client, object) = (node.client(TIMEOUT), random::bytes(1, object_bytes));
        client.make_bucket(BUCKET)?;
        let etag =
            succeeded(client.call(&Request::new("PUT", BUCKET, "source").body(&object)))?.etag;
        Ok(Self { object, etag, is_ending: AtomicBool::new(false), moved_bytes: AtomicU64::new(0) })
    }

    /// Keeps so many downloads and uploads going while `work` runs. Fails if one of them does.
    pub(crate) fn during<T>(
        &self,
        nodes: &[Launch],
        (downloads, uploads): (usize, usize),
        work: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        self.is_ending.store(false, Relaxed);
        let client = |number: usize| -> Result<()> {
            while !self.is_ending.load(Relaxed) {
                let client = &mut nodes[number % nodes.len()].client(TIMEOUT);
                match number < downloads {
                    true => self.download(client).context("a slow download"),
                    false => self.upload(client, &number.to_string()).context("a slow upload"),
                }
                .inspect_err(|error| println!("{error:#}"))?;
            }
            Ok(())
        };
        thread::scope(|scope| {
            let clients = Vec::from_iter(
                (0..downloads + uploads).map(|number| scope.spawn(move || client(number))),
            );
            let result = work();
            self.is_ending.store(true, Relaxed);
            let failed = clients
                .into_iter()
                .filter_map(|it| it.join().expect("no client panics").err())
                .count();
            let value = result?;
            ensure!(failed == 0, "{failed} slow transfers failed");
            Ok(value)
        })
    }

    /// Reads the socket in short pieces, or the kernel would enlarge its buffer to take most of the object.
    fn download(&self, client: &mut Client) -> Result<()> {
        let mut socket = TcpStream::connect(client.address())?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.write_all(&client.sign(
            "GET",
            &format!("/{BUCKET}/source"),
            &[],
            Payload::Unsigned(&[]),
        ))?;
        let (mut response, mut head) = (BufReader::new(socket), String::new());
        while response.read_line(&mut head)? > "\r\n".len() {}
        ensure!(head.starts_with("HTTP/1.1 200"), "{}", head.lines().next().unwrap_or("no answer"));
        let (mut due, mut read) = (Instant::now(), vec![0; PIECE_BYTES]);
        for piece in self.object.chunks(PIECE_BYTES).take_while(|_| !self.is_ending.load(Relaxed)) {
            response.read_exact(&mut read[..piece.len()])?;
            ensure!(read.starts_with(piece), "the bytes are wrong");
            self.pace(&mut due, piece.len());
        }
        Ok(())
    }

    fn upload(&self, client: &mut Client, key: &str) -> Result<()> {
        client
            .begin(&Request::new("PUT", BUCKET, key).body(&self.object))
            .map_err(io::Error::from)?;
        let mut due = Instant::now();
        for piece in self.object.chunks(PIECE_BYTES) {
            self.pace(&mut due, piece.len());
            client.send(piece)?;
        }
        ensure!(succeeded(client.finish(&[]))?.etag == self.etag, "the ETag is wrong");
        succeeded(client.call(&Request::new("DELETE", BUCKET, key))).map(drop)
    }

    /// A client that was kept waiting does not catch up.
    fn pace(&self, due: &mut Instant, bytes: usize) {
        self.moved_bytes.fetch_add(bytes as u64, Relaxed);
        *due = Instant::now().max(*due + Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND));
        if !self.is_ending.load(Relaxed) {
            thread::sleep(due.saturating_duration_since(Instant::now()));
        }
    }
}
