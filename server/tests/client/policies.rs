//! Imported documents lose no member, and private data stays private.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use basalt_harness::{SECRET, USER, text};
use serde_json::{Value, json};

use crate::shell::Shell;

fn with_bucket() -> Shell {
    let shell = Shell::with_server();
    shell.ok("basalt mb s/bucket");
    shell
}

fn save(shell: &Shell, document: impl ToString) {
    fs::write(shell.path("document"), document.to_string()).unwrap();
}

fn set_policy(shell: &Shell, statements: &[Value]) {
    save(shell, json!({ "Version": "2012-10-17", "Statement": statements }));
    shell.ok("basalt anonymous set-json document s/bucket");
}

fn statement(effect: &str, actions: &[&str], resources: &[&str]) -> Value {
    let resources = Vec::from_iter(resources.iter().map(|it| format!("arn:aws:s3:::{it}")));
    json!({ "Effect": effect, "Principal": "*", "Action": actions, "Resource": resources })
}

/// `object` with the members of `more` in place of its own. `null` removes a member.
fn changed(mut object: Value, more: Value) -> Value {
    let members = object.as_object_mut().unwrap();
    members.extend(more.as_object().unwrap().clone());
    members.retain(|_, value| !value.is_null());
    object
}

fn rules(more: Value) -> Value {
    let rule = json!({ "ID": "r", "Status": "Enabled", "Expiration": { "Days": 1 } });
    json!({ "Rules": [changed(rule, more)] })
}

fn permission(shell: &Shell, target: &str) -> String {
    let said = shell.ok(&format!("basalt --json anonymous get {target}"));
    serde_json::from_str::<Value>(&said).unwrap()["permission"].as_str().unwrap().to_owned()
}

/// Sets the alias `other` to a store that has one answer to every GET, and one to all other requests.
#[expect(clippy::disallowed_methods, reason = "real sockets need real threads")]
fn other_store(shell: &Shell, read: String, (status, written): (u16, &'static str)) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let lines = (&mut stream).lines().map_while(Result::ok);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
            let (status, body) = match head.first() {
                Some(line) if line.contains("location") => (200, "<LocationConstraint/>"),
                Some(line) if line.starts_with("GET") => (200, &*read),
                _ => (status, written),
            };
            let length = body.len();
            let head =
                format!("HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {length}");
            stream.get_mut().write_all(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();
            // Closing with an unread body would reset the connection.
            stream.get_ref().shutdown(std::net::Shutdown::Write).unwrap();
            let _ = std::io::copy(&mut stream, &mut std::io::sink());
        }
    });
    shell.ok(&format!("basalt alias set other http://{address} {USER} '{SECRET}' --api s3v4"));
}

#[test]
fn an_imported_rule_keeps_every_condition() {
    let shell = with_bucket();
    let tag = json!({ "Key": "k", "Value": "v" });
    let cases = [
        (json!({ "filter": { "PREFIX": "tmp/" } }), json!({ "Prefix": "tmp/" })),
        (
            json!({ "Filter": { "and": { "prefix": "a", "tags": [{ "key": "k", "value": "v" }] } } }),
            json!({ "And": { "Prefix": "a", "Tags": [tag] } }),
        ),
        (
            json!({ "Prefix": "a", "Filter": { "Tag": tag, "ObjectSizeLessThan": 9 } }),
            json!({ "And": { "Prefix": "a", "Tags": [tag], "ObjectSizeLessThan": 9 } }),
        ),
        // As earlier releases of `mc` export a rule.
        (
            json!({
                "Filter": { "And": {}, "Prefix": "a", "Tag": {} }, "NoncurrentVersionExpiration": {},
                "Expiration": { "Date": "0001-01-01T00:00:00Z", "Days": 1 },
            }),
            json!({ "Prefix": "a" }),
        ),
    ];
    for (given, filter) in cases {
        save(&shell, rules(given));
        for import in ["cat document", "basalt ilm rule export s/bucket"] {
            let said = shell.ok(&format!("{import} | basalt ilm rule import s/bucket 2>&1"));
            assert!(!said.contains("warning"), "{said}");
            let exported: Value =
                serde_json::from_str(&shell.ok("basalt ilm rule export s/bucket")).unwrap();
            assert_eq!(exported, rules(json!({ "Filter": filter })));
        }
    }
}

