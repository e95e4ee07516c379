//! Linux's interfaces to the page size, memory and CPU time of this process.

use std::fs;
use std::ops::Range;
use std::time::Duration;

use super::policy::PageSize;
use crate::buffer::HUGE_PAGE_BYTES;

/// The `libc` crate defines it only for glibc.
const MADV_COLLAPSE: libc::c_int = 25;
/// The bit of the process's setting that disables huge pages. The other bits are exceptions to it.
const DISABLED: libc::c_ulong = 1;

/// The process's setting for transparent huge pages, which is restored on drop.
pub(super) struct Switch {
    original: libc::c_ulong,
}

impl Switch {
    /// Disables huge pages. Returns `None` if the process has none anyway.
    pub(super) fn turn_off() -> Option<Self> {
        let mode = fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled").ok()?;
        let original = prctl(libc::PR_GET_THP_DISABLE, [0, 0]).try_into().ok()?;
        if mode.contains("[never]") || original == DISABLED {
            return None;
        }
        write_setting(DISABLED);
        Some(Self { original })
    }

    /// Sets the size of new pages. Returns the resident ranges of the heap and the arenas, which
    /// keep their page size until they are converted.
    pub(super) fn set(&self, size: PageSize) -> impl Iterator<Item = ResidentRange> {
        write_setting(if size == PageSize::Huge { self.original } else { DISABLED });
        let smaps = fs::read("/proc/self/smaps").unwrap_or_default();
        advised_mappings(&String::from_utf8_lossy(&smaps)).into_iter().flat_map(|mapping| {
            let first = mapping.start.next_multiple_of(HUGE_PAGE_BYTES);
            let starts =
                (first..mapping.end - mapping.end % HUGE_PAGE_BYTES).step_by(HUGE_PAGE_BYTES);
            starts.filter_map(ResidentRange::at)
        })
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        write_setting(self.original);
    }
}

fn write_setting(setting: libc::c_ulong) {
    prctl(libc::PR_SET_THP_DISABLE, [setting & DISABLED, setting & !DISABLED]);
}

fn prctl(option: libc::c_int, [first, second]: [libc::c_ulong; 2]) -> libc::c_int {
    let unused: libc::c_ulong = 0;
    // SAFETY: the options for huge pages take no pointers.
    unsafe { libc::prctl(option, first, second, unused, unused) }
}

/// The mappings that ask for huge pages and have resident memory.
fn advised_mappings(smaps: &str) -> Vec<Range<usize>> {
    let address = |text| usize::from_str_radix(text, 16).ok();
    let (mut mappings, mut current) = (Vec::new(), None);
    for line in smaps.lines() {
        let mut words = line.split_whitespace();
        match words.next().unwrap_or_default() {
            "Rss:" if words.next() == Some("0") => current = None,
            "VmFlags:" if words.any(|flag| flag == "hg") => mappings.extend(current.take()),
            word => {
                if let Some((start, end)) = word.split_once('-') {
                    current = address(start).zip(address(end)).map(|(start, end)| start..end);
                }
            }
        }
    }
    mappings
}

/// The addresses of one huge page, of which at least one base page is resident.
pub(super) struct ResidentRange {
    start: usize,
    resident_page: usize,
}

impl ResidentRange {
    fn at(start: usize) -> Option<Self> {
        let mut pages = [0; HUGE_PAGE_BYTES / 4096];
        // SAFETY: the kernel writes one byte for each page, and no page is smaller than 4 KiB.
        let code = unsafe { libc::mincore(start as _, HUGE_PAGE_BYTES, pages.as_mut_ptr()) };
        let index = pages.iter().position(|page| page & 1 == 1).filter(|_| code == 0)?;
        Some(Self { start, resident_page: start + index * page_bytes() })
    }

    /// Joining pages needs Linux 6.1; before that, khugepaged does it gradually. Advice for a part of
    /// a huge page splits it, and since Linux 6.12 that frees the base pages that hold only zeros.
    pub(super) fn convert(&self, size: PageSize) {
        let (start, bytes, advice) = match size {
            PageSize::Huge => (self.start, HUGE_PAGE_BYTES, MADV_COLLAPSE),
            PageSize::Small => (self.resident_page, page_bytes(), libc::MADV_COLD),
        };
        // SAFETY: neither advice changes the contents of memory, whatever is mapped there by now.
        unsafe { libc::madvise(start as _, bytes, advice) };
    }
}

pub(crate) fn page_bytes() -> usize {
    // SAFETY: the call has no preconditions.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as usize }
}

/// The resident memory of this process, unless `/proc` is hidden.
pub fn resident_bytes() -> Option<u64> {
    let sizes = fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = sizes.split_whitespace().nth(1)?.parse().ok()?;
    Some(pages * page_bytes() as u64)
}

/// The user and system time of all threads.
pub(super) fn cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is valid for the call.
    unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_advised_mappings_with_resident_memory_are_converted() {
        let smaps = "1000-3000 r-xp 00000000 fe:00 17 /usr/bin/a-b hg\nRss: 8 kB\nVmFlags: rd ex\n\
                     200000-a00000 rw-p 00000000 00:00 0\nRss: 12 kB\nVmFlags: rd wr hg\n\
                     a00000-c00000 rw-p 00000000 00:00 0\nRss: 0 kB\nVmFlags: rd wr hg\n\
                     c00000-e00000 rw-p 00000000 00:00 0\nRss: 4 kB\nVmFlags: hg rd\n";
        assert_eq!(advised_mappings(smaps), [0x20_0000..0xa0_0000, 0xc0_0000..0xe0_0000]);
    }
}
