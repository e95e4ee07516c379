//! Files on the real kernel: contents, bounds, durability calls, dropped futures, lost paths.
#![expect(clippy::disallowed_methods, reason = "the tests move and delete their own files")]

use futures_util::FutureExt;
use futures_util::future::join_all;

use super::super::tests::on_one_core;
use super::*;
use crate::seam::{Clock, Random};
use crate::units::BLOCK_BYTES;

/// A directory whose file system does direct I/O: beside the build, not on a tmpfs.
fn directory() -> tempfile::TempDir {
    let base =
        std::env::var_os("CARGO_TARGET_TMPDIR").map_or_else(std::env::temp_dir, PathBuf::from);
    tempfile::tempdir_in(base).expect("a directory")
}

fn filled(blocks: u64, seed: u8) -> Buffer {
    let mut buffer = Buffer::zeroed(BlockCount(blocks));
    for (index, byte) in buffer.iter_mut().enumerate() {
        *byte = seed.wrapping_add((index / BLOCK_BYTES) as u8).wrapping_add(index as u8);
    }
    buffer
}

#[test]
fn written_data_is_read_back_after_reopening() {
    let directory = directory();
    let path = directory.path().join("data");
    on_one_core(move |runtime| {
        let path = path.clone();
        async move {
            let storage =
                DirectStorage::create(&runtime, &path, BlockCount(4096)).await.expect("created");
            assert_eq!(storage.geometry().length, BlockCount(0));
            storage.grow(BlockCount(1024)).await.expect("grown");
            assert_eq!(std::fs::metadata(&path).expect("there").len(), 1024 * 4096);
            for (at, blocks, sync) in [
                (0, 1, WriteSync::Durable),
                (1, 257, WriteSync::Cached),
                (1023, 1, WriteSync::Durable),
            ] {
                let result = storage.write(BlockIndex(at), filled(blocks, at as u8), sync).await;
                result.expect("written");
            }
            storage.flush().await.expect("flushed");
            drop(storage);

            let storage =
                DirectStorage::open(&runtime, &path, BlockCount(4096)).await.expect("opened");
            let geometry = storage.geometry();
            assert_eq!(geometry.length, BlockCount(1024));
            assert_eq!(geometry.length_max, BlockCount(4096));
            for (at, blocks) in [(0, 1), (1, 257), (1023, 1)] {
                let buffer = Buffer::zeroed(BlockCount(blocks));
                let (buffer, result) = storage.read(BlockIndex(at), buffer).await;
                result.expect("read");
                assert!(buffer[..] == filled(blocks, at as u8)[..], "blocks at {at}");
            }
            assert!(storage.free().await.expect("statfs").0 <= 4096 - 1024);
        }
    });
}

#[test]
fn a_thousand_concurrent_operations_are_queued_and_succeed() {
    let directory = directory();
    let path = directory.path().join("data");
    on_one_core(move |runtime| {
        let path = path.clone();
        async move {
            let storage =
                DirectStorage::create(&runtime, &path, BlockCount(1000)).await.expect("created");
            storage.grow(BlockCount(1000)).await.expect("grown");
            let writes = (0..1000)
                .map(|at| storage.write(BlockIndex(at), filled(1, at as u8), WriteSync::Cached));
            for result in join_all(writes).await {
                result.expect("written");
            }
            let reads = (0..1000).map(|at| storage.read(BlockIndex(at), filled(1, 0)));
            for (at, (buffer, result)) in join_all(reads).await.into_iter().enumerate() {
                result.expect("read");
                assert!(buffer[..] == filled(1, at as u8)[..], "block {at}");
            }
        }
    });
}

#[test]
fn dropped_futures_keep_their_buffers_until_the_kernel_is_done() {
    let directory = directory();
    let path = directory.path().join("data");
    on_one_core(move |runtime| {
        let path = path.clone();
        async move {
            let storage =
                DirectStorage::create(&runtime, &path, BlockCount(4096)).await.expect("created");
            storage.grow(BlockCount(4096)).await.expect("grown");
            let arena = runtime.arena().clone();
            for round in 0..50 {
                let mut kept = Vec::new();
                // All buffers first: while the test waits for one, earlier reads could complete.
                let mut buffers = Vec::new();
                for _ in 0..4 {
                    buffers.push(arena.take_or_wait(BlockCount(257)).await);
                }
                for (index, buffer) in buffers.into_iter().enumerate() {
                    let at = BlockIndex(runtime.random_u64() % 3000);
                    let mut read = Box::pin(storage.read(at, buffer));
                    assert!(read.as_mut().now_or_never().is_none(), "a read takes time");
                    if index == 3 {
                        kept.push(read);
                    }
                }
                // Three were dropped right after they began: their buffers are not free yet.
                let unfinished = storage.inner.ring.unfinished() as u64;
                assert!(unfinished >= 4, "round {round}: {unfinished} unfinished");
                assert!(arena.lent().0 >= unfinished * 257, "round {round}: freed too early");
                for read in kept {
                    let (buffer, result) = read.await;
                    result.expect("read");
                    drop(buffer);
                }
            }
            while storage.inner.ring.unfinished() > 0 {
                runtime.sleep(std::time::Duration::from_millis(1)).await;
            }
            assert_eq!(arena.lent(), BlockCount(0), "every buffer came back");
        }
    });
}