#[test]
fn a_flaw_in_a_rule_is_named_before_anything_is_sent() {
    let shell = Shell::new(None);
    other_store(&shell, "<LifecycleConfiguration/>".to_owned(), (200, ""));
    let cases = [
        (rules(json!({ "Filter": "tmp/" })), "`Rules[0].Filter` must be an object"),
        (rules(json!({ "Fliter": { "Prefix": "a" } })), "unknown member `Fliter`"),
        (rules(json!({ "Filter": { "And": { "Tag": [] } } })), "unknown member `Tag`"),
        (rules(json!({ "Filter": { "Prefix": ["a"] } })), "`Rules[0].Filter.Prefix` must be"),
        (rules(json!({ "Filter": { "Prefix": "a" }, "filter": {} })), "`Filter` twice"),
        (rules(json!({ "Filter": { "Prefix": "a" }, "Prefix": "b" })), "values for `Prefix`"),
        (rules(json!({ "Filter": { "Tag": { "Value": "v" } } })), "no `Key`"),
        (rules(json!({ "Filter": { "ObjectSizeLessThan": 0 } })), "`ObjectSizeLessThan`"),
        (rules(json!({ "Expiration": { "Days": 1.5 } })), "`Rules[0].Expiration.Days` must be"),
        (rules(json!({ "Expiration": { "Days": 0 } })), "`Expiration.Days` must be above"),
        (rules(json!({ "Expiration": { "Date": "soon" } })), "`Expiration.Date`"),
        (rules(json!({ "Expiration": {} })), "no action"),
        (rules(json!({ "Transition": { "Days": 1 } })), "`StorageClass`"),
        (rules(json!({ "Status": "on" })), "`Status`"),
        (changed(rules(json!({})), json!({ "Prefix": "a" })), "unknown member `Prefix`"),
    ];
    let repeated =
        rules(json!({ "Prefix": "a" })).to_string().replace(r#""a""#, r#""a","Prefix":"""#);
    let cases = cases.map(|(document, part)| (document.to_string(), part));
    for (document, part) in cases.into_iter().chain([(repeated, "`Prefix` occurs twice")]) {
        save(&shell, document);
        shell.fails("basalt ilm rule import other/bucket < document", 1, part);
    }
}

#[test]
fn refused_or_dropped_lifecycle_rules_are_reported_without_mentioning_xml() {
    let shell = Shell::new(None);
    save(&shell, rules(json!({ "AbortIncompleteMultipartUpload": { "DaysAfterInitiation": 2 } })));
    let import = "basalt ilm rule import other/bucket < document";
    let kept = "<L><Rule><ID>r</ID><Expiration><Days>1</Days></Expiration></Rule></L>";
    other_store(&shell, kept.to_owned(), (200, ""));
    shell.fails(import, 0, "not kept AbortIncompleteMultipartUpload.DaysAfterInitiation of");
    let refusal = "<Error><Code>MalformedXML</Code><Message>The XML is bad</Message></Error>";
    other_store(&shell, kept.to_owned(), (400, refusal));
    let said = text(&shell.run(import).stderr);
    assert!(said.contains("does not accept the rules") && !said.contains("XML"), "{said}");
}

#[test]
fn imported_policies_and_aliases_lose_no_json_member() {
    let shell = with_bucket();
    shell.ok("basalt admin user add s ann ann-secret; basalt anonymous set download s/bucket");
    let commands = [
        "anonymous set-json document s/bucket",
        "admin policy create s name document",
        "admin accesskey create s ann --policy document",
    ];
    let flaws = [
        (r#"{"Statement":[],"Statements":[{}]}"#, "unknown member `Statements`"),
        (r#"{"Statement":[{"Effect":"Deny","Effect":"Allow"}]}"#, "`Effect` occurs twice"),
        (r#"{"Statement":[{"Action":[1]}]}"#, "`Statement[0].Action[0]` must be a string"),
        ("null", "must be an object"),
    ];
    for (document, part) in flaws {
        save(&shell, document);
        commands.iter().for_each(|command| shell.fails(&format!("basalt {command}"), 1, part));
    }
    assert_eq!(permission(&shell, "s/bucket"), "download");
    let lower =
        json!({ "effect": "Allow", "action": "s3:PutObject", "resource": "arn:aws:s3:::bucket/*" });
    save(&shell, json!({ "version": "2012-10-17", "statement": [lower] }));
    shell.ok(&format!("basalt {}; basalt {}", commands[1], commands[2]));
    save(&shell, json!({ "statement": changed(lower, json!({ "principal": { "aws": "*" } })) }));
    shell.ok(&format!("basalt {}", commands[0]));
    assert_eq!(permission(&shell, "s/bucket"), "upload");

    let alias = json!({ "URL": shell.cluster.url(0), "AccessKey": USER, "secretkey": SECRET });
    save(&shell, &alias);
    shell.ok("basalt alias import copy document; basalt ls copy");
    save(&shell, changed(alias, json!({ "token": "t" })));
    shell.fails("basalt alias import copy document", 1, "unknown member `token`");
}

#[test]
fn set_private_does_not_say_private_while_anything_is_open() {
    let shell = with_bucket();
    let both = ["bucket", "bucket/*"];
    let read = statement("Allow", &["s3:GetObject"], &["bucket/*"]);
    let when = |condition| changed(read.clone(), json!({ "Condition": condition }));
    let statements = [
        when(json!({ "StringLike": { "aws:Referer": "https://site.example/*" } })),
        when(json!({ "IpAddress": { "aws:SourceIp": "10.0.0.0/8" } })),
        statement("Allow", &["s3:Get*", "s3:List*"], &both),
        statement("Allow", &["s3:GetObject", "s3:ListBucketVersions"], &both),
        statement("Allow", &["s3:GetObjectVersion"], &["bucket/old/*"]),
        statement("Allow", &["s3:PutBucketPolicy"], &["bucket"]),
        changed(read.clone(), json!({ "Principal": { "AWS": ["ann", "*"] } })),
        changed(read.clone(), json!({ "Resource": null, "NotResource": "arn:aws:s3:::bucket/a" })),
    ];
    for statement in statements {
        let policy = json!({ "Version": "2012-10-17", "Statement": [statement] });
        for (program, alias) in [("basalt", "s"), ("mc", "s"), ("basalt", "other")] {
            set_policy(&shell, std::slice::from_ref(&statement));
            other_store(&shell, policy.to_string(), (204, ""));
            let output = shell.run(&format!("{program} anonymous set private {alias}/bucket"));
            let (said, warned) = (text(&output.stdout), text(&output.stderr));
            assert!(program == "basalt" || output.status.success(), "as in the real mc: {warned}");
            let is_honest = !said.contains("`private`");
            assert!(is_honest && warned.contains("still allows"), "{statement}: {said}{warned}");
            assert_ne!(permission(&shell, &format!("{alias}/bucket")), "private", "{statement}");
            assert_ne!(
                shell.ok(&format!("basalt anonymous list {alias}/bucket")),
                "",
                "{statement}"
            );
        }
    }
}

#[test]
fn anonymous_access_is_reported_as_the_server_evaluates_it() {
    let shell = with_bucket();
    shell.ok("for key in a.jpg a.txt open/a open/draft shut/a; do echo | basalt pipe s/bucket/$key; done");
    set_policy(
        &shell,
        &[
            statement("Allow", &["s3:Get*"], &["bucket/open/*", "bucket/shut/*", "bucket/a*.jpg"]),
            statement("Deny", &["s3:*"], &["bucket/shut/*", "bucket/open/draft"]),
            statement("Allow", &["s3:*"], &["bucket/home/${aws:username}/*"]),
        ],
    );
    let prefixes = ["", "open/", "open/a", "shut/", "home/", "other/"];
    assert_eq!(
        prefixes.map(|prefix| permission(&shell, &format!("s/bucket/{prefix}"))),
        ["custom", "custom", "download", "private", "private", "private"]
    );
    assert_eq!(
        shell.ok("basalt anonymous list s/bucket"),
        "bucket/a*.jpg => readonly\nbucket/open/* => readonly\n"
    );
    let url = shell.cluster.url(0);
    assert_eq!(
        shell.ok("basalt anonymous links -r s/bucket"),
        format!("{url}/bucket/a.jpg\n{url}/bucket/open/a\n")
    );

    set_policy(&shell, &[statement("Allow", &["s3:GetObject"], &["bucket*"])]);
    assert!(shell.ok("basalt stat s/bucket").contains("Anonymous : download"));
    let block = "<PublicAccessBlockConfiguration><RestrictPublicBuckets>true</RestrictPublicBuckets>\
        </PublicAccessBlockConfiguration>";
    shell.cluster.client(0).put("/bucket?publicAccessBlock=", block.as_bytes());
    assert!(shell.ok("basalt stat s/bucket").contains("Anonymous : none"));
    assert_eq!(shell.ok("basalt anonymous links -r s/bucket"), "");
    shell.fails("basalt anonymous set download s/bucket", 0, "public access block");
}

#[test]
fn access_to_prefixes_is_independent_under_s3_and_minio_policy_rules() {
    for variables in [&[][..], &[("BASALT_COMPAT_MINIO_POLICIES", "on")]] {
        let shell = Shell::new(None).started(&["data"], variables);
        shell.ok("basalt mb s/bucket");
        let steps = [
            ("download", "a/"),
            ("download", "b/"),
            ("private", "a/"),
            ("upload", "in/"),
            ("public", "all/"),
        ];
        for (access, prefix) in steps {
            let said = shell.ok(&format!("basalt anonymous set {access} s/bucket/{prefix} 2>&1"));
            assert_eq!(
                said,
                format!("Access permission for `s/bucket/{prefix}` is set to `{access}`\n")
            );
        }
    }
}

#[test]
fn exported_files_are_accessible_only_to_their_owner() {
    let mut shell = with_bucket();
    shell.ok("echo secret | basalt pipe s/bucket/folder/key");
    shell.cluster.stop(0);
    shell.ok(
        "umask 0; mkdir out; basalt export data --to out --metadata; [ -f out/bucket/folder/key ]",
    );
    assert_eq!(shell.ok("find out -mindepth 1 -perm /077"), "");
}
