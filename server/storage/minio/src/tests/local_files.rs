//! A drive in a real directory: paths stay inside it, and a missing drive is not an empty one.
#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]

use std::fs;
use std::os::unix::fs::symlink;

use super::{BUCKET, Fixture, list_all, query, run};
use crate::testing::{Put, TestDrives, keys, layout, plain_layout};
use crate::{Deployment, Drive, DriveError, DriveId, Entry, Error, LocalFiles, Reply, Request};

fn read(path: &str) -> Request {
    Request::Read { path: path.to_owned().into(), inline: None, offset: 1, length: 100 }
}

#[test]
fn no_path_leaves_the_drive() {
    for layout in [plain_layout(), layout(&[(1, 1)])] {
        let directory = tempfile::tempdir().unwrap();
        let [real, link, other] = ["real", "link", "other"].map(|name| directory.path().join(name));
        let mut fixture = Fixture::new(layout.clone());
        let written = fixture.put(Put::new("data"));
        fixture.generator.write_to(&[&real]).unwrap();
        fixture.generator.write_to(&[&other]).unwrap();
        symlink(&real, &link).unwrap();
        symlink(&other, real.join("bucket/out")).unwrap();
        let drive = Drive::new(LocalFiles::new(link.clone()));
        for start in ["../other", "bucket/out", other.to_str().unwrap()] {
            assert!(drive.serve(read(&format!("{start}/.minio.sys/format.json"))).is_err());
        }
        let drives = TestDrives::new([(DriveId { set: 0, position: 0 }, LocalFiles::new(link))]);
        let deployment = Deployment::new(layout, drives, keys());
        let lookup = |key: &str| run(deployment.lookup(BUCKET, key.as_bytes()));
        assert_eq!(lookup("key").unwrap().versions[0].time_ns, written.time_ns);
        for key in ["../../other/bucket/key", "./key", "/key", "key/", "", "a\0", &"a".repeat(300)]
        {
            assert!(lookup(key).unwrap().files.is_empty(), "{key}");
        }
        assert!(matches!(lookup("out/bucket/key"), Err(Error::Unsupported(_))));
        let listed = list_all(&deployment, query(BUCKET, 9));
        assert!(matches!(
            listed[..],
            [Entry::Key(_, Ok(_)), Entry::Key(_, Err(Error::Unsupported(_)))]
        ));
    }
}

#[test]
fn only_a_formatted_drive_reports_absence() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("drive");
    let drive = Drive::new(LocalFiles::new(root.clone()));
    assert!(matches!(drive.serve(read("a")), Err(DriveError::Offline(_))));
    Fixture::one_set(1).generator.write_to(&[&root]).unwrap();
    assert_eq!(drive.serve(read("a")), Ok(Reply::Read(None)));
    fs::remove_dir_all(&root).unwrap();
    assert!(matches!(drive.serve(read("a")), Err(DriveError::Offline(_))));
    fs::create_dir(&root).unwrap();
    assert_eq!(drive.serve(read("a")), Err(DriveError::Blank));
}
