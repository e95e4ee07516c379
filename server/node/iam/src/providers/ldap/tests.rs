//! Tests against misbehaving LDAP servers. Complete sign-ins are tested with the STS API.

use std::io;
use std::net::Ipv4Addr;

use basalt_encoding::fuzz::run;
use basalt_engine::seam::Clock;
use basalt_engine::sim::Simulation;
use basalt_transport::outbound::RawConnection;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::message::MESSAGE_BYTES_MAX;
use super::*;

const ENUMERATED: u8 = 0x0a;
const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// Says these bytes, and then nothing more.
struct ScriptedConnection(Option<Vec<u8>>);

impl RawConnection for ScriptedConnection {
    fn send<'a>(&'a mut self, _: &'a [u8]) -> LocalBoxFuture<'a, io::Result<()>> {
        async { Ok(()) }.boxed_local()
    }
    fn receive(&mut self) -> LocalBoxFuture<'_, io::Result<Bytes>> {
        let next = Bytes::from(self.0.take().unwrap_or_default());
        async { Ok(next) }.boxed_local()
    }
    fn secure(self: Box<Self>) -> LocalBoxFuture<'static, io::Result<Box<dyn RawConnection>>> {
        async { Ok(self as Box<dyn RawConnection>) }.boxed_local()
    }
}

/// With a length of four bytes, as Active Directory writes it.
fn element(tag: u8, contents: &[u8]) -> Vec<u8> {
    let length = u32::try_from(contents.len()).expect("it is short").to_be_bytes();
    [&[tag, 0x84][..], &length, contents].concat()
}

fn envelope(id: u8, contents: &[u8]) -> Vec<u8> {
    element(0x30, &[&[2, 1, id], contents].concat())
}

/// A result whose diagnostic message is not UTF-8.
fn outcome(tag: u8, code: u16) -> Vec<u8> {
    let code = match code.to_be_bytes() {
        [0, low] => vec![ENUMERATED, 1, low],
        [high, low] => vec![ENUMERATED, 2, high, low],
    };
    element(tag, &[&code[..], b"\x04\x00\x04\x01\xe4"].concat())
}

fn message(id: u8, tag: u8, code: u16) -> Vec<u8> {
    envelope(id, &outcome(tag, code))
}

fn entry(id: u8, dn: &[u8]) -> Vec<u8> {
    envelope(id, &element(0x64, &[element(4, dn), element(0x30, b"")].concat()))
}

/// Ends a page of a search; this cookie names the next one.
fn page_end(id: u8, cookie: &[u8]) -> Vec<u8> {
    let value = element(0x30, &[&[2, 1, 0][..], &element(4, cookie)].concat());
    let control =
        element(0x30, &[element(4, b"1.2.840.113556.1.4.319"), element(4, &value)].concat());
    envelope(id, &[outcome(0x65, 0), element(0xa0, &control)].concat())
}

/// How many entries a search finds in these responses.
fn found(responses: &[Vec<u8>]) -> Result<Option<usize>, String> {
    let mut conversation = speaking(responses.concat());
    let search = conversation.search("dc=x", Scope::Subtree, every(), &[]);
    let found = search.now_or_never().expect("nothing waits");
    found.map(|found| found.map(|all| all.len())).map_err(|error| error.to_string())
}

fn speaking(bytes: Vec<u8>) -> LdapSession {
    LdapSession::new(Box::new(ScriptedConnection(Some(bytes))), Progress::default())
}

/// Whether somebody with this password is let in.
fn knows(answer: Vec<u8>, password: &str) -> Option<bool> {
    speaking(answer).knows("uid=ann", password).now_or_never().expect("nothing waits").ok()
}

#[test]
fn only_a_successful_bind_with_a_password_authenticates() {
    assert_eq!(knows(message(1, 0x61, 0), "word"), Some(true));
    // A known class: a directory that lets in who gives no password.
    assert_eq!(knows(message(1, 0x61, 0), ""), Some(false));
    for code in [1, 10, 14, 19, 49, 53, 256] {
        assert_eq!(knows(message(1, 0x61, code), "word"), Some(false), "{code}");
    }
    assert_eq!(knows(message(2, 0x61, 0), "word"), None, "of another question");
    assert_eq!(knows(message(1, 0x65, 0), "word"), None, "of another kind");
    assert_eq!(knows(Vec::new(), "word"), None);
}

