//! The result of a check, and its text for the operator.

use std::fmt::{self, Display, Formatter};

use basalt_bench::units::number;
use basalt_notify::webhook::Target;
use serde::Serialize;

use super::estimate::{PASSES, READS_AT_ONCE};
use super::findings::lines;
use super::scan::SMALL_BYTES_MAX;
use super::{
    Counts, Difference, Finding, Measurement, ObjectCounts, Progress, SetSpace, TimeEstimate,
};

#[derive(Clone, Debug, Serialize)]
pub struct Report {
    pub found: Counts,
    pub objects: ObjectCounts,
    pub scan_seconds: f64,
    pub space: Vec<SetSpace>,
    /// A takeover treats these as the replacements of lost drives.
    pub empty_drives: Vec<String>,
    pub time: TimeEstimate,
    /// Identities and settings that are not imported, and do not prevent the takeover.
    pub left_behind: Vec<Finding>,
    /// Objects and uploads that cannot be carried over, and targets that cannot be used.
    pub problems: Vec<Finding>,
    pub refusals: Vec<Finding>,
    pub differences: Vec<Difference>,
    pub root_access: bool,
    pub compression: bool,
    /// The event and audit targets that a takeover would enable. The caller connects to them.
    #[serde(skip)]
    pub targets: Vec<Target>,
    #[serde(skip)]
    pub(super) is_refused: bool,
}

impl Report {
    /// Adds the `paths` on a node that conversion could not read or remove, each with the cause.
    pub fn add_inaccessible(&mut self, node: &str, paths: Vec<(String, String)>) {
        let remedy = Some("make MinIO's user the owner of all files, and none of them immutable");
        self.problems.extend(paths.into_iter().map(|(path, cause)| Finding {
            remedy,
            ..Finding::new(format!("{path} on {node}"), cause)
        }));
    }

    pub fn add_unusable_target(&mut self, target: &Target, cause: &str) {
        self.problems.push(Finding {
            remedy: Some("start it, or correct its settings or the rights of its user"),
            ..Finding::new(&target.name, format!("cannot use {}: {cause}", target.origin()))
        });
    }

    /// Whether a first start with the same arguments would refuse.
    pub fn is_refused(&self) -> bool {
        self.is_refused
    }

    /// Whether the takeover is refused, or conversion would not cover every object and upload.
    pub fn has_problems(&self) -> bool {
        self.is_refused()
            || !self.problems.is_empty()
            || self.objects.incompletely_checked_keys > 0
            || self.space.iter().any(SetSpace::is_short)
    }
}

impl Display for Report {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "Found in {}:\n  {}\n{}",
            duration(self.scan_seconds),
            self.found,
            self.objects
        )?;
        if !self.empty_drives.is_empty() {
            writeln!(
                f,
                "EMPTY drives: {}\n  Their shards count as lost, and MinIO's original drives cannot \
                 join after the takeover.\n  If those still exist, mount them and run the check again.\n",
                self.empty_drives.join(", ")
            )?;
        }
        writeln!(f, "Space for conversion, on each drive:")?;
        self.space.iter().try_for_each(|set| writeln!(f, "  {set}"))?;
        writeln!(f, "\n{}", self.time)?;
        if self.compression {
            writeln!(f, "Compression stays on for new objects.\n")?;
        }
        if !self.root_access {
            writeln!(
                f,
                "Root stays disabled (api root_access=off): convert as a user with \
                 admin:Decommission.\n"
            )?;
        }
        for (title, findings) in [
            ("Left behind", &self.left_behind),
            ("Objects, uploads and targets with problems", &self.problems),
            ("Items that prevent the takeover", &self.refusals),
        ] {
            if !findings.is_empty() {
                writeln!(f, "{title} ({}):{}\n", findings.len(), lines(findings))?;
            }
        }
        for (title, accepted) in
            [("Accepted differences from MinIO", true), ("Differences from MinIO", false)]
        {
            let found: Vec<_> =
                self.differences.iter().filter(|it| it.accepted == accepted).collect();
            if !found.is_empty() {
                writeln!(f, "{title} ({}):{}\n", found.len(), lines(&found))?;
            }
        }
        f.write_str(match (self.is_refused(), self.has_problems()) {
            (true, _) if self.refusals.is_empty() => {
                "Result: Basalt can take over these drives once each difference is removed, or \
                 accepted with --accept and the name before its colon."
            }
            (true, _) => "Result: Basalt cannot take over these drives yet.",
            (false, true) => "Result: Basalt can take over these drives, with the problems above.",
            (false, false) => "Result: Basalt can take over these drives.",
        })
    }
}

