//! The resource limits of this process, and the kernel's limit on waiting connections.

use crate::files::SystemFiles;

/// `None` means unlimited or unknown. Only hard limits matter: the server raises its soft limits.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub(crate) open_files: Option<u64>,
    pub(crate) locked_bytes: Option<u64>,
    pub(crate) listen_backlog: Option<u64>,
}

impl Limits {
    pub fn read(files: &SystemFiles) -> Self {
        let table = files.text("proc/self/limits");
        let hard = |name: &str| {
            let row = table.lines().find_map(|line| line.strip_prefix(name))?;
            row.split_whitespace().nth(1)?.parse().ok()
        };
        Self {
            open_files: hard("Max open files"),
            locked_bytes: hard("Max locked memory"),
            listen_backlog: files.number("proc/sys/net/core/somaxconn"),
        }
    }
}
