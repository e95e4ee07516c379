//! The tree against a plain ordered map. Operations lean towards edges: few names that begin alike,
//! values that are empty or longer than a page, leaves of a row or two, no cache. A failing
//! sequence is shrunk before it is reported.

use std::collections::BTreeMap;
use std::panic::catch_unwind;

use super::merge::MergeStep;
use super::piece::{Builder, PieceLimits};
use super::scan::{Scan, Step, Visit, successor_name};
use super::*;
use crate::sim::{Prng, check_seeds};
use crate::units::BLOCK_BYTES;

const SALT: u64 = 0x5a17;

#[derive(Clone, Debug)]
enum Operation {
    /// A value of so many bytes, or none.
    Set(Table, Vec<u8>, Option<usize>),
    Get(Table, Vec<u8>),
    /// From a name on; with a seek behind all that begin like each row.
    Scan(&'static [Table], Vec<u8>, bool),
    Freeze,
    Write(PieceLimits),
    Merge(PieceLimits),
    Restart,
    Cache(u64),
}

fn draw(prng: &mut Prng) -> Operation {
    let table = [Table::Keys, Table::Spent, Table::Payloads, Table::Counts][prng.index(4)];
    let mut name = vec![b'n'; [0, 0, 0, 30, 1000][prng.index(5)]];
    (0..prng.below(4)).for_each(|_| name.push([0, 1, 0xfe, 0xff][prng.index(4)]));
    let shape = PieceLimits {
        leaf_bytes: [1, 60, 600, page::BODY_BYTES][prng.index(4)],
        piece_blocks: [1, 4, 6, 64][prng.index(4)],
    };
    let length = [0, 1, 7, 8, 9, 127, 128, 4060 + prng.index(30), 9000][prng.index(9)];
    let tables: [&[Table]; 4] =
        [&[Table::Keys], &[Table::Keys, Table::Spent], &[Table::Payloads], &[Table::Counts]];
    match prng.below(100) {
        0..40 => Operation::Set(table, name, Some(length)),
        40..60 => Operation::Set(table, name, None),
        60..75 => Operation::Get(Table::ALL[prng.index(3)], name),
        75..82 => Operation::Scan(tables[prng.index(4)], name, prng.coin()),
        82..84 => Operation::Freeze,
        84..89 => Operation::Write(shape),
        89..98 => Operation::Merge(shape),
        98 => Operation::Restart,
        _ => Operation::Cache([0, 3000, u64::MAX][prng.index(3)]),
    }
}

struct World {
    tree: Tree,
    model: BTreeMap<Subject, Vec<u8>>,
    /// Pieces as they were written, by where they begin.
    disk: BTreeMap<BlockIndex, Vec<u8>>,
    drawn: u64,
    reads: u64,
    written_blocks: u64,
}

impl World {
    fn new() -> Self {
        let (tree, (model, disk)) = (Tree::new(SALT, Runs::default()), Default::default());
        Self { tree, model, disk, drawn: 0, reads: 0, written_blocks: 0 }
    }

    fn read(&mut self, lack: TreeLookupError, lent: &mut PinnedPages) {
        let TreeLookupError::Page(missing) = lack else { panic!("{lack:?}") };
        let blocks = if missing.goes_on { missing.with_following() } else { missing.blocks };
        let bytes = &self.disk[&missing.piece.extent().start];
        let bytes = &bytes[blocks.start as usize * BLOCK_BYTES..blocks.end as usize * BLOCK_BYTES];
        let pages = missing.piece.decode_pages(SALT, blocks.start, bytes);
        assert!(!pages.is_empty(), "what was written is read");
        self.tree.cache_mut().keep(&missing.piece, &pages);
        lent.add(&missing.piece, pages);
        self.reads += 1;
    }

    fn set(&mut self, subject: Subject, value: Option<Vec<u8>>) {
        let had = self.model.remove(&subject).is_some();
        self.tree.set(&subject, had, value.as_deref());
        self.model.extend(value.map(|value| (subject, value)));
    }

    fn get(&mut self, subject: &[u8]) {
        let mut lent = PinnedPages::default();
        loop {
            match self.tree.get(subject, &lent, |value| Ok(value.to_vec())) {
                Ok(found) => return assert!(found.as_ref() == self.model.get(subject)),
                Err(lack) => self.read(lack, &mut lent),
            }
        }
    }

