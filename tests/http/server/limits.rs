//! Tries each limit of docs/reference/limits.md from both sides over HTTP: the largest value is accepted, and the next one gets a
//! refusal that names the limit.

use basalt_fixture::admin::{ROOT, answer, put_sealed};
use basalt_fixture::form::TestForm;
use basalt_fixture::limits::{check, check_call};
use basalt_fixture::requests::keyed;
use basalt_fixture::world::{Response, World, crc32, world};
use basalt_s3::testing::TestRequest;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::json;

fn letters(count: usize) -> String {
    "a".repeat(count)
}

fn repeated(count: usize, one: impl Fn(usize) -> String) -> String {
    (0..count).map(one).collect()
}

/// `document` with white space behind it.
fn padded(document: &str, bytes: usize) -> String {
    format!("{document}{}", " ".repeat(bytes - document.len()))
}

fn send(world: &World, method: &'static str, target: &str, document: &str) -> Response {
    let checksum = crc32(document.as_bytes());
    world.ask(method, target, &[("x-amz-checksum-crc32", &checksum)], document.as_bytes())
}

fn send_head(world: &World, head: &[u8]) -> Response {
    let pipe = world.connect();
    pipe.send(head);
    world.end(pipe)
}

#[test]
fn request_heads() {
    let world = world();
    check("names and values of headers", 8 << 10, 403, |bytes| {
        let value = letters(bytes - "hosthx".len());
        send_head(
            &world,
            format!("GET /bucket HTTP/1.1\r\nhost: h\r\nx: {value}\r\n\r\n").as_bytes(),
        )
    });
    check("header fields", 1200, 403, |count| {
        let fields = "x: v\r\n".repeat(count - 1);
        send_head(&world, format!("GET /bucket HTTP/1.1\r\nhost: h\r\n{fields}\r\n").as_bytes())
    });
    let smuggling = format!(
        "PUT /bucket/a HTTP/1.1\r\ncontent-length: {}\r\n\r\nGET / HTTP/1.1\r\nhost: h\r\n\r\n",
        u64::MAX
    );
    assert_eq!(send_head(&world, smuggling.as_bytes()).status, 431);
    check("path and query", 16 << 10, 200, |bytes| {
        world.ask("GET", &format!("/bucket?x={}", letters(bytes - "/bucketx=".len())), &[], b"")
    });
    check("query parameters", 64, 403, |count| {
        let parameters: Vec<String> = (0..count).map(|number| format!("p{number}=v")).collect();
        world.ask_unsigned("GET", &format!("/bucket?{}", parameters.join("&")), &[], b"")
    });
    check("life of a presigned URL", 604_800, 200, |seconds| {
        let request = TestRequest::new("GET", "/bucket", "UNSIGNED-PAYLOAD");
        world.send(&request.presign(&seconds.to_string()), b"")
    });
}

