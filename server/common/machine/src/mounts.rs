//! The mount table of this process.

use std::path::{Path, PathBuf};

use crate::files::SystemFiles;

#[derive(Clone, Debug)]
pub struct Mount {
    /// The directory of the file system that appears at `point`.
    pub(crate) root: PathBuf,
    pub(crate) point: PathBuf,
    pub(crate) file_system: String,
    options: String,
}

impl Mount {
    /// The mount that holds `path`, which must be canonical.
    pub fn containing(files: &SystemFiles, path: &Path) -> Option<Self> {
        let above =
            Self::read_all(files).into_iter().filter(|mount| path.starts_with(&mount.point));
        // Of several mounts on one point this returns the last, which hides the others.
        above.max_by_key(|mount| mount.point.as_os_str().len())
    }

    pub(crate) fn read_all(files: &SystemFiles) -> Vec<Self> {
        files.text("proc/self/mountinfo").lines().filter_map(Self::parse).collect()
    }

    fn parse(line: &str) -> Option<Self> {
        let (mount, superblock) = line.split_once(" - ")?;
        let (mut mount, mut superblock) = (mount.split(' ').skip(3), superblock.split(' '));
        Some(Self {
            root: unescape(mount.next()?),
            point: unescape(mount.next()?),
            file_system: superblock.next()?.to_owned(),
            options: format!("{},{}", mount.next()?, superblock.nth(1)?),
        })
    }

    /// Whether it is an anonymous volume of Docker or Podman, or a Kubernetes `emptyDir`. Only the
    /// name of its directory on the host shows that.
    pub fn is_temporary_volume(&self) -> bool {
        let is_id = |name: &str| name.len() == 64 && name.bytes().all(|it| it.is_ascii_hexdigit());
        let root = self.root.to_string_lossy();
        matches!(Vec::from_iter(root.split('/'))[..], [.., id, "_data"] if is_id(id))
            || root.contains("/volumes/kubernetes.io~empty-dir/")
    }

    pub(crate) fn has_option(&self, name: &str) -> bool {
        self.options.split(',').any(|option| option == name)
    }
}

fn unescape(path: &str) -> PathBuf {
    let escapes = [(r"\040", " "), (r"\011", "\t"), (r"\012", "\n"), (r"\134", r"\")];
    escapes.iter().fold(path.to_owned(), |path, (code, plain)| path.replace(code, plain)).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anonymous_volumes_and_empty_dirs_are_temporary() {
        for (root, is_temporary) in [
            (format!("/var/lib/docker/volumes/{}/_data", "3f".repeat(32)), true),
            ("/var/lib/kubelet/pods/7/volumes/kubernetes.io~empty-dir/data".to_owned(), true),
            ("/var/lib/docker/volumes/objects/_data".to_owned(), false),
            ("/".to_owned(), false),
        ] {
            let mount = Mount::parse(&format!("9 8 254:0 {root} /data rw - ext4 /dev/vda rw"));
            assert_eq!(mount.unwrap().is_temporary_volume(), is_temporary, "{root}");
        }
    }
}
