use super::*;

const NO_RESERVE: BlockCount = BlockCount(0);

fn segments(existing: u64, max: u64) -> Segments {
    let mut segments = Segments::new(BlockIndex(100), BlockCount(600));
    segments.set_capacity(BlockCount(100 + existing * 600), BlockCount(100 + max * 600));
    segments
}

fn here<T>(room: Result<AllocationResult<T>>) -> T {
    match room {
        Ok(AllocationResult::Here(extent)) => extent,
        Ok(_) => panic!("no room"),
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn extents_of_a_stream_are_adjacent_and_streams_use_separate_segments() {
    let mut segments = segments(4, 4);
    let one = here(segments.allocate(Stream::Packed, BlockCount(10), NO_RESERVE, 0));
    let two = here(segments.allocate(Stream::Index, BlockCount(10), NO_RESERVE, 0));
    let three = here(segments.allocate(Stream::Packed, BlockCount(10), NO_RESERVE, 0));
    assert_eq!((one.start.0, two.start.0, three.start.0), (100, 700, 110));
}

#[test]
fn a_long_shard_is_split_at_run_boundaries() {
    let mut segments = segments(4, 4);
    here(segments.allocate_runs(9, NO_RESERVE, 0));
    let extents = here(segments.allocate_runs(600, NO_RESERVE, 0));
    let lengths: Vec<_> = extents.iter().map(|extent| extent.length.0).collect();
    assert_eq!(lengths, [2 * 257, 89]);
    assert_eq!(extents[0].start.0, 110);
}

#[test]
fn a_segment_is_reused_only_after_its_release_is_durable_and_it_is_unpinned() {
    let mut segments = segments(1, 1);
    let first = here(segments.allocate_runs(500, NO_RESERVE, 0));
    assert_eq!(segments.allocate_runs(500, NO_RESERVE, 0), Ok(AllocationResult::Full));
    segments.pin(first[0].start);
    for extent in &first {
        segments.release_extent(*extent, 7);
    }
    assert_eq!(segments.allocate_runs(500, NO_RESERVE, 6), Ok(AllocationResult::Full));
    assert_eq!(segments.allocate_runs(500, NO_RESERVE, 7), Ok(AllocationResult::Full));
    segments.unpin(first[0].start);
    assert_eq!(here(segments.allocate_runs(500, NO_RESERVE, 7)), first);
}

#[test]
fn allocation_requests_growth_and_keeps_the_reserve() {
    let mut segments = segments(1, 3);
    here(segments.allocate_runs(590, NO_RESERVE, 0));
    assert_eq!(segments.allocate_runs(100, NO_RESERVE, 0), Ok(AllocationResult::Grow));
    assert_eq!(segments.grown_length(1), BlockCount(1300));
    segments.set_capacity(BlockCount(1300), BlockCount(1900));
    assert_eq!(segments.allocate_runs(100, BlockCount(1200), 0), Ok(AllocationResult::Full));
    here(segments.allocate_runs(100, BlockCount(600), 0));
}

fn rebuild(segments: &mut Segments, spans: &[(u64, u64)]) -> Result<()> {
    spans.iter().try_for_each(|(from, bytes)| segments.take_over(from + bytes, *bytes))?;
    segments.go_on();
    Ok(())
}

#[test]
fn a_rebuild_allocates_after_live_data_and_rejects_data_outside_a_segment() {
    let byte = |block: u64| block * BLOCK_BYTES as u64;
    let mut first = segments(3, 3);
    rebuild(&mut first, &[(byte(710), byte(1)), (byte(100) + 5, 10)]).expect("sound");
    assert_eq!(first.empty_here(), 1);
    let next = here(first.allocate(Stream::Packed, BlockCount(1), NO_RESERVE, 0));
    assert_eq!(next.start.0, 101);
    for wrong in [&[(byte(699), byte(2))], &[(byte(99), 1)], &[(byte(1 << 40), 1)]] {
        assert!(rebuild(&mut segments(3, 3), wrong).is_err(), "{wrong:?}");
    }
}

#[test]
fn a_truncated_segment_is_used_only_once_it_exists_and_is_released() {
    let byte = |block: u64| block * BLOCK_BYTES as u64;
    let mut segments = segments(0, 3);
    rebuild(&mut segments, &[(byte(100), byte(1)), (byte(1300), byte(1))]).expect("sound");
    assert_eq!((segments.end(), segments.empty_count()), (BlockCount(1900), 1));
    let next =
        |segments: &mut Segments| segments.allocate(Stream::Index, BlockCount(600), NO_RESERVE, 0);
    segments.release(BlockIndex(1300), byte(1), 0);
    assert_eq!(next(&mut segments), Ok(AllocationResult::Grow));
    segments.set_capacity(BlockCount(1900), BlockCount(1900));
    assert_eq!([(); 2].map(|()| here(next(&mut segments)).start.0), [700, 1300]);
    assert_eq!(next(&mut segments), Ok(AllocationResult::Full));
    segments.release(BlockIndex(100), byte(1), 0);
    assert_eq!(here(next(&mut segments)).start.0, 100);
}

#[test]
fn a_hole_is_reused_only_after_its_release_is_durable_and_its_readers_are_done() {
    let mut segments = segments(1, 1);
    let [first, second, _] = [(); 3].map(|()| here(segments.allocate_runs(199, NO_RESERVE, 0))[0]);
    segments.release_runs(first, 7);
    segments.release_runs(second, 7);
    assert_eq!(segments.allocate_runs(398, NO_RESERVE, 6), Ok(AllocationResult::Full));
    segments.pin(first.start);
    assert_eq!(segments.allocate_runs(398, NO_RESERVE, 7), Ok(AllocationResult::Full));
    segments.unpin(first.start);
    let merged = Extent { length: BlockCount(400), ..first };
    assert_eq!(*here(segments.allocate_runs(398, NO_RESERVE, 7)), [merged]);
}

#[test]
fn a_scan_for_holes_is_used_only_if_it_accounts_for_every_live_byte() {
    let byte = |block: u64| block * BLOCK_BYTES as u64;
    let (first, last) = ((byte(100), 10), (byte(699) + 5, 10));
    let hole = Extent { start: BlockIndex(101), length: BlockCount(598) };
    for (found, expected) in [
        (vec![first], AllocationResult::Full),
        (vec![first, first], AllocationResult::Full),
        (vec![last, first], AllocationResult::Here([hole].into())),
    ] {
        let mut segments = segments(1, 1);
        rebuild(&mut segments, &[first, last]).expect("sound");
        let (segment, token) = segments.begin_survey().expect("it has dead space");
        segments.end_survey(segment, token, found);
        assert_eq!(segments.allocate_runs(595, NO_RESERVE, 0), Ok(expected));
    }
}