/// A known class: what stood behind the plain answer was believed as if it had come over TLS.
#[test]
fn starttls_fails_if_it_is_refused_or_followed_by_plaintext() {
    let begins = |bytes| speaking(bytes).start_tls().now_or_never().expect("nothing waits").is_ok();
    assert!(begins(message(1, 0x78, 0)));
    assert!(!begins([message(1, 0x78, 0), message(2, 0x61, 0)].concat()));
    assert!(!begins(message(1, 0x78, 2)), "it is refused, and nothing goes on in the clear");
}

#[test]
fn a_search_returns_all_pages_or_fails() {
    let first = [entry(1, b"cn=a"), page_end(1, b"next")].concat();
    let pages = [first.clone(), page_end(2, b"last"), entry(3, b"cn=b"), page_end(3, b"")];
    assert_eq!(found(&pages), Ok(Some(2)));
    assert_eq!(found(&[entry(1, b"cn=a"), message(1, 0x65, 0)]), Ok(Some(1)), "without paging");
    assert_eq!(found(&[message(1, 0x65, 32)]), Ok(None));
    // A part of the groups could lack the one whose policy denies.
    for code in [4, 11, 32] {
        let refused = found(&[first.clone(), message(2, 0x65, code)]).expect_err("incomplete");
        assert!(refused.contains(&format!("result code {code}")), "{refused}");
    }
    assert!(found(&[first]).is_err(), "the connection ends between pages");
}

#[test]
fn responses_have_limits() {
    let is_refused = |responses: &[Vec<u8>], words: &str| {
        let refused = found(responses).expect_err(words);
        assert!(refused.contains(words), "{refused}");
    };
    let done = message(1, 0x65, 0);
    let entries = |count| [entry(1, b"cn=a").repeat(count), done.clone()];
    assert_eq!(found(&entries(10_000)), Ok(Some(10_000)));
    is_refused(&entries(10_001), "10000 entries");
    let sized = |bytes: usize| entry(1, &vec![b'a'; bytes - entry(1, b"").len()]);
    assert_eq!(found(&[sized(MESSAGE_BYTES_MAX), done.clone()]), Ok(Some(1)));
    is_refused(&[sized(MESSAGE_BYTES_MAX + 1)[..10].to_vec()], "4194304 bytes");
    let search = |more| {
        let last = sized(MESSAGE_BYTES_MAX - done.len() + more);
        [sized(MESSAGE_BYTES_MAX).repeat(3), last, done.clone()]
    };
    assert_eq!(found(&search(0)), Ok(Some(4)));
    is_refused(&search(1), "16777216 bytes");
    is_refused(&[vec![0x30, 0x80]], "not valid LDAP");
    let nested = [[0x24, 0x80].repeat(100_000), [0, 0].repeat(100_000)].concat();
    is_refused(&[envelope(1, &element(0x64, &nested))], "not valid LDAP");
}

#[test]
fn corrupted_responses_authenticate_only_with_a_success_code() {
    let refused = message(1, 0x61, 49);
    let found = [entry(1, b"uid=ann,dc=x"), page_end(1, b"next"), page_end(2, b"")].concat();
    run("answers of directories", |chance| {
        let bytes = chance.spoiled(&[&refused, &found], &["\0", "\u{1}", "0", "a", "\n", "\u{7f}"]);
        let is_success = |three: &[u8]| three == [ENUMERATED, 1, 0];
        if knows(bytes.clone(), "word") == Some(true) {
            assert!(bytes.windows(3).any(is_success), "{bytes:x?}");
        }
        let filter = Filter::parse("(uid=%s)").expect("good").with(User { name: "", dn: "" });
        let mut conversation = speaking(bytes);
        let _ = conversation.search("dc=x", Scope::Subtree, filter, &["uid"]).now_or_never();
    });
}

