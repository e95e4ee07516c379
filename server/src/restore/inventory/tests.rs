//! The verdicts on backups of four drives, with and without a record.

use super::*;

fn backup(has_record: bool, left_out: &[usize]) -> Inventory {
    let mut inventory = Inventory::new(true);
    for drive in (1..=4).filter(|it| !left_out.contains(it)) {
        let name = DATA_FILE.to_owned();
        let files =
            vec![FileRecord { name, length: 100, data_bytes: 60, data_end: 80, checksum: 7 }];
        let record =
            Record { drive, left_out: left_out.into(), files: files.clone(), ..Record::default() };
        let (taken, arguments) = ("noon".into(), "drive{1...4}".into());
        let marker = Complete { taken, arguments, record: has_record.then_some(record) };
        let label =
            Label { deployment: 1, set: 0, position: drive as u8, set_drives: 4, length: 100 };
        let (marker, label) = (Some(Marker::Complete(marker)), Some(label));
        *inventory.drive(drive) = FoundDrive { marker, was_started: false, files, label };
    }
    inventory
}

fn flaw(has_record: bool, change: impl FnOnce(&mut Inventory)) -> String {
    let mut inventory = backup(has_record, &[]);
    change(&mut inventory);
    inventory.find_flaw().err().map(|(cause, _)| cause).unwrap_or_default()
}

#[test]
fn a_backup_is_complete_without_the_drives_that_it_left_out() {
    for has_record in [true, false] {
        let whole = backup(has_record, &[1, 3]).find_flaw().ok().unwrap();
        assert_eq!((whole.bytes(), whole.notes().len()), (vec![0, 60, 0, 60], 3));
    }
    assert!(backup(false, &[1, 2, 3]).find_flaw().is_err());
}

#[test]
fn without_a_record_a_backup_with_half_of_a_large_set_is_accepted_as_doubtful() {
    let with_drives = |count: usize| {
        let mut inventory = backup(false, &[2, 3, 4]);
        let (marker, files) = (inventory.drive(1).marker.clone(), inventory.drive(1).files.clone());
        let Some(Marker::Complete(marker)) = marker else { panic!("the backup is complete") };
        for drive in 1..=count {
            let position = drive as u8;
            let label = Label { deployment: 1, set: 0, position, set_drives: 16, length: 100 };
            let marker = Complete { arguments: "drive{1...16}".into(), ..marker.clone() };
            let (marker, files) = (Some(Marker::Complete(marker)), files.clone());
            *inventory.drive(drive) =
                FoundDrive { marker, was_started: false, files, label: Some(label) };
        }
        inventory.find_flaw().ok()
    };
    assert!(with_drives(8).unwrap().doubt().unwrap().contains("drive9, drive10"));
    assert!(with_drives(7).is_none());
}

#[test]
fn every_difference_from_the_record_is_named() {
    assert_eq!(flaw(true, |_| {}), "");
    assert_eq!(flaw(true, |it| drop(it.drives.remove(&2))), "drive2 is missing");
    assert_eq!(flaw(true, |it| it.drive(2).files.clear()), "drive2/basalt.data is missing");
    assert!(flaw(true, |it| it.drive(2).files[0].length = 99).contains("99 bytes instead of 100"));
    assert!(flaw(true, |it| it.drive(2).files[0].checksum = 8).contains("checksum"));
    let further = FileRecord { name: "basalt.data.from-block-9".into(), ..FileRecord::default() };
    assert!(flaw(true, |it| it.drive(2).files.push(further)).contains("is not part"));
    let copied = |it: &mut Inventory| it.drive(2).marker = it.drive(1).marker.clone();
    assert_eq!(flaw(true, copied), "drive2 holds the files of drive1");
    let older = backup(false, &[]).drive(2).marker.clone();
    assert!(flaw(true, |it| it.drive(2).marker = older).contains("drive2 is from the backup of"));
    assert!(flaw(true, |it| it.drive(2).marker = None).contains("a server has started on it"));
    assert!(flaw(true, |it| it.drives.clear()).contains("it has no drive1"));
}

#[test]
fn without_a_record_the_superblocks_are_compared() {
    assert_eq!(flaw(false, |_| {}), "");
    assert!(flaw(false, |it| it.drive(2).files[0].length = 99).contains("99 bytes instead of 100"));
    assert!(flaw(false, |it| it.drive(2).label = None).contains("no valid superblock"));
    assert!(flaw(false, |it| it.drive(2).label = it.drive(1).label).contains("twice"));
    let foreign = |it: &mut Inventory| it.drive(2).label.as_mut().unwrap().deployment = 2;
    assert!(flaw(false, foreign).contains("several deployments"));
}