impl Display for ObjectCounts {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Self { keys, versions, delete_markers, uploads, .. } = self;
        let Self { compressed, encrypted, on_tiers, degraded_keys, .. } = self;
        writeln!(
            f,
            "  keys {keys} ({degraded_keys} degraded), delete markers {delete_markers}, unfinished \
             uploads {uploads}\n  versions {versions} with {} ({compressed} compressed, \
             {encrypted} encrypted, {on_tiers} on tiers)",
            size(self.bytes)
        )?;
        if *degraded_keys > 0 || self.stale_keys > 0 {
            writeln!(
                f,
                "  drives have missed changes ({} keys have stale files, which conversion \
                 removes); `mc admin heal --recursive` in MinIO restores full redundancy now",
                self.stale_keys
            )?;
        }
        match self.incompletely_checked_keys {
            0 => Ok(()),
            keys => {
                writeln!(f, "  a drive was OFFLINE for {keys} keys; conversion needs all drives")
            }
        }
    }
}

impl Display for SetSpace {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "erasure set {}: {} now, {} afterwards; needs at least {} free",
            self.set,
            size(self.bytes_before),
            size(self.bytes_after),
            size(self.free_bytes_needed)
        )?;
        match self.free_bytes {
            Some(free) if self.is_short() => write!(f, ", has ONLY {}", size(free)),
            Some(free) => write!(f, ", has {}", size(free)),
            None => Ok(()),
        }
    }
}

impl Display for TimeEstimate {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Some(seconds) = self.seconds else {
            return writeln!(f, "Time for conversion: unknown, because the sample is unreadable");
        };
        writeln!(f, "Time for conversion: roughly {}", duration(seconds))?;
        for (class, sample) in [("up to", self.small_sample), ("above", self.large_sample)] {
            let Measurement { versions: versions @ 1.., bytes, seconds } = sample else { continue };
            let (limit, bytes, taken) = (size(SMALL_BYTES_MAX), size(bytes), duration(seconds));
            writeln!(f, "  read {bytes} of {versions} random versions {class} {limit} in {taken}")?;
        }
        writeln!(
            f,
            "  The estimate is the scan plus these reads ({READS_AT_ONCE} at a time) scaled to all \
             versions, times {PASSES}\n  for reading, writing and reading back. Writes were not \
             measured, and caches shorten reads."
        )
    }
}

impl Display for Progress {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let (Self { keys, problems, .. }, seconds) = (self, self.elapsed.as_secs_f64());
        let (bytes, taken, rate) = (size(self.bytes), duration(seconds), *keys as f64 / seconds);
        write!(f, "checked {keys} keys ({bytes}) in {taken}, {rate:.0} keys/s, {problems} problems")
    }
}

fn size(bytes: u64) -> String {
    match bytes.max(1).ilog(1024).min(5) {
        0 => format!("{bytes} B"),
        power => {
            let unit = ["KiB", "MiB", "GiB", "TiB", "PiB"][power as usize - 1];
            format!("{} {unit}", number(bytes as f64 / 1024_u64.pow(power) as f64))
        }
    }
}

fn duration(seconds: f64) -> String {
    let units = [(86_400.0, "days"), (3600.0, "h"), (60.0, "min"), (1.0, "s")];
    let (length, unit) =
        units.into_iter().find(|(length, _)| seconds >= *length).unwrap_or((0.001, "ms"));
    format!("{} {unit}", number(seconds / length))
}