#[test]
fn invalid_ldap_settings_are_refused() {
    let decide = |pairs: &[(&str, &str)]| {
        let usual = [
            ("SERVER_ADDR", "ldap.corp"),
            ("USER_DN_SEARCH_BASE_DN", "ou=a,dc=x;ou=b,dc=x"),
            ("USER_DN_SEARCH_FILTER", "(uid=%s)"),
        ];
        let named = |(name, value): &(&str, &str)| {
            (format!("MINIO_IDENTITY_LDAP_{name}").into(), (*value).into())
        };
        let all = usual.iter().chain(pairs).map(named);
        let environment = Environment::load(all).expect("an environment");
        Directory::decide(&environment).map_err(|refusal| refusal.cause)
    };
    let usual = decide(&[]).expect("good").expect("switched on");
    assert_eq!((usual.to.port, usual.to.is_secure, usual.people.bases.len()), (636, true, 2));
    let plain = decide(&[("SERVER_ADDR", "[::1]:389"), ("SERVER_INSECURE", "on")]);
    let plain = plain.expect("good").expect("switched on");
    assert_eq!((&plain.to.host[..], plain.to.port, plain.to.is_secure), ("::1", 389, false));
    let later = decide(&[("SERVER_STARTTLS", "on")]).expect("good").expect("switched on");
    assert!(later.starts_tls && !later.to.is_secure);
    assert_eq!(decide(&[("ENABLE", "off")]), Ok(None));
    assert_eq!(decide(&[("SERVER_ADDR", " ")]), Ok(None));
    for (pair, cause) in [
        (("SERVER_ADDR", "ldap://corp"), "server_addr"),
        (("SERVER_INSECURE", "perhaps"), "perhaps"),
        (("USER_DN_SEARCH_BASE_DN", "people"), "people"),
        (("USER_DN_SEARCH_FILTER", "(uid=ann)"), "user search is not fully configured"),
        (("USER_DN_SEARCH_FILTER", "uid=%s"), "parenthesis"),
    ] {
        let refused = decide(&[pair]).expect_err(cause);
        assert!(refused.contains(cause), "{cause}: {refused}");
    }
}

/// Whoever guesses waits, for each guess and for the others of the same name.
#[test]
fn failed_sign_ins_are_delayed_and_do_not_reveal_whether_the_user_exists() {
    let simulation = Simulation::new(1);
    let runtime = simulation.group();
    let directory = super::testing::TestDirectory::default();
    directory.set(vec![("uid=ann,dc=test", "ann's word", vec![("uid", "ann")])]);
    let dialing = directory.clone();
    let dialer: Dialer = Rc::new(move |to| std::future::ready(dialing.connect(&to)).boxed_local());
    let client = Client::new(runtime.clone().into(), dialer);
    let environment = Environment::of(&[
        ("MINIO_IDENTITY_LDAP_SERVER_ADDR", "directory.test"),
        ("MINIO_IDENTITY_LDAP_LOOKUP_BIND_DN", super::testing::ACCOUNT.0),
        ("MINIO_IDENTITY_LDAP_LOOKUP_BIND_PASSWORD", super::testing::ACCOUNT.1),
        ("MINIO_IDENTITY_LDAP_USER_DN_SEARCH_BASE_DN", "dc=test"),
        ("MINIO_IDENTITY_LDAP_USER_DN_SEARCH_FILTER", "(uid=%s)"),
    ]);
    let settings = Directory::decide(&environment).expect("good").expect("switched on");
    simulation.block_on(&runtime.clone(), async move {
        let began = runtime.now();
        let (one, other, nobody) = futures_util::join!(
            client.authenticate(&settings, ("ann", "guess"), HERE),
            client.authenticate(&settings, ("ANN", "another"), HERE),
            client.authenticate(&settings, ("nobody", "guess"), HERE),
        );
        assert_eq!(one, other);
        assert_eq!(one, nobody, "who is not there is told the same");
        assert_eq!(runtime.now().since(began).as_millis(), 2000);
        let began = runtime.now();
        let ann = client.authenticate(&settings, ("Ann", "ann's word"), HERE).await;
        let ann = ann.expect("it is hers");
        // A known class: a denial for one spelling of a name, and a sign-in by another.
        assert!(matches!(&ann.source, Source::Ldap { user, .. } if user == "ann"), "{ann:?}");
        let taken = || runtime.now().since(began).as_millis();
        assert_eq!((&ann.name[..], taken()), ("uid=ann,dc=test", 0));
        let there = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
        futures_util::join!(
            async {
                client.authenticate(&settings, ("ann", "guess"), there).await.expect_err("wrong")
            },
            async {
                let own = client.authenticate(&settings, ("ann", "ann's word"), HERE).await;
                assert!(own.is_ok() && taken() == 0, "others do not hold her up");
            },
        );
    });
}

