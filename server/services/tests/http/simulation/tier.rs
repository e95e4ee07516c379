//! The bucket `cold` at `tier.test`, in memory. Each deployment has its own prefix in it.

use std::cell::RefCell;
use std::collections::BTreeMap;

use basalt_fixture::world::Response;
use basalt_s3::object::copy::parse_range;
use basalt_s3::testing::TestRequest;
use http::HeaderMap;

#[derive(Default)]
pub(super) struct Tier {
    objects: RefCell<BTreeMap<String, Vec<u8>>>,
}

impl Tier {
    pub(super) fn serve(&self, request: &TestRequest, body: Vec<u8>) -> Response {
        let mut objects = self.objects.borrow_mut();
        let (status, body) = match (request.method, objects.get(&request.path)) {
            ("PUT", _) => {
                objects.insert(request.path.clone(), body);
                (200, Vec::new())
            }
            ("DELETE", _) => {
                objects.remove(&request.path);
                (204, Vec::new())
            }
            (_, Some(object)) => {
                let span = parse_range(request.header("range").unwrap()).unwrap();
                (206, object[span.start as usize..span.end as usize].to_vec())
            }
            (_, None) => (404, b"<Error><Code>NoSuchKey</Code></Error>".to_vec()),
        };
        Response { status, headers: HeaderMap::new(), body }
    }

    pub(super) fn lose_one_object(&self) {
        self.objects.borrow_mut().pop_first();
    }

    /// The number of a deployment's chunks. An interrupted check of the tier can leave its probe,
    /// which holds no object data and is not counted.
    pub(super) fn chunks(&self, site: usize) -> usize {
        let prefix = format!("/cold/{site}/");
        let is_chunk = |name: &&String| name.starts_with(&prefix) && !name.contains("/probe-");
        self.objects.borrow().keys().filter(is_chunk).count()
    }
}
