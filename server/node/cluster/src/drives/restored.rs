//! Refuses a start on drives whose [backup markers](super::backup) show that a restore stopped half
//! way, mixed two backups, or has fewer drives than the command line. Nothing here writes.

use std::path::{Path, PathBuf};

use basalt_config::error::CommandError;

use super::backup::{self, COPY_FILE, Complete, FILE, Marker, RESTORE_AGAIN};
use super::{DATA_FILE, DriveRequirements, Fault, Loss, State, current_state};

#[derive(Clone, Debug)]
enum Seen {
    /// No server has started on this drive of a backup. One has on its predecessor if `is_repeated`.
    Restored {
        marker: Complete,
        is_repeated: bool,
    },
    /// A server has started on this drive of the backup with this identity.
    Started(String),
    Partial(Fault),
    /// A drive without a marker.
    Unmarked,
    Empty,
    /// It is unusable, or the operator has declared its drive lost.
    Absent,
}

/// Checks the drives of this node together.
pub fn check(paths: &[PathBuf]) -> Result<(), CommandError> {
    if !paths.iter().any(|path| path.join(FILE).is_file()) {
        return Ok(());
    }
    let seen = Vec::from_iter(paths.iter().map(|path| (path.as_path(), look(path))));
    judge(&seen)
}

fn incomplete(path: &Path, fault: Fault) -> CommandError {
    let what = format!("drive {} is not completely restored", path.display());
    CommandError::machine(what, fault.cause, fault.remedy)
}

/// The deployment got these `drives` after the backup, by a reshape or with a pool.
fn surplus(drives: &[&Path], marker: &Complete) -> CommandError {
    let names = Vec::from_iter(drives.iter().map(|it| it.display().to_string())).join(", ");
    CommandError::machine(
        format!("drive {} is not part of the restored backup", drives[0].display()),
        format!(
            "{} has {} drives, and the command line names more",
            marker.identity(),
            marker.drive_count()
        ),
        format!(
            "start with the command line from the time of the backup, with pools like {}. Leave out \
             {names}: the restored drives need nothing from there. Empty those directories before \
             you add them again",
            marker.arguments
        ),
    )
}

fn look(path: &Path) -> Seen {
    let (has_data, copy) = (path.join(DATA_FILE).is_file(), Marker::read(path, COPY_FILE));
    if let Some(marker) = Marker::read(path, FILE) {
        return match (backup::check(path, has_data), marker) {
            (Err(fault), _) => Seen::Partial(fault),
            (Ok(()), Marker::Complete(marker)) => {
                Seen::Restored { marker, is_repeated: copy.is_some() }
            }
            (Ok(()), _) => Seen::Absent,
        };
    }
    match (current_state(path, DriveRequirements::DEFAULT), copy) {
        (State::Ours, Some(Marker::Complete(marker))) => Seen::Started(marker.identity()),
        (State::Ours, _) => Seen::Unmarked,
        (State::Blank, _) if Loss::marked_at(path).is_none() => Seen::Empty,
        _ => Seen::Absent,
    }
}

fn judge(drives: &[(&Path, Seen)]) -> Result<(), CommandError> {
    let mut restored = Vec::new();
    for (path, seen) in drives {
        match seen {
            Seen::Partial(fault) => return Err(incomplete(path, fault.clone())),
            Seen::Restored { marker, is_repeated } => restored.push((*path, marker, *is_repeated)),
            _ => {}
        }
    }
    let Some((first, marker, _)) = restored.first() else { return Ok(()) };
    let (first, identity) = (first.display(), marker.identity());
    if let Some((path, other, _)) = restored.iter().find(|it| it.1.identity() != identity) {
        let cause = format!("it is from {}, but {first} is from {identity}", other.identity());
        return Err(incomplete(path, Fault::new(cause, RESTORE_AGAIN)));
    }
    let find = |test: &dyn Fn(&Seen) -> bool| drives.iter().find(|it| test(&it.1)).map(|it| it.0);
    // The drives that still have the marker missed the first start on this restore.
    if find(&|seen| matches!(seen, Seen::Started(of) if *of == identity)).is_some()
        && !restored.iter().any(|(.., is_repeated)| *is_repeated)
    {
        return Ok(());
    }
    let others = drives.iter().filter(|it| matches!(it.1, Seen::Unmarked | Seen::Started(_)));
    let others = Vec::from_iter(others.map(|it| it.0));
    if let Some(path) = others.first() {
        if drives.len() - others.len() >= marker.drive_count() {
            return Err(surplus(&others, marker));
        }
        let cause = format!("{first} is from {identity}, but this drive was not restored from it");
        let remedy = format!(
            "{RESTORE_AGAIN}. If the drives without {FILE} are the current ones, rename that file \
             to {COPY_FILE} on the others, which are then healed. The server is a copy until \
             `basalt admin activate`"
        );
        return Err(incomplete(path, Fault::new(cause, remedy)));
    }
    let Some(record) = &marker.record else { return Ok(()) };
    let absent = drives.iter().filter(|(_, seen)| matches!(seen, Seen::Absent)).count();
    // Paths beyond the number of the backup are a pool that is being added.
    let explained = restored.len() + absent + record.left_out.len();
    match find(&|seen| matches!(seen, Seen::Empty)) {
        Some(path) if explained < marker.drive_count() => {
            let cause = format!("it is empty, but {identity} has more drives than were restored");
            let remedy = format!(
                "{RESTORE_AGAIN}. If that part of the backup is lost, run `basalt replace` on each \
                 empty drive"
            );
            Err(incomplete(path, Fault::new(cause, remedy)))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drives::backup::Record;

    /// A backup of four drives: `a` and `b` are two of them, `l` left a drive out, `o` is of 0.4.0.
    fn marker(letter: char) -> Complete {
        let left_out = if letter == 'l' { vec![4] } else { Vec::new() };
        let record = Record { id: letter.into(), left_out, ..Record::default() };
        let record = (letter != 'o').then_some(record);
        Complete { taken: "noon".into(), arguments: "drive{1...4}".into(), record }
    }

    /// A capital is a drive on which a server has started, and `2` is `a` restored over `A`.
    fn starts(drives: &str) -> bool {
        let seen = |letter: char| match letter {
            'u' => Seen::Unmarked,
            '.' => Seen::Empty,
            '-' => Seen::Absent,
            '!' => Seen::Partial(Fault::new("", "")),
            '2' => Seen::Restored { marker: marker('a'), is_repeated: true },
            'A'..='Z' => Seen::Started(marker(letter.to_ascii_lowercase()).identity()),
            _ => Seen::Restored { marker: marker(letter), is_repeated: false },
        };
        judge(&Vec::from_iter(drives.chars().map(|it| (Path::new("d"), seen(it))))).is_ok()
    }

    #[test]
    fn a_server_starts_on_one_whole_restore() {
        for drives in ["aaaa", "2222", "oooo", "lll.", "ooo.", "aaa-", "AAAa", "AAua", "aaaa...."] {
            assert!(starts(drives), "{drives}");
        }
    }

    #[test]
    fn no_server_starts_on_a_stopped_or_mixed_restore() {
        let stopped = ["aauu", "oouu", "aa..", "aaa.", "ll..", "aaa!", "!uuu", "22AA", "aaBB"];
        for drives in stopped.into_iter().chain(["aabb", "aaoo", "lllu"]) {
            assert!(!starts(drives), "{drives}");
        }
    }
}