#[test]
fn objects() {
    let world = keyed();
    check("bucket name", 63, 200, |bytes| {
        world.ask("PUT", &format!("/{}", letters(bytes)), &[], b"")
    });
    check("key", 1024, 200, |bytes| {
        world.ask("PUT", &format!("/bucket/{}", letters(bytes)), &[], b"")
    });
    check("user metadata", 2 << 10, 200, |bytes| {
        world.ask("PUT", "/bucket/key", &[("x-amz-meta-n", &letters(bytes - 1))], b"")
    });
    check("single PUT, POST upload, copy", 5 << 40, 100, |bytes| {
        let request = TestRequest::new("PUT", "/bucket/key", "UNSIGNED-PAYLOAD")
            .with("content-length", &bytes.to_string())
            .with("expect", "100-continue");
        send_head(&world, &request.sign().wire(b""))
    });
    // Base64 grows by four characters at a time.
    check("SSE-KMS context", 512, 200, |characters| {
        let value = letters(characters.div_ceil(4) * 3 - r#"{"k":""}"#.len());
        let context = BASE64.encode(json!({ "k": value }).to_string());
        let headers = [
            ("x-amz-server-side-encryption", "aws:kms"),
            ("x-amz-server-side-encryption-context", context.as_str()),
        ];
        world.ask("PUT", "/bucket/key", &headers, b"")
    });
}

#[test]
fn multipart_uploads() {
    let world = world();
    let upload = || {
        let id = world.ask("POST", "/bucket/key?uploads", &[], b"").element("UploadId").to_owned();
        format!("/bucket/key?uploadId={id}")
    };
    check("parts of an upload", 10_000, 200, |number| {
        world.ask("PUT", &format!("{}&partNumber={number}", upload()), &[], b"")
    });
    check("CompleteMultipartUpload document", 4 << 20, 200, |bytes| {
        let upload = upload();
        let part = world.ask("PUT", &format!("{upload}&partNumber=1"), &[], b"part");
        let part =
            format!("<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>", part.header("etag"));
        let document = format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>");
        world.ask("POST", &upload, &[], padded(&document, bytes).as_bytes())
    });
}

#[test]
fn deletions() {
    let world = world();
    let delete = |document: &str| send(&world, "POST", "/bucket?delete", document);
    // Each byte of each key takes six in the document.
    let longest =
        |number| format!("<Object><Key>{number:04}{}</Key></Object>", "&quot;".repeat(1020));
    check("keys in DeleteObjects", 1000, 200, |count| {
        delete(&format!("<Delete><Quiet>true</Quiet>{}</Delete>", repeated(count, longest)))
    });
    check("DeleteObjects document", 8 << 20, 200, |bytes| {
        delete(&padded("<Delete><Object><Key>a</Key></Object></Delete>", bytes))
    });
}

#[test]
fn xml_documents() {
    let world = world();
    let put = |document: &str| send(&world, "PUT", "/bucket?versioning", document);
    let with = |unknown: &str| {
        format!(
            "<VersioningConfiguration><Status>Enabled</Status>{unknown}</VersioningConfiguration>"
        )
    };
    check("other XML documents", 2 << 20, 200, |bytes| put(&padded(&with(""), bytes)));
    check("nesting of XML", 8, 200, |depth| {
        put(&with(&("<a>".repeat(depth - 1) + &"</a>".repeat(depth - 1))))
    });
    check("elements of XML", 65_536, 200, |count| put(&with(&"<a/>".repeat(count - 2))));
    check("prefixes excluded from versioning", 10, 200, |count| {
        put(&with(&repeated(count, |n| {
            format!("<ExcludedPrefixes><Prefix>{n}/</Prefix></ExcludedPrefixes>")
        })))
    });
}

#[test]
fn tags() {
    let world = world();
    world.ask("PUT", "/bucket/key", &[], b"");
    let tag = |key: &str, value: &str| format!("<Tag><Key>{key}</Key><Value>{value}</Value></Tag>");
    let put = |target, tags: String| {
        send(&world, "PUT", target, &format!("<Tagging><TagSet>{tags}</TagSet></Tagging>"))
    };
    let (object, numbered) = ("/bucket/key?tagging", |n: usize| tag(&n.to_string(), ""));
    check("tags of an object", 10, 200, |count| put(object, repeated(count, numbered)));
    check("tags of a bucket", 50, 204, |count| put("/bucket?tagging", repeated(count, numbered)));
    check("tag key", 128, 200, |count| put(object, tag(&"é".repeat(count), "")));
    check("tag value", 256, 200, |count| put(object, tag("k", &"é".repeat(count))));
    check("tags and metadata of an object together", 13_648, 200, |bytes| {
        let wide = |count| "𝐀".repeat(count);
        let full = repeated(9, |n| tag(&format!("{n}{}", wide(100)), &wide(256)));
        put(object, full + &tag(&letters(bytes - 9 * (401 + 1024) - 680 - 10 * 8), &wide(170)))
    });
}

#[test]
fn bucket_configurations() {
    let world = world();
    world.adjust(&[("MINIO_NOTIFY_WEBHOOK_ENDPOINT_hook", "http://hook.example")]);
    let put = |what: &str, root: &str, rules: String| {
        send(&world, "PUT", &format!("/bucket?{what}"), &format!("<{root}>{rules}</{root}>"))
    };

    let cors = |id: &str| {
        format!(
            "<CORSRule><ID>{id}</ID><AllowedMethod>GET</AllowedMethod><AllowedOrigin>*</AllowedOrigin></CORSRule>"
        )
    };
    let put_cors = |rules| put("cors", "CORSConfiguration", rules);
    check("CORS rules", 100, 200, |count| put_cors(repeated(count, |n| cors(&n.to_string()))));
    check("ID of a CORS rule", 255, 200, |count| put_cors(cors(&"é".repeat(count))));
    check("CORS document", 64 << 10, 200, |bytes| {
        put_cors(padded(&cors("a"), bytes - "<CORSConfiguration></CORSConfiguration>".len()))
    });

    let expiry = |id: &str| {
        format!(
            "<Rule><ID>{id}</ID><Filter/><Status>Enabled</Status><Expiration><Days>1</Days></Expiration></Rule>"
        )
    };
    let put_lifecycle = |rules| put("lifecycle", "LifecycleConfiguration", rules);
    check("lifecycle rules", 1000, 200, |count| {
        put_lifecycle(repeated(count, |n| expiry(&n.to_string())))
    });
    check("ID of a lifecycle rule", 255, 200, |count| put_lifecycle(expiry(&"é".repeat(count))));

    let queue = |prefix: &str| {
        format!(
            "<QueueConfiguration><Queue>arn:minio:sqs::hook:webhook</Queue><Event>s3:ObjectCreated:*</Event><Filter><S3Key>\
             <FilterRule><Name>prefix</Name><Value>{prefix}</Value></FilterRule></S3Key></Filter></QueueConfiguration>"
        )
    };
    let put_queues = |rules| put("notification", "NotificationConfiguration", rules);
    check("notification rules", 1000, 200, |count| {
        put_queues(repeated(count, |n| queue(&format!("{n}/"))))
    });
    check("filter of a notification rule", 1024, 200, |bytes| put_queues(queue(&letters(bytes))));
}

#[test]
fn default_retention() {
    let world = world();
    world.ask("PUT", "/locked", &[("x-amz-bucket-object-lock-enabled", "true")], b"");
    for (what, unit, max) in [
        ("default retention in days", "Days", 36_500),
        ("default retention in years", "Years", 100),
    ] {
        check(what, max, 200, |count| {
            let document = format!(
                "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
                 <Mode>GOVERNANCE</Mode><{unit}>{count}</{unit}></DefaultRetention></Rule></ObjectLockConfiguration>"
            );
            send(&world, "PUT", "/locked?object-lock", &document)
        });
    }
}

/// A policy without white space, of so many bytes.
fn policy(bytes: usize, principal: &str) -> String {
    let with = |key: &str| {
        format!(
            r#"{{"Version":"2012-10-17","Statement":[{{"Effect":"Allow",{principal}"Action":["s3:GetObject"],"Resource":["arn:aws:s3:::bucket/{key}"]}}]}}"#
        )
    };
    with(&letters(bytes - with("").len()))
}

#[test]
fn policies() {
    const EVERYBODY: &str = r#""Principal":"*","#;
    let world = world();
    let put = |text: String| send(&world, "PUT", "/bucket?policy", &text);
    check("bucket policy", 20 << 10, 204, |bytes| put(policy(bytes, EVERYBODY)));
    check("policy of a user or an access key", 20 << 10, 200, |bytes| {
        answer(&world, ROOT, ("PUT", "add-canned-policy?name=p"), policy(bytes, "").as_bytes())
    });
    check("pattern parts with `?` between two `*`", 1024, 204, |count| {
        put(policy(200, EVERYBODY).replace("bucket/", &format!("bucket/*{}*", "?".repeat(count))))
    });
    let assume_role = |field: String| {
        let form = format!("Action=AssumeRole&Version=2011-06-15&{field}");
        let request = TestRequest::new("POST", "/", "")
            .with("content-type", "application/x-www-form-urlencoded")
            .for_tokens();
        world.send(&request.sign_unsaid(form.as_bytes()), form.as_bytes())
    };
    check("session policy", 2048, 200, |count| {
        let indented = policy(count, "").replace(',', &format!(",\r\n{}", " ".repeat(4000)));
        let made = assume_role(format!("Policy={}", basalt_encoding::percent::encoded(&indented)));
        assert!(made.element("SessionToken").len() < 8 << 10, "the token has the white space");
        made
    });
    check("life of temporary credentials", 31_536_000, 200, |seconds| {
        assume_role(format!("DurationSeconds={seconds}"))
    });
}

#[test]
fn forms() {
    let world = world();
    // The key, the policy and the four fields of the signature count too.
    check("fields of a form", 128, 204, |count| {
        let add = |form: TestForm, number| form.with(&format!("x-ignore-{number}"), "");
        (0..count - 6).fold(TestForm::new("key", b""), add).sign().send(&world)
    });
    check("policy of a form", 20 << 10, 204, |bytes| {
        let form = |padding: &str| {
            TestForm::new("key", b"").condition(&format!(r#"{{"key": "key"}}{padding}"#))
        };
        form(&" ".repeat(bytes - form("").sign().policy_bytes())).sign().send(&world)
    });
    check("all before the file of a form", 64 << 10, 403, |bytes| {
        let head = |name| format!("--B\r\nContent-Disposition: form-data; name={name}\r\n\r\n");
        let fields = |padding: &str| {
            format!("{}key\r\n{}{padding}\r\n{}", head("key"), head("x"), head("file"))
        };
        let form = fields(&letters(bytes - fields("").len())) + "\r\n--B--\r\n";
        let kind = ("content-type", "multipart/form-data; boundary=B");
        world.ask_unsigned("POST", "/bucket", &[kind], form.as_bytes())
    });
}

#[test]
fn admin_calls() {
    let world = world();
    check("body of an admin call", 262_272, 200, |bytes| {
        answer(
            &world,
            ROOT,
            ("PUT", "add-canned-policy?name=p"),
            padded(&policy(200, ""), bytes).as_bytes(),
        )
    });
    // The largest one is read, and refused for being no zip file.
    check("archive of an import", 32 << 20, 400, |bytes| {
        let response = answer(&world, ROOT, ("PUT", "import-iam"), &vec![0; bytes]);
        assert_eq!(response.text().contains("TooLarge"), bytes > 32 << 20, "{}", response.text());
        response
    });
    let add_key = |member: &str, length| {
        put_sealed(
            &world,
            ROOT,
            ("PUT", "add-service-account"),
            &json!({ member: letters(length) }),
        )
    };
    check_call("name of an access key", 32, 200, |length| add_key("name", length));
    check_call("description of an access key", 256, 200, |length| add_key("description", length));
}
