//! Checks the required operating system resources before the cores start: io_uring itself, locked
//! memory, open files. A refusal names the remedy, because the bare error ("Cannot allocate
//! memory") sends people looking in the wrong place.
//!
//! - **io_uring** may be forbidden by the kernel's setting `kernel.io_uring_disabled` or by a
//!   container's system call filter. The [`backend`] is then epoll, unless it was forced.
//! - **Locked memory**: no minimum is checked (`engine/rlimit` turns glommio's check off), because
//!   only the kernel knows whether it counts rings against the limit. One that does counts them for
//!   all processes of the user together, unless the process has CAP_IPC_LOCK, and answers ENOMEM.
//!   Drive I/O registers no buffers, and glommio continues without its own.
//! - **Open files**: the soft limit is raised to the hard one, since every connection is a file.

use std::io;

use io_uring::{IoUring, Probe, opcode};

use super::backend::{self, Backend};

/// Descriptors of a core: rings, eventfds, a listener, some drives.
const OPEN_FILES_PER_CORE: u64 = 64;
/// Descriptors of the process beyond those, without any connection.
const OPEN_FILES_BASE: u64 = 64;
/// Below this many the log says that connections will be few.
const OPEN_FILES_WANTED: u64 = 16_384;
/// The default limit of current kernels, which is enough for the rings of a node.
const LOCKED_BYTES_ENOUGH: u64 = 8 << 20;
/// The largest ring takes about 3 MiB, as much as those of a node with 32 cores and 32 drives.
const LARGE_RING_ENTRIES: u32 = 32_768;
/// Where a container sees its limit of threads, with cgroups of version 2 and 1.
const THREAD_LIMIT_FILES: [&str; 2] = ["/sys/fs/cgroup/pids.max", "/sys/fs/cgroup/pids/pids.max"];
/// Assumed if no lower limit is found.
const THREADS_ASSUMED: u64 = 2048;

/// Something that the operating system does not grant.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{reason}. {remedy}")]
pub struct Refusal {
    pub reason: String,
    pub remedy: &'static str,
}

const MEMLOCK_REMEDY: &str = "This kernel may count rings against RLIMIT_MEMLOCK. Raise that limit: \
    `ulimit -l unlimited` in the shell that starts this process, `LimitMEMLOCK=infinity` in its \
    systemd unit, or `--ulimit memlock=-1` for `docker run`. A Kubernetes pod inherits the limit \
    of the container runtime: set `LimitMEMLOCK=infinity` with `systemctl edit containerd` (or \
    crio) on the machine, restart that service, and recreate the pod";
const OPEN_FILES_REMEDY: &str = "Allow more open files: `ulimit -n 1048576` in the shell that \
    starts this process, `LimitNOFILE=1048576` in its systemd unit, or \
    `--ulimit nofile=1048576:1048576` for `docker run`";
const DISABLED_REMEDY: &str = "Allow io_uring: `sysctl kernel.io_uring_disabled=0`, and in a \
    container a system call filter that permits io_uring_setup, io_uring_enter and \
    io_uring_register (`docker run --security-opt seccomp=<profile>`; the default profile of \
    recent versions forbids them). On Kubernetes, RuntimeDefault forbids them too: use a \
    Localhost profile";
const ABSENT_REMEDY: &str = "Use a Linux kernel of version 5.15 or later that is built with \
    io_uring, and in a container a system call filter that permits it";

/// Raises the soft limits as far as needed and allowed, and checks all that `cores` cores need.
pub(super) fn prepare(cores: u16, backend: Backend) -> Result<(), Refusal> {
    let cores = u64::from(cores);
    raise(libc::RLIMIT_MEMLOCK).map_err(|error| unknown("locked memory", &error))?;
    let files = raise(libc::RLIMIT_NOFILE).map_err(|error| unknown("open files", &error))?;
    check_open_files(files, cores)?;
    if files < OPEN_FILES_WANTED {
        tracing::warn!(
            files,
            "the open file limit is low, and connections beyond it will wait. Raise it with `ulimit -n` or LimitNOFILE"
        );
    }
    // A file that reaches RLIMIT_FSIZE must give an error, and not end the process.
    // SAFETY: ignoring a signal needs no handler.
    unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };
    match backend {
        Backend::IoUring => check_io_uring(),
        Backend::Epoll => Ok(()),
    }
}

