//! The events that replication emits at its source and at its target.

use super::*;

/// Returns a function that takes the name and version ID of each new event of `site`.
fn subscribe(sites: &Rc<Sites>, site: usize, name: &str) -> impl Fn() -> Value + use<> {
    let (world, events) = (&sites.worlds[site], Rc::new(RefCell::new(Vec::new())));
    let (sites, received) = (Rc::downgrade(sites), Rc::clone(&events));
    world.connect_to(move |request| {
        if request.to.host() != Some("hook.example") {
            return sites.upgrade()?.answer(request);
        }
        let event: Value = serde_json::from_slice(&request.body).expect("JSON");
        let id = &event["Records"][0]["s3"]["object"]["versionId"];
        received.borrow_mut().push(json!([event["EventName"], id]));
        let (headers, body) = Default::default();
        Some(outbound::Response { status: http::StatusCode::OK, headers, body })
    });
    world.adjust(&[("MINIO_NOTIFY_WEBHOOK_ENDPOINT_hook", "http://hook.example")]);
    world.start_event_delivery();
    let rules = format!(
        "<NotificationConfiguration><QueueConfiguration><Event>{name}</Event>\
         <Queue>arn:minio:sqs::hook:webhook</Queue></QueueConfiguration></NotificationConfiguration>"
    );
    assert_eq!(world.ask("PUT", "/bucket?notification", &[], rules.as_bytes()).status, 200);
    move || events.take().into()
}

#[test]
fn a_version_reports_its_first_failure_its_arrival_and_its_delete() {
    const COMPLETED: &str = "s3:Replication:OperationCompletedReplication";
    let sites = Sites::new(2);
    let here = &sites.worlds[0];
    replicate(here, 1, REMOVALS);
    let at_source = subscribe(&sites, 0, "s3:Replication:*");
    let at_target = subscribe(&sites, 1, "s3:ObjectCreated:*");
    start_sender(here);

    sites.down.set(Some(1));
    let id = put(here, "key", &[], b"data");
    sites.pass(30);
    assert_eq!(at_source(), json!([["s3:Replication:OperationFailedReplication", id]]));

    sites.down.set(None);
    sites.pass(90);
    assert_eq!(at_source(), json!([[COMPLETED, id]]));
    assert_eq!(at_target(), json!([["s3:ObjectCreated:Put", id]]));

    assert_eq!(here.ask("DELETE", &format!("/bucket/key?versionId={id}"), &[], b"").status, 204);
    sites.pass(30);
    assert_eq!(at_source(), json!([[COMPLETED, id]]));
}