    fn walk(&mut self, scan: &mut Scan, visit: &mut Visit<'_>) {
        loop {
            match self.tree.go_on(scan, visit) {
                Ok(true) => return,
                Ok(false) => {}
                Err(lack) => self.read(lack, &mut scan.lent),
            }
        }
    }

    fn scan(&mut self, tables: &[Table], from: &[u8], seeks: bool) {
        let next = |name: &[u8]| {
            if seeks { [name, &[0xff]].concat().into() } else { successor_name(name) }
        };
        let (mut scan, mut found) = (Scan::of(tables, from).skipping_deleted(), Vec::new());
        scan.at_once = 1 + from.len();
        self.walk(&mut scan, &mut |row| {
            let Some(value) = row.value else { return Ok(Step::Next) };
            found.push((row.name().to_vec(), value.to_vec()));
            Ok(if seeks { Step::Seek(next(row.name())) } else { Step::Next })
        });
        let is_asked = |subject: &Subject| tables.contains(&Table::ALL[usize::from(subject[0])]);
        let rows = self.model.iter().filter(|(subject, _)| is_asked(subject));
        let mut rows: Vec<_> = rows.map(|(at, value)| (at[1..].to_vec(), value.clone())).collect();
        rows.sort();
        let mut least = Subject::from(from);
        rows.retain(|(name, _)| {
            let is_shown = name[..] >= least[..];
            least = if is_shown { next(name) } else { least.clone() };
            is_shown
        });
        assert!(found == rows, "{} rows in place of {}", found.len(), rows.len());
    }

    fn builder(&mut self, shape: PieceLimits) -> Builder {
        self.drawn += 1;
        Builder::new(self.drawn << 20, SALT, shape)
    }

    fn place(&mut self, built: Option<BuiltPiece>) -> Option<Rc<Piece>> {
        let (built, at) = (built?, BlockIndex(self.written_blocks));
        self.written_blocks += built.piece.extent().length.0;
        self.disk.insert(at, built.piece.encode_pages(SALT, &built.pages).to_vec());
        Some(self.tree.place(built, at))
    }

    fn write(&mut self, shape: PieceLimits) {
        let frozen = self.tree.frozen().unwrap_or_else(|| self.tree.freeze());
        let (mut rows, mut pieces) = (frozen.rows().peekable(), Vec::new());
        while rows.peek().is_some() {
            let mut builder = self.builder(shape);
            while rows.next_if(|row| builder.push(*row)).is_some() {}
            pieces.extend(self.place(builder.end()));
        }
        self.tree.thaw(pieces);
    }

    /// Says whether there was something to do.
    fn merge(&mut self, shape: PieceLimits) -> bool {
        let Some(number) = self.tree.next_merge(false) else { return false };
        let (mut scan, mut merging) = (Scan::of_merge(number), MergeStep::new(self.builder(shape)));
        self.walk(&mut scan, &mut |row| Ok(merging.visit(row)));
        let piece = self.place(merging.end());
        self.tree.note_merged(number, piece, scan.rest());
        for extent in self.tree.take_retired(self.tree.retired().len()) {
            self.disk.remove(&extent.start).expect("a piece is retired once");
        }
        true
    }