/// Checks that this process can create and use a ring.
pub fn check_io_uring() -> Result<(), Refusal> {
    check_ring(2)
}

/// As [`check_io_uring`], and that a low limit of locked memory will not refuse the next rings.
pub(super) fn check_io_uring_for_many_rings() -> Result<(), Refusal> {
    let locked = raise(libc::RLIMIT_MEMLOCK).map_err(|error| unknown("locked memory", &error))?;
    if locked >= LOCKED_BYTES_ENOUGH { check_io_uring() } else { check_ring(LARGE_RING_ENTRIES) }
}

/// The number of threads that this process can expect to be allowed.
pub(super) fn threads_max() -> usize {
    let of_container = THREAD_LIMIT_FILES
        .iter()
        .filter_map(|file| std::fs::read_to_string(file).ok()?.trim().parse().ok());
    of_container.chain(raise(libc::RLIMIT_NPROC).ok()).fold(THREADS_ASSUMED, u64::min) as usize
}

/// Makes each of io_uring's three system calls, because a filter may forbid any of them.
fn check_ring(entries: u32) -> Result<(), Refusal> {
    let mut operations = Probe::new();
    let used = IoUring::new(entries).and_then(|ring| {
        ring.submitter().register_probe(&mut operations)?;
        ring.submit()
    });
    used.map_err(|error| explain(&error).unwrap_or_else(|| unknown("io_uring", &error)))?;
    // The operation is not used, but it came with Linux 5.15.
    if !operations.is_supported(opcode::MkDirAt::CODE) {
        let reason = "this kernel's io_uring is too old".to_owned();
        return Err(Refusal { reason, remedy: ABSENT_REMEDY });
    }
    Ok(())
}

/// The refusal behind an error of starting a core or a drive's threads, if it is a known one.
pub(super) fn explain_start(error: &io::Error) -> Option<Refusal> {
    let has_rings = backend::select(None).backend == Backend::IoUring;
    explain(error).filter(|_| has_rings || error.raw_os_error() == Some(libc::EMFILE))
}

/// The refusal behind an error of making a ring, if it is one of those that mislead.
fn explain(error: &io::Error) -> Option<Refusal> {
    let (reason, remedy) = match error.raw_os_error()? {
        libc::EPERM | libc::EACCES => ("io_uring is forbidden", DISABLED_REMEDY),
        libc::ENOSYS => ("io_uring is not available", ABSENT_REMEDY),
        libc::ENOMEM => ("the kernel refuses the memory for an io_uring ring", MEMLOCK_REMEDY),
        libc::EMFILE => ("the open file limit is reached", OPEN_FILES_REMEDY),
        _ => return None,
    };
    Some(Refusal { reason: format!("{reason} ({error})"), remedy })
}

fn unknown(what: &str, error: &io::Error) -> Refusal {
    Refusal { reason: format!("{what}: {error}"), remedy: "Check the limits of this process" }
}

fn check_open_files(files: u64, cores: u64) -> Result<(), Refusal> {
    let need = OPEN_FILES_BASE + cores * OPEN_FILES_PER_CORE;
    if files >= need {
        return Ok(());
    }
    let reason = format!("only {files} files may be open, and {need} are needed before any client");
    Err(Refusal { reason, remedy: OPEN_FILES_REMEDY })
}

