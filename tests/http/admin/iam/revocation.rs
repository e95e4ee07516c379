//! Tests that revoking a permission also affects requests in progress.

use std::time::Duration;

use basalt_encoding::admin::encryption;
use basalt_fixture::admin::request;
use basalt_s3::testing::{Pipe, TestRequest, sha256_hex};

use super::*;

const DISABLE: (&str, &str) = ("PUT", "set-user-status?accessKey=ann&status=disabled");

fn begin(world: &World, signer: Signer, call: (&'static str, &str), body: &Value) -> (Pipe, u8) {
    let body = encryption::encrypt_admin_body_fast(signer.1, body.to_string().as_bytes());
    hold(world, request(signer, call, &body).wire(&body))
}

/// Sends all of a request but its last byte, which is given out.
fn hold(world: &World, mut wire: Vec<u8>) -> (Pipe, u8) {
    let (pipe, last) = (world.connect(), wire.pop().expect("it is long"));
    pipe.send(&wire);
    (pipe, last)
}

fn end(world: &World, (pipe, last): (Pipe, u8)) -> u16 {
    pipe.send(&[last]);
    world.end(pipe).status
}

#[test]
fn a_request_with_a_delayed_body_does_not_keep_a_revoked_permission() {
    let world = filled();
    add_user(&world, ROOT, ANN).is_done();
    attach(&world, ROOT, ("user", "ann"), "consoleAdmin").is_done();
    let admin = json!({"policies": ["consoleAdmin"], "user": "ann"});
    let held = begin(&world, ANN, ("POST", "idp/builtin/policy/attach"), &admin);
    put_sealed(&world, ROOT, ("POST", "idp/builtin/policy/detach"), &admin).is_done();
    assert_eq!(end(&world, held), 403);
    is(read(&world, ANN), DENIED);
}

#[test]
fn a_delayed_assume_role_fails_after_the_secret_has_changed() {
    let world = filled();
    add_user(&world, ROOT, ANN).is_done();
    let body = b"Action=AssumeRole&Version=2011-06-15";
    let form = TestRequest::new("POST", "/", &sha256_hex(body)).by(ANN).for_tokens();
    let wire = form.with("content-type", "application/x-www-form-urlencoded").sign().wire(body);
    assert_eq!(end(&world, hold(&world, wire.clone())), 200);
    let held = hold(&world, wire);
    add_user(&world, ROOT, ("ann", "chosen-by-root")).is_done();
    assert_eq!(end(&world, held), 403);
}

/// For a moment cores let in whom the drives do not know any more.
#[test]
fn a_user_cannot_undo_a_revocation_by_changing_its_own_secret() {
    const AGAIN: Signer = ("ann", "her-own-choice");
    let reset = json!({"secretKey": "chosen-by-root", "status": "enabled"}).to_string();
    for (call, body) in [
        (DISABLE, Vec::new()),
        (("DELETE", "remove-user?accessKey=ann"), Vec::new()),
        (
            ("PUT", "add-user?accessKey=ann"),
            encryption::encrypt_admin_body_fast(SECRET, reset.as_bytes()),
        ),
    ] {
        // The other core is that of a second server over the same drives.
        let world = filled();
        let other = world.beside();
        add_user(&world, ROOT, ANN).is_done();
        let own = json!({"secretKey": AGAIN.1, "status": "enabled"});
        let held = begin(&other, ANN, ("PUT", "add-user?accessKey=ann"), &own);
        world.simulation.run_for(Duration::from_millis(20));
        let shutting_out = world.connect();
        shutting_out.send(&request(ROOT, call, &body).wire(&body));
        world.simulation.run_for(Duration::from_millis(150));
        assert_eq!(end(&other, held), 403, "{call:?}");
        assert_eq!(world.end(shutting_out).status, 200);
        assert_ne!(read(&world, AGAIN).1, DENIED.1, "after {call:?} she is somebody");
    }
}

#[test]
fn a_stream_stops_when_its_permission_is_revoked() {
    for path in ["trace?s3=true", "metrics?types=1"] {
        let world = filled();
        add_user(&world, ROOT, ANN).is_done();
        attach(&world, ROOT, ("user", "ann"), "diagnostics").is_done();
        let pipe = world.connect();
        pipe.send(&request(ANN, ("GET", path), b"").wire(b""));
        let is_shown = || {
            drop(pipe.receive());
            world.simulation.run_for(Duration::from_secs(1));
            is(read(&world, ROOT), FOUND);
            world.simulation.run_for(Duration::from_secs(2));
            pipe.receive().contains('{')
        };
        assert!(is_shown(), "{path}");
        send(&world, ROOT, DISABLE, b"").is_done();
        assert!(!is_shown(), "{path}");
    }
}