#[test]
fn a_dropped_write_still_reaches_the_file_when_the_core_ends() {
    let directory = directory();
    let path = directory.path().join("data");
    let kept = path.clone();
    on_one_core(move |runtime| {
        let path = path.clone();
        async move {
            let storage =
                DirectStorage::create(&runtime, &path, BlockCount(1024)).await.expect("created");
            storage.grow(BlockCount(1024)).await.expect("grown");
            for at in 0..300 {
                let write = storage.write(BlockIndex(at), filled(1, at as u8), WriteSync::Cached);
                assert!(write.now_or_never().is_none());
            }
        }
    });
    let contents = std::fs::read(kept).expect("the file");
    for at in 0..300 {
        let block = &contents[at * BLOCK_BYTES..][..BLOCK_BYTES];
        assert!(block == &filled(1, at as u8)[..], "block {at}");
    }
}

#[test]
fn a_storage_that_outlives_the_ring_fails() {
    let directory = directory();
    let path = directory.path().join("data");
    on_one_core(move |runtime| {
        let path = path.clone();
        async move {
            let storage =
                DirectStorage::create(&runtime, &path, BlockCount(8)).await.expect("created");
            storage.grow(BlockCount(8)).await.expect("grown");
            storage.give_up();
            let (_, result) = storage.read(BlockIndex(0), Buffer::zeroed(BlockCount(1))).await;
            assert!(matches!(result, Err(Error::Unavailable { .. })), "{result:?}");
        }
    });
}

#[test]
fn a_probe_fails_when_the_file_is_moved_replaced_or_deleted() {
    let directory = directory();
    let base = directory.path().to_path_buf();
    on_one_core(move |runtime| {
        let base = base.clone();
        async move {
            let home = base.join("drive");
            std::fs::create_dir(&home).expect("a directory");
            let path = home.join("data");
            let storage =
                DirectStorage::create(&runtime, &path, BlockCount(8)).await.expect("created");
            storage.probe().await.expect("it is there");

            std::fs::rename(&home, base.join("elsewhere")).expect("renamed");
            assert!(matches!(storage.probe().await, Err(Error::Unavailable { .. })));
            std::fs::create_dir(&home).expect("a directory");
            std::fs::write(&path, b"another").expect("a file");
            assert!(matches!(storage.probe().await, Err(Error::Unavailable { .. })));
            std::fs::remove_dir_all(&home).expect("removed");
            std::fs::rename(base.join("elsewhere"), &home).expect("renamed back");
            storage.probe().await.expect("it is back");
            std::fs::remove_dir_all(&home).expect("removed");
            assert!(matches!(storage.probe().await, Err(Error::Unavailable { .. })));
        }
    });
}

#[test]
fn a_file_is_open_once_and_refusals_name_the_path() {
    let directory = directory();
    let path = directory.path().join("data");
    on_one_core(move |runtime| {
        let path = path.clone();
        async move {
            let missing = DirectStorage::open(&runtime, &path, BlockCount(8)).await.map(drop);
            assert!(matches!(&missing, Err(Error::Refused { path: named, .. }) if *named == path));
            let first =
                DirectStorage::create(&runtime, &path, BlockCount(8)).await.expect("created");
            let second = DirectStorage::open(&runtime, &path, BlockCount(8)).await.map(drop);
            assert_eq!(second, Err(Error::InUse { path: path.clone() }));
            drop(first);
            DirectStorage::open(&runtime, &path, BlockCount(8)).await.expect("free again");
            let again = DirectStorage::create(&runtime, &path, BlockCount(8)).await.map(drop);
            assert!(again.is_err(), "create never opens what is there");
        }
    });
}