    fn apply(&mut self, operation: &Operation) {
        match operation {
            Operation::Set(table, name, length) => {
                if let Table::Keys | Table::Spent = table {
                    self.set(Table::ALL[1 - *table as usize].subject(name), None);
                }
                self.drawn += 1;
                let byte = |at: usize| if at < 6 { self.drawn % 2 } else { self.drawn } as u8;
                self.set(table.subject(name), length.map(|length| (0..length).map(byte).collect()));
            }
            Operation::Get(table, name) => self.get(&table.subject(name)),
            Operation::Scan(tables, from, seeks) => self.scan(tables, from, *seeks),
            Operation::Freeze => drop(self.tree.frozen().unwrap_or_else(|| self.tree.freeze())),
            Operation::Write(shape) => self.write(*shape),
            Operation::Merge(shape) => drop(self.merge(*shape)),
            Operation::Restart => {
                (0..2).for_each(|_| self.write(USUAL));
                let runs = Runs::decode(&self.tree.runs().encode()).expect("it was written");
                self.tree = Tree::new(SALT, runs);
            }
            Operation::Cache(limit) => assert!(!self.tree.cache_mut().shrink_to(*limit, 1 << 20)),
        }
    }
}

const USUAL: PieceLimits = PieceLimits { leaf_bytes: page::BODY_BYTES, piece_blocks: 64 };

/// In the end everything is deleted, and nothing is left.
fn tell(story: &[Operation]) {
    let mut world = World::new();
    story.iter().for_each(|operation| world.apply(operation));
    Table::ALL.iter().for_each(|table| world.scan(&[*table], &[], false));
    world.model.clone().into_keys().for_each(|subject| world.set(subject, None));
    (0..2).for_each(|_| world.write(USUAL));
    while world.merge(USUAL) {}
    assert_eq!(
        (world.tree.runs().count(), world.disk.len(), world.tree.cache().bytes()),
        (0, 0, 0)
    );
}

/// Leaves out of a story whatever it `fails` without.
fn shrunk<T: Clone>(mut story: Vec<T>, fails: impl Fn(&[T]) -> bool) -> Vec<T> {
    for length in [256, 64, 16, 4, 1, 1] {
        let mut at = 0;
        while at < story.len() {
            let shorter = [&story[..at], &story[story.len().min(at + length)..]].concat();
            if fails(&shorter) { story = shorter } else { at += length }
        }
    }
    story
}

#[test]
#[ignore = "slow"]
fn a_tree_answers_as_an_ordered_map() {
    check_seeds("a_tree_answers_as_an_ordered_map", 150, |seed| {
        let mut prng = Prng::new(seed);
        let story: Vec<_> = (0..prng.below(2000)).map(|_| draw(&mut prng)).collect();
        let fails = |story: &[Operation]| catch_unwind(|| tell(story)).is_err();
        assert!(!fails(&story), "this is enough: {:?}", shrunk(story, fails));
    });
}

#[test]
fn a_failing_sequence_is_shrunk_to_the_steps_that_cause_the_failure() {
    let fails = |story: &[u32]| story.contains(&17) && story.contains(&700);
    assert_eq!(shrunk((0..1000).collect(), fails), [17, 700]);
}

#[test]
fn run_count_and_read_and_write_amplification_stay_low() {
    let (mut world, mut prng) = (World::new(), Prng::new(1));
    let mut any = || Table::Keys.subject(&prng.next_u64().to_le_bytes());
    // Room for filters and guides, and a twentieth of the leaves.
    world.tree.cache_mut().shrink_to(1 << 20, 0);
    for _ in 0..250 {
        (0..500).for_each(|_| world.set(any(), Some(any().repeat(10))));
        world.write(USUAL);
        while world.merge(USUAL) {}
        assert!(world.tree.runs().count() <= 12, "{} runs", world.tree.runs().count());
    }
    let times = world.written_blocks as f64 / world.tree.runs().blocks().0 as f64;
    assert!(times < 5.0, "each row was written {times} times");
    world.reads = 0;
    (0..10_000).for_each(|_| world.get(&any()));
    assert!(world.reads < 100, "{} reads for 10,000 rows that are not there", world.reads);
    world.reads = 0;
    let some: Vec<Subject> = world.model.keys().step_by(125).cloned().collect();
    some.iter().for_each(|subject| world.get(subject));
    assert!((500..=1010).contains(&world.reads), "{} reads for 1,000 rows", world.reads);
}

#[test]
fn a_few_deleted_rows_are_merged_away_after_repeated_scans() {
    let mut world = World::new();
    let subjects =
        |table: Table, count: u16| (0..count).map(move |at| table.subject(&at.to_be_bytes()));
    let all = subjects(Table::Keys, 1000).chain(subjects(Table::Unsettled, 100));
    all.for_each(|subject| world.set(subject, Some(Vec::new())));
    world.write(USUAL);
    subjects(Table::Unsettled, 100).for_each(|subject| world.set(subject, None));
    world.write(USUAL);
    for _ in 0..12 {
        assert!(!world.merge(USUAL), "it has not cost much yet");
        world.walk(&mut Scan::of(&[Table::Unsettled], &[]), &mut |_| Ok(Step::Next));
    }
    while world.merge(USUAL) {}
    world.reads = 0;
    world.scan(&[Table::Unsettled], &[], false);
    assert_eq!((world.tree.runs().count(), world.reads), (1, 0));
}

#[test]
fn a_large_deleted_range_is_scanned_once_and_hides_no_new_rows() {
    let mut world = World::new();
    let subject = |at: u16| Table::Spent.subject(&at.to_be_bytes());
    for value in [Some(vec![7]), None] {
        (0..20_000).for_each(|at| world.set(subject(2 * at), value.clone()));
        world.write(USUAL);
    }
    let gone_and_live = |world: &mut World| {
        let mut rows = [0, 0];
        world.walk(&mut Scan::of(&[Table::Keys, Table::Spent], &[]), &mut |row| {
            rows[usize::from(row.value.is_some())] += 1;
            Ok(Step::Next)
        });
        rows
    };
    assert_eq!(gone_and_live(&mut world), [20_000, 0]);
    assert_eq!(gone_and_live(&mut world), [0, 0]);
    for at in [0, 777, 20_000, 39_998] {
        world.set(subject(at), Some(Vec::new()));
    }
    let [gone, live] = gone_and_live(&mut world);
    assert!(live == 4 && gone <= 4 * scan::ROWS_AT_ONCE, "{live} rows, and {gone} that are gone");
}

#[test]
fn the_first_scan_skips_deleted_rows_even_after_a_restart() {
    const ROWS: u32 = 200_000;
    let mut world = World::new();
    let subject = |at: u32| Table::Keys.subject(&at.to_be_bytes());
    (0..ROWS).for_each(|at| world.set(subject(at), Some(at.to_le_bytes().repeat(20))));
    world.apply(&Operation::Restart);
    world.apply(&Operation::Cache(2 << 20));
    for third in 0..3 {
        world.write(USUAL);
        for at in (third..ROWS).step_by(3).filter(|at| *at != 123_456) {
            world.get(&subject(at));
            world.set(subject(at), None);
        }
    }
    let (mut rows, before) = ([0, 0], world.reads);
    world.walk(&mut Scan::of(&[Table::Keys], &[]).skipping_deleted(), &mut |row| {
        rows[usize::from(row.value.is_some())] += 1;
        Ok(Step::Next)
    });
    let ([gone, live], reads) = (rows, world.reads - before);
    assert!(live == 1 && gone < 3000 && reads < 100, "{live} rows, {gone} gone, {reads} reads");
}

/// Whole ranges come and go, and single rows within them, also between two goes of a scan.
#[test]
#[ignore = "slow"]
fn skipping_deleted_rows_never_skips_a_live_row() {
    check_seeds("skipping_deleted_rows_never_skips_a_live_row", 4, |seed| {
        let (mut world, mut prng) = (World::new(), Prng::new(seed));
        let mut scan = Scan::of(&[Table::Keys], &[]).skipping_deleted();
        let mut reached = Table::Keys.subject(&[]);
        for _ in 0..150 {
            world.apply(&Operation::Cache([40_000, u64::MAX][seed as usize % 2]));
            let (table, first) = (Table::ALL[prng.index(2)], prng.below(500) as u16);
            let length = [None, None, None, Some(9), Some(1500)][prng.index(5)];
            for at in first..first + [1, 30, 200][prng.index(3)] {
                world.apply(&Operation::Set(table, at.to_be_bytes().into(), length));
            }
            (0..4).for_each(|_| world.apply(&draw(&mut prng)));
            world.tree.gaps.take();
            world.scan(&Table::ALL[..=prng.index(2)], &[], false);

            world.tree.gaps.take();
            scan.at_once = 2;
            let mut shown = Vec::new();
            let gone_on = world.tree.go_on(&mut scan, &mut |row| {
                shown.extend(row.value.map(|_| Subject::from(row.subject)));
                Ok(Step::Next)
            });
            gone_on.err().into_iter().for_each(|lack| world.read(lack, &mut scan.lent));
            let place = scan.rest().map(|name| Table::Keys.subject(&name));
            let place = place.unwrap_or(Table::Spent.subject(&[]));
            let passed = world.model.range(std::mem::replace(&mut reached, place.clone())..place);
            assert!(passed.map(|(subject, _)| subject).eq(&shown));
        }
    });
}
