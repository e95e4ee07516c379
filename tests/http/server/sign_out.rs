//! Signing out of the console.

use std::time::Duration;

use basalt_fixture::world::{World, world};
use basalt_http::console::sign_out::{RETRY_AFTER, SESSIONS_MAX};
use basalt_s3::testing::{ACCESS, CAROL, SECRET, TestRequest};

/// A browser, or whoever has copied both halves of its session.
struct Browser {
    token: String,
    cookie: String,
}

impl Browser {
    fn sign_in(world: &World, (name, secret): (&str, &str), number: usize) -> Self {
        let mut browser = Self { token: format!("{number:064x}"), cookie: String::new() };
        let shown = serde_json::json!({"name": name, "secret": secret}).to_string();
        let answer = world.send_to_console(&browser.request("POST", "session"), shown.as_bytes());
        browser.cookie = answer.header("set-cookie").split(';').next().expect("one").to_owned();
        browser
    }

    fn request(&self, method: &'static str, call: &str) -> TestRequest {
        TestRequest::new(method, &format!("/api/{call}"), "")
            .with("x-console-token", &self.token)
            .with("cookie", &self.cookie)
    }

    fn sign_out(&self, world: &World) {
        assert_eq!(world.send_to_console(&self.request("DELETE", "session"), b"").status, 200);
    }

    fn is_accepted(&self, world: &World) -> bool {
        let status = world.send_to_console(&self.request("POST", "check"), b"{}").status;
        assert!(matches!(status, 200 | 401), "{status}");
        status == 200
    }
}

#[test]
fn signing_out_ends_that_session_on_every_node_and_no_other_session() {
    let world = world();
    let other_node = world.beside();
    for user in [(ACCESS, SECRET), CAROL] {
        let [leaving, staying] = [1, 2].map(|number| Browser::sign_in(&world, user, number));
        assert!(leaving.is_accepted(&other_node));
        leaving.sign_out(&world);
        assert!(!leaving.is_accepted(&world) && !leaving.is_accepted(&other_node));
        assert!(staying.is_accepted(&world) && staying.is_accepted(&other_node));
    }
}

#[test]
fn root_signs_out_while_drives_are_offline() {
    let world = world();
    (0..3).for_each(|drive| world.lose(drive));
    let root = Browser::sign_in(&world, (ACCESS, SECRET), 1);
    assert!(root.is_accepted(&world));
    root.sign_out(&world);
    assert!(!root.is_accepted(&world));
    world.recover();
    world.simulation.run_for(2 * RETRY_AFTER);
    assert!(!root.is_accepted(&world.beside()));
}

#[test]
fn a_full_record_forgets_no_sign_out_and_blocks_no_later_session() {
    let world = world();
    let sign_in = |number| {
        world.simulation.run_for(Duration::from_secs(1));
        Browser::sign_in(&world, CAROL, number)
    };
    let oldest = sign_in(0);
    let browsers: Vec<Browser> = (1..=SESSIONS_MAX + 1).map(sign_in).collect();
    browsers[..SESSIONS_MAX].iter().for_each(|browser| browser.sign_out(&world));
    assert!(oldest.is_accepted(&world));
    browsers[SESSIONS_MAX].sign_out(&world);
    assert!(!browsers.iter().chain([&oldest]).any(|browser| browser.is_accepted(&world)));
    assert!(sign_in(1000).is_accepted(&world));
}