#[test]
fn growing_beyond_the_limit_or_the_file_system_fails() {
    let directory = directory();
    let path = directory.path().join("data");
    on_one_core(move |runtime| {
        let path = path.clone();
        async move {
            let huge = BlockCount(1 << 36);
            let storage = DirectStorage::create(&runtime, &path, huge).await.expect("created");
            let over = storage.grow(BlockCount(huge.0 + 1)).await;
            assert!(matches!(over, Err(Error::Limit { .. })), "{over:?}");
            // 256 TiB: more than any file system of a test machine holds.
            let full = storage.grow(huge).await;
            assert!(matches!(full, Err(Error::Full { .. } | Error::Io { .. })), "{full:?}");
            assert_eq!(storage.geometry().length, BlockCount(0));
        }
    });
}

/// A device may hang at one operation and answer others.
#[test]
fn a_probe_waits_for_operations_in_flight() {
    let directory = directory();
    let path = directory.path().join("data");
    on_one_core(move |runtime| {
        let path = path.clone();
        async move {
            let storage = DirectStorage::create(&runtime, &path, BlockCount(4096)).await;
            let storage = storage.expect("created");
            storage.grow(BlockCount(4096)).await.expect("grown");
            for at in 0..50 {
                let write = storage.write(BlockIndex(at), filled(257, 0), WriteSync::Durable);
                assert!(write.now_or_never().is_none());
                storage.probe().await.expect("it is there");
                assert_eq!(storage.inner.ring.unfinished(), 0);
            }
        }
    });
}

#[test]
fn queued_writes_fail_when_the_storage_is_abandoned() {
    const WRITES: u64 = 1000;
    let directory = directory();
    let path = directory.path().join("data");
    on_one_core(move |runtime| {
        let path = path.clone();
        async move {
            let storage = DirectStorage::create(&runtime, &path, BlockCount(WRITES)).await;
            let storage = storage.expect("created");
            storage.grow(BlockCount(WRITES)).await.expect("grown");
            let mut writes =
                join_all((0..WRITES).map(|at| {
                    storage.write(BlockIndex(at), filled(1, at as u8), WriteSync::Cached)
                }));
            assert!((&mut writes).now_or_never().is_none());
            storage.give_up();
            let results = writes.await;
            let written = results.iter().take_while(|result| result.is_ok()).count();
            assert!(written > 0, "what the kernel has comes to its end");
            assert!(written < results.len(), "what it has not does not begin");
            let refused = |result: &Result<()>| matches!(result, Err(Error::Unavailable { .. }));
            assert!(results[written..].iter().all(refused));
        }
    });
}

#[test]
fn the_limit_for_a_file_is_that_of_the_file_system() {
    let directory = directory();
    let file = tempfile::tempfile_in(directory.path()).expect("a file");
    let bytes = file_max(&file).bytes();
    file.set_len(bytes).expect("it may have holes");
    assert!(bytes + (1 << 20) == 1 << 62 || file.set_len(bytes + (1 << 20)).is_err(), "{bytes}");
}

#[test]
fn a_core_reads_by_itself_until_the_queue_is_half_full() {
    let directory = directory();
    let path = directory.path().join("data");
    on_one_core(move |runtime| {
        let path = path.clone();
        async move {
            let storage = DirectStorage::create(&runtime, &path, BlockCount(64)).await.unwrap();
            storage.grow(BlockCount(64)).await.unwrap();
            storage.write(BlockIndex(0), filled(64, 0), WriteSync::Durable).await.unwrap();
            let ring = &storage.inner.ring;
            if !ring.force_core_reads(&runtime.core.rings, 16) {
                return;
            }
            let read = async |at: u64| {
                let (buffer, result) = storage.read(BlockIndex(at), filled(2, 99)).await;
                assert!(result.is_ok() && buffer[..] == filled(2, at as u8)[..], "blocks at {at}");
            };
            for (reads, by_threads) in [(1, 0), (8, 0), (20, 12), (8, 0)] {
                let before = ring.thread_calls();
                join_all((0..reads).map(read)).await;
                assert_eq!(ring.thread_calls() - before, by_threads, "of {reads} reads");
            }

            // A read of dirty pages would wait for their write-back, so a thread repeats it.
            let (file, before) = (OpenOptions::new().write(true).open(&path), ring.thread_calls());
            file.unwrap().write_all_at(&filled(2, 0), 0).unwrap();
            read(0).await;
            assert_eq!(ring.thread_calls() - before, 1);

            // The core's end waits for a read whose future was dropped.
            assert!(storage.read(BlockIndex(0), filled(2, 0)).now_or_never().is_none());
        }
    });
}
