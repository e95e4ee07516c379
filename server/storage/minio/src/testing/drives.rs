//! Drives that reply within the call, unless a test makes them fail.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{pending, ready};
use std::rc::Rc;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use crate::{Drive, DriveError, DriveId, Drives, FileSystem, Reply, Request};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    Online,
    Offline,
    Blank,
    /// Requests never complete.
    Hung,
}

/// Every request and reply passes through its encoding, as it does between nodes.
pub struct TestDrives<F> {
    drives: BTreeMap<DriveId, (Drive<F>, Cell<Health>)>,
    requests: RefCell<Vec<Request>>,
}

impl<F: FileSystem> TestDrives<F> {
    pub fn new(drives: impl IntoIterator<Item = (DriveId, F)>) -> Rc<Self> {
        let online = |(id, files)| (id, (Drive::new(files), Cell::new(Health::Online)));
        Rc::new(Self { drives: drives.into_iter().map(online).collect(), requests: <_>::default() })
    }

    pub fn set_health(&self, drive: DriveId, health: Health) {
        self.drives[&drive].1.set(health);
    }

    /// The requests since the last call.
    pub fn take_requests(&self) -> Vec<Request> {
        self.requests.take()
    }
}

impl<F: FileSystem> Drives for TestDrives<F> {
    fn request(
        &self,
        drive: DriveId,
        request: Request,
    ) -> LocalBoxFuture<'static, Result<Reply, DriveError>> {
        let (drive, health) = &self.drives[&drive];
        let decoded = Request::decode(request.encode()).expect("a request decodes");
        self.requests.borrow_mut().push(request);
        let reply = match health.get() {
            Health::Hung => return pending().boxed_local(),
            Health::Offline => Err(DriveError::Offline("taken offline by the test".into())),
            Health::Blank => Err(DriveError::Blank),
            Health::Online => drive.serve(decoded).map(|reply| {
                let encoded = reply.encode();
                assert!(encoded.len() < 4 << 20, "a reply has {} bytes", encoded.len());
                Reply::decode(encoded).expect("a reply decodes")
            }),
        };
        ready(reply).boxed_local()
    }
}