/// Gives out the responses of another connection in pieces, each after a pause.
struct SlowConnection {
    inner: Box<dyn RawConnection>,
    runtime: RuntimeHandle,
    pause: Duration,
    piece_bytes: usize,
    unread: Bytes,
}

impl RawConnection for SlowConnection {
    fn send<'a>(&'a mut self, bytes: &'a [u8]) -> LocalBoxFuture<'a, io::Result<()>> {
        self.inner.send(bytes)
    }
    fn receive(&mut self) -> LocalBoxFuture<'_, io::Result<Bytes>> {
        Box::pin(async move {
            self.runtime.sleep(self.pause).await;
            if self.unread.is_empty() {
                self.unread = self.inner.receive().await?;
            }
            Ok(self.unread.split_to(self.piece_bytes.min(self.unread.len())))
        })
    }
    fn secure(self: Box<Self>) -> LocalBoxFuture<'static, io::Result<Box<dyn RawConnection>>> {
        async { Ok(self as Box<dyn RawConnection>) }.boxed_local()
    }
}

#[test]
fn a_slow_directory_is_waited_for_unless_it_stalls_or_trickles() {
    let long_name = &*format!("cn={},dc=test", "a".repeat(100_000)).leak();
    let environment = Environment::of(&[
        ("MINIO_IDENTITY_LDAP_SERVER_ADDR", "directory.test"),
        ("MINIO_IDENTITY_LDAP_LOOKUP_BIND_DN", super::testing::ACCOUNT.0),
        ("MINIO_IDENTITY_LDAP_LOOKUP_BIND_PASSWORD", super::testing::ACCOUNT.1),
        ("MINIO_IDENTITY_LDAP_USER_DN_SEARCH_BASE_DN", "dc=test"),
        ("MINIO_IDENTITY_LDAP_USER_DN_SEARCH_FILTER", "(uid=%s)"),
    ]);
    let signs_in = |dn, seconds, piece_bytes| {
        let simulation = Simulation::new(1);
        let (group, directory) = (simulation.group(), super::testing::TestDirectory::default());
        directory.set(vec![(dn, "word", vec![("uid", "ann")])]);
        let (runtime, pause) = (RuntimeHandle::from(group.clone()), Duration::from_secs(seconds));
        let dialer: Dialer = Rc::new(move |to| {
            let (inner, runtime) = (directory.connect(&to).expect("reachable"), runtime.clone());
            let slow = SlowConnection { inner, runtime, pause, piece_bytes, unread: Bytes::new() };
            std::future::ready(Ok(Box::new(slow) as Box<dyn RawConnection>)).boxed_local()
        });
        let client = Client::new(group.clone().into(), dialer);
        let settings = Directory::decide(&environment).expect("good").expect("switched on");
        let outcome = async move { client.authenticate(&settings, ("ann", "word"), HERE).await };
        match simulation.block_on(&group, outcome) {
            Err(Error::Unanswered(reason)) if reason.contains("timed out") => false,
            outcome => outcome.map(|_| true).expect("no other error"),
        }
    };
    assert!(signs_in("uid=ann,dc=test", 3, 2000), "several slow responses");
    assert!(signs_in(long_name, 1, 2000), "one long response");
    assert!(!signs_in(long_name, 1, 100), "a trickle");
    assert!(!signs_in("uid=ann,dc=test", 30, 2000), "a stall");
}