/// Raises the soft limit to the hard one, and says what it is then.
fn raise(resource: libc::__rlimit_resource_t) -> io::Result<u64> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limit` is a valid place for the answer.
    if unsafe { libc::getrlimit(resource, &raw mut limit) } != 0 {
        return Err(io::Error::last_os_error());
    }
    if limit.rlim_cur < limit.rlim_max {
        let raised = libc::rlimit { rlim_cur: limit.rlim_max, ..limit };
        // SAFETY: `raised` is valid.
        if unsafe { libc::setrlimit(resource, &raw const raised) } == 0 {
            limit = raised;
        }
    }
    Ok(limit.rlim_cur)
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    use super::super::{Options, start};
    use super::*;
    use crate::runtime::DirectStorage;
    use crate::runtime::tests::{fail_call, on_one_core};
    use crate::seam::Storage;
    use crate::units::BlockCount;

    const ROLE: &str = "BASALT_TEST_LIMITS";
    const CORES: u16 = 2;
    const NOBODY: u32 = 65534;

    fn set(resource: libc::__rlimit_resource_t, soft: u64, hard: u64) -> io::Result<()> {
        let limit = libc::rlimit { rlim_cur: soft, rlim_max: hard };
        // SAFETY: `limit` is valid.
        match unsafe { libc::setrlimit(resource, &raw const limit) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }

    /// Starts cores in a child with these limits and user, and hands out what it said.
    fn child(name: &str, user: Option<u32>, memlock: (u64, u64), files: (u64, u64)) -> String {
        child_after(name, user, move || {
            set(libc::RLIMIT_MEMLOCK, memlock.0, memlock.1)?;
            set(libc::RLIMIT_NOFILE, files.0, files.1)
        })
    }

    /// As [`child`], after `restrict`, which may do nothing but system calls.
    fn child_after(
        name: &str,
        user: Option<u32>,
        restrict: impl FnMut() -> io::Result<()> + Send + Sync + 'static,
    ) -> String {
        // Through this link, another user can execute the test without access to its directories.
        let mut command = Command::new("/proc/self/exe");
        let name = format!("runtime::limits::tests::{name}");
        command.args(["--exact", &name, "--nocapture", "--test-threads", "1"]).env(ROLE, "child");
        if let Some(user) = user {
            command.uid(user).gid(user);
        }
        // SAFETY: `restrict` makes only system calls, which is safe between fork and exec. (The
        // user was changed before.)
        unsafe { command.pre_exec(restrict) };
        let output = command.output().expect("a child");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(text.contains("said: "), "{text}{}", String::from_utf8_lossy(&output.stderr));
        text
    }

    /// In the child: start, and say how it went.
    fn start_and_say() -> bool {
        start_on(None)
    }

    fn start_on(forced: Option<Backend>) -> bool {
        if std::env::var_os(ROLE).is_none() {
            return false;
        }
        let selection = backend::select(forced);
        println!("backend: {} {:?}", selection.backend, selection.fallback_cause);
        match start(&Options::new(CORES, 4 << 20), |_| async {}) {
            Ok(running) => println!("said: {:?}", running.join()),
            Err(error) => println!("said: {error}"),
        }
        true
    }

    fn is_root() -> bool {
        // SAFETY: plain system call.
        let root = unsafe { libc::geteuid() } == 0;
        if !root {
            // The test harness would hide what `println!` prints.
            let skipped = b"SKIPPED: only root can start children as another user\n";
            std::io::Write::write_all(&mut std::io::stdout(), skipped).unwrap();
        }
        root
    }

    const FILES: (u64, u64) = (1024, 4096);

    /// Whether this kernel lets the process have rings that are much larger than 64 KiB.
    fn rings_are_not_counted() -> bool {
        IoUring::new(4096).is_ok()
    }

    #[test]
    fn cores_start_with_64_kib_of_locked_memory_on_epoll_if_the_kernel_counts_rings() {
        if std::env::var_os(ROLE).is_some() {
            println!("rings are not counted: {}", rings_are_not_counted());
        }
        if start_and_say() {
            return;
        }
        let name = "cores_start_with_64_kib_of_locked_memory_on_epoll_if_the_kernel_counts_rings";
        let root = is_root();
        for user in [None, Some(NOBODY)] {
            if user.is_some() && !root {
                continue;
            }
            let said = child(name, user, (65536, 65536), FILES);
            assert!(said.contains("said: Ok(())"), "{said}");
            let is_counted = said.contains("rings are not counted: false");
            assert_eq!(said.contains("backend: epoll"), is_counted, "{said}");
            let is_explained = said.contains(MEMLOCK_REMEDY);
            assert!(is_explained || !is_counted || check_io_uring().is_err(), "{said}");
        }
    }

    #[test]
    fn a_kernel_that_refuses_memory_for_rings_is_explained() {
        if start_on(Some(Backend::IoUring)) {
            return;
        }
        let name = "a_kernel_that_refuses_memory_for_rings_is_explained";
        let said = child_after(name, None, || fail_call(libc::SYS_io_uring_setup, libc::ENOMEM));
        for remedy in ["ulimit -l", "LimitMEMLOCK=infinity", "memlock=-1", "Kubernetes"] {
            assert!(said.contains(remedy), "{said}");
        }
    }

    #[test]
    fn the_default_limit_is_enough_and_a_low_soft_limit_is_raised() {
        if start_and_say() {
            return;
        }
        let name = "the_default_limit_is_enough_and_a_low_soft_limit_is_raised";
        let root = is_root();
        for user in [None, Some(NOBODY)] {
            if user.is_some() && !root {
                continue;
            }
            let said = child(name, user, (65536, 8 << 20), (32, 4096));
            assert!(said.contains("said: Ok(())"), "{said}");
            assert_eq!(said.contains("backend: io_uring"), check_io_uring().is_ok(), "{said}");
        }
    }

    #[test]
    fn too_few_open_files_are_refused_with_the_remedy() {
        if start_and_say() {
            return;
        }
        let name = "too_few_open_files_are_refused_with_the_remedy";
        let said = child(name, None, (8 << 20, 8 << 20), (64, 64));
        assert!(said.contains("only 64 files may be open, and 192 are needed"), "{said}");
        assert!(said.contains("LimitNOFILE=1048576"), "{said}");
    }

    #[test]
    fn a_filter_that_forbids_io_uring_is_explained() {
        if start_on(Some(Backend::IoUring)) {
            return;
        }
        let name = "a_filter_that_forbids_io_uring_is_explained";
        let said = child_after(name, None, || fail_call(libc::SYS_io_uring_setup, libc::EPERM));
        assert!(said.contains("io_uring is forbidden"), "{said}");
        assert!(said.contains("kernel.io_uring_disabled=0") && said.contains("seccomp"), "{said}");
    }

    #[test]
    fn cores_start_on_epoll_if_any_call_of_io_uring_fails() {
        if start_and_say() {
            return;
        }
        let name = "cores_start_on_epoll_if_any_call_of_io_uring_fails";
        for call in
            [libc::SYS_io_uring_setup, libc::SYS_io_uring_enter, libc::SYS_io_uring_register]
        {
            for errno in [libc::EPERM, libc::ENOSYS, libc::ENOMEM] {
                let said = child_after(name, None, move || fail_call(call, errno));
                assert!(said.contains("backend: epoll Some("), "{said}");
                assert!(said.contains("said: Ok(())"), "{said}");
            }
        }
    }

    #[test]
    fn a_file_that_reaches_its_size_limit_gives_an_error_on_epoll() {
        if start_on(Some(Backend::Epoll)) {
            let grown = on_one_core(|runtime| async move {
                let folder = tempfile::tempdir().unwrap();
                let (path, length) = (folder.path().join("data"), BlockCount::covering(2 << 20));
                let storage = DirectStorage::create(&runtime, &path, length).await.unwrap();
                storage.grow(length).await.is_ok()
            });
            return println!("has grown: {grown}");
        }
        let name = "a_file_that_reaches_its_size_limit_gives_an_error_on_epoll";
        let said = child_after(name, None, || set(libc::RLIMIT_FSIZE, 1 << 20, 1 << 20));
        assert!(said.contains("has grown: false"), "{said}");
    }

    #[test]
    fn each_misleading_error_has_its_remedy() {
        for (errno, remedy) in [
            (libc::EPERM, "kernel.io_uring_disabled"),
            (libc::EACCES, "seccomp"),
            (libc::ENOSYS, "kernel of version"),
            (libc::ENOMEM, "LimitMEMLOCK=infinity"),
            (libc::EMFILE, "LimitNOFILE"),
        ] {
            let refusal = explain(&io::Error::from_raw_os_error(errno)).expect("explained");
            assert!(refusal.to_string().contains(remedy), "{refusal}");
        }
        assert_eq!(explain(&io::Error::from_raw_os_error(libc::EIO)), None);
    }
}
