//! Signatures, access tokens, policies and vended credentials.

use std::time::Duration;

use basalt_encoding::percent::encoded;
use basalt_fixture::admin::{self, ROOT, Signer, put_sealed};
use basalt_fixture::iceberg::engine::Change;
use basalt_fixture::iceberg::{CATALOG, identifier, new_table, table_path};
use basalt_fixture::openid::{CLIENT, CONFIG_URL, ENDS, Provider};
use basalt_fixture::world::{World, plain};
use basalt_s3::testing::{SECRET, TestRequest};
use serde_json::{Value, json};

use crate::writer::{Writer, let_pass, put_all};
use crate::{Client, assert_fails, lake, path_of, root};

const ANN: Signer = ("ann", "secret-of-ann");
const KEY_OF_ANN: Signer = ("key-of-ann", "secret-of-the-key");

fn allow(actions: &Value, path: &str) -> Value {
    json!({"Effect": "Allow", "Action": actions, "Resource": format!("arn:aws:s3tables:::bucket/bucket/{path}")})
}

fn policy(statements: &[Value]) -> Value {
    json!({"Version": "2012-10-17", "Statement": statements})
}

fn set_policy(world: &World, statements: &[Value]) {
    let call = ("PUT", "add-canned-policy?name=tables");
    admin::send(world, ROOT, call, policy(statements).to_string().as_bytes()).is_done();
}

fn set_secret(world: &World, secret: &str) {
    put_sealed(
        world,
        ROOT,
        ("PUT", "add-user?accessKey=ann"),
        &json!({"secretKey": secret, "status": "enabled"}),
    )
    .is_done();
}

fn ann<'a>(world: &'a World, statements: &[Value]) -> Client<'a> {
    set_secret(world, ANN.1);
    set_policy(world, statements);
    admin::ask(
        world,
        ROOT,
        "PUT",
        "set-user-or-group-policy?policyName=tables&userOrGroup=ann&isGroup=false",
    )
    .is_done();
    Client { signer: ANN, ..root(world) }
}

fn temporary<'a>(world: &'a World, [key, secret, token]: [&str; 3]) -> Client<'a> {
    let kept = |text: &str| &*text.to_owned().leak();
    Client { world, signer: (kept(key), kept(secret)), token: Some(kept(token)) }
}

fn vended<'a>(world: &'a World, table: &Value) -> Client<'a> {
    let names = ["s3.access-key-id", "s3.secret-access-key", "s3.session-token"];
    temporary(
        world,
        names.map(|name| table["config"][name].as_str().expect("credentials were vended")),
    )
}

/// The statuses of a PUT, a GET and a listing in a table's folder.
fn reach(client: Client<'_>, table: &Value) -> [u16; 3] {
    let folder = path_of(&table["metadata"]["location"]);
    let listing = format!("/bucket?prefix={}/", encoded(&folder["/bucket/".len()..]));
    let requests = [
        ("PUT", format!("{folder}/data")),
        ("GET", path_of(&table["metadata-location"])),
        ("GET", listing),
    ];
    requests.map(|(method, target)| client.send(method, &target, b"").0)
}

#[test]
fn each_clients_signature_is_accepted_and_covers_the_body() {
    let world = lake();
    root(&world).expect("POST", "namespaces", &json!({"namespace": ["sales", "e u"]}));
    let (path, body) =
        (format!("{CATALOG}/namespaces/sales%1Fe%20u/properties"), br#"{"updates":{"a":"1"}}"#);
    for (service, is_encoded_twice, status) in [
        ("execute-api", true, 200),
        ("s3tables", true, 200),
        ("s3", false, 200),
        ("sts", false, 401),
    ] {
        let signed_path = if is_encoded_twice { path.replace('%', "%25") } else { path.clone() };
        let mut request = TestRequest::new("POST", &signed_path, "");
        request.scope.service = service;
        let request = TestRequest { path: path.clone(), ..request.sign_unsaid(body) };
        assert_eq!(world.send(&request, body).status, status, "{service}");
        assert_eq!(world.send(&request, br#"{"updates":{"a":"2"}}"#).status, 401, "{service}");
    }
    assert_eq!(world.ask_unsigned("GET", &format!("{CATALOG}/namespaces"), &[], b"").status, 401);
    let mut for_tables = plain("GET", "/bucket", &[], b"");
    for_tables.scope.service = "s3tables";
    assert_eq!(world.send(&for_tables.sign(), b"").status, 400, "S3 takes only its own service");
}

#[test]
fn an_access_token_ends_with_its_secret_and_with_time() {
    let world = lake();
    ann(&world, &[allow(&json!("s3tables:ListNamespaces"), "*")]);
    let request = |(key, secret): (&str, &str)| {
        let form = format!(
            "grant_type=client_credentials&client_id={key}&client_secret={}",
            encoded(secret)
        );
        let response =
            world.ask_unsigned("POST", "/_iceberg/v1/oauth/tokens", &[], form.as_bytes());
        let document: Value = serde_json::from_slice(&response.body).expect("JSON");
        document["access_token"].as_str().map(str::to_owned).ok_or(response.status)
    };
    let status = |token: &str, path: &str| {
        let header = [("authorization", &format!("Bearer {token}")[..])];
        world.ask_unsigned("GET", path, &header, b"").status
    };
    assert_eq!([request((ANN.0, SECRET)), request(("nobody", SECRET))], [Err(401), Err(401)]);
    let [of_ann, of_root] = [ANN, ROOT].map(|signer| request(signer).expect("valid credentials"));
    let (list, load) = (format!("{CATALOG}/namespaces"), format!("{CATALOG}/namespaces/hr"));
    assert_eq!(
        [status(&of_ann, &list), status(&of_ann, &load), status(&of_root, &load)],
        [200, 403, 200]
    );
    assert_eq!(
        [status(&of_root, "/bucket"), status(&of_root.replace("bearer.", "vended."), &list)],
        [400, 401]
    );
    set_secret(&world, "another-secret");
    assert_eq!([status(&of_ann, &list), status(&of_root, &list)], [401, 200]);
    world.simulation.run_for(Duration::from_secs(3600));
    assert_eq!(status(&of_root, &list), 401);
}

#[test]
fn a_grant_covers_only_its_namespace_or_table() {
    let world = lake();
    let secret = root(&world).create("hr.salaries", None);
    root(&world).create("hr.rooms", None);
    let ann = ann(
        &world,
        &[allow(&json!("s3tables:*"), "sales/*"), allow(&json!("s3tables:GetTable"), "hr/rooms")],
    );
    ann.create("sales.a", None);
    assert_eq!(
        ["hr.rooms", "hr.salaries", "hr.absent", "hr.rooms.snapshots"].map(|it| ann.load(it).0),
        [200, 403, 403, 404]
    );
    assert_eq!(ann.load("hr.rooms").1["config"], json!({}), "she may not read its data");
    assert_fails(ann.purge("hr.rooms"), 403, "arn:aws:s3tables:::bucket/bucket/hr/rooms");
    assert_fails(
        ann.call("POST", "namespaces", &json!({"namespace": ["sales/x"]})),
        403,
        "sales%2Fx/",
    );
    for (source, destination) in [("hr.rooms", "sales.b"), ("sales.a", "hr.b")] {
        let rename = json!({"source": identifier(source), "destination": identifier(destination)});
        assert_eq!(ann.call("POST", "tables/rename", &rename).0, 403);
    }
    let changes =
        ["sales.a", "hr.rooms"].map(|name| json!({"identifier": identifier(name), "updates": []}));
    assert_eq!(ann.call("POST", "transactions/commit", &json!({"table-changes": changes})).0, 403);

    // Choosing a table's location would give Ann access to the objects in it.
    assert_fails(
        ann.try_create("sales.b", Some("s3://bucket/private")),
        403,
        "requires s3:GetObject",
    );
    assert_eq!(
        ann.update(
            "sales.a",
            &json!({"action": "set-location", "location": "s3://bucket/private"})
        )
        .0,
        403
    );
    root(&world).expect("DELETE", "namespaces/hr/tables/salaries", &Value::Null);
    let stolen = json!({"name": "b", "metadata-location": secret["metadata-location"]});
    assert_eq!(ann.call("POST", "namespaces/sales/register", &stolen).0, 403);
    assert_eq!(
        [ann.call("POST", "export", &Value::Null).0, ann.call("POST", "import", &Value::Null).0],
        [403, 403]
    );
}

#[test]
fn vended_credentials_reach_one_table_and_nothing_else() {
    let world = lake();
    let client = root(&world);
    let [star, other, longer] = ["*", "t", "*2"].map(|name| {
        let request = json!({"location": format!("s3://bucket/{name}"), "name": name, "schema": new_table("a.b", None)["schema"]});
        client.expect("POST", "namespaces/sales/tables", &request)
    });
    let files = vended(&world, &star);
    assert_eq!(
        [reach(files, &star), reach(files, &other), reach(files, &longer)],
        [[200; 3], [403; 3], [403; 3]]
    );
    world.adjust(&[("BASALT_COMPAT_MINIO_POLICIES", "on")]);
    for (method, target) in [
        ("GET", "/bucket"),
        ("GET", "/bucket?policy"),
        ("DELETE", "/bucket"),
        ("PUT", "/new-bucket"),
        ("DELETE", "/bucket/*/data?versionId=null"),
        ("DELETE", "/bucket/*/data?tagging"),
        ("GET", "/minio/admin/v3/accountinfo"),
        ("GET", "/_iceberg/v1/bucket/namespaces"),
    ] {
        assert_eq!(files.send(method, target, b"").0, 403, "{method} {target}");
    }
    let headers = [
        ("x-amz-copy-source", "/bucket/t/data"),
        ("x-amz-security-token", files.token.expect("a token")),
    ];
    assert_eq!(
        world
            .send(&plain("PUT", "/bucket/*/copy", &headers, b"").by(files.signer).sign(), b"")
            .status,
        403
    );
    let swapped = Client { token: vended(&world, &other).token, ..files };
    assert_eq!(reach(swapped, &other), [400; 3]);
}

#[test]
fn vended_credentials_follow_the_rights_of_every_kind_of_caller() {
    let world = lake();
    root(&world).create("sales.a", None);
    let everything = allow(&json!("s3tables:*"), "sales/*");
    let reads = allow(&json!(["s3tables:GetTable", "s3tables:GetTableData"]), "*");
    let ann = ann(&world, std::slice::from_ref(&everything));
    let key = json!({"accessKey": KEY_OF_ANN.0, "secretKey": KEY_OF_ANN.1, "targetUser": "ann", "policy": policy(std::slice::from_ref(&reads))});
    put_sealed(&world, ROOT, ("PUT", "add-service-account"), &key).is_done();
    let form = b"Action=AssumeRole&Version=2011-06-15";
    let request = TestRequest::new("POST", "/", "")
        .by(ANN)
        .with("content-type", "application/x-www-form-urlencoded");
    let role = world.send(&request.for_tokens().sign_unsaid(form), form);
    let session = temporary(
        &world,
        ["AccessKeyId", "SecretAccessKey", "SessionToken"].map(|name| role.element(name)),
    );

    let tables =
        [ann, Client { signer: KEY_OF_ANN, ..ann }, session].map(|caller| caller.load("sales.a").1);
    let reached = || tables.each_ref().map(|table| reach(vended(&world, table), table));
    assert_eq!(reach(ann, &tables[0]), [403; 3], "her own key has no S3 rights");
    assert_eq!(reached(), [[200; 3], [403, 200, 200], [200; 3]]);
    set_policy(
        &world,
        &[
            everything,
            json!({"Effect": "Deny", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::bucket/*"}),
        ],
    );
    assert_eq!(reached(), [[200, 403, 403], [403; 3], [200, 403, 403]]);
    assert_eq!(ann.load("sales.a").0, 403);
    set_policy(
        &world,
        &[
            json!({"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::bucket/*"}),
        ],
    );
    assert_eq!(
        reached(),
        [[403, 200, 403]; 3],
        "reading all objects does not include listing them"
    );
    set_policy(&world, &[reads]);
    assert_eq!(reached(), [[403, 200, 200]; 3]);
    admin::ask(&world, ROOT, "POST", "revoke-tokens/builtin?user=ann&fullRevoke=true").is_done();
    assert_eq!(reached(), [[400; 3], [403, 200, 200], [400; 3]]);
    admin::ask(&world, ROOT, "DELETE", "delete-service-account?accessKey=key-of-ann").is_done();
    assert_eq!(reached(), [[400; 3]; 3]);
}

/// Sends the commit that creates a staged table in `sales`, and returns the status.
fn commit_staged(ann: Client<'_>, name: &str, table: &Value) -> u16 {
    let updates = json!([
        {"action": "assign-uuid", "uuid": table["metadata"]["table-uuid"]},
        {"action": "add-schema", "schema": table["metadata"]["schemas"][0]},
        {"action": "set-current-schema", "schema-id": -1},
        {"action": "add-spec", "spec": {"fields": []}},
        {"action": "set-default-spec", "spec-id": -1},
        {"action": "add-sort-order", "sort-order": {"fields": []}},
        {"action": "set-default-sort-order", "sort-order-id": -1},
        {"action": "set-location", "location": table["metadata"]["location"]},
    ]);
    let request = json!({"requirements": [{"type": "assert-create"}], "updates": updates});
    ann.call("POST", &format!("namespaces/sales/tables/{name}"), &request).0
}

#[test]
fn a_chosen_uuid_does_not_open_the_folder_of_a_dropped_table() {
    let world = lake();
    let ann = ann(&world, &[allow(&json!("s3tables:*"), "sales/*")]);
    let commit = |name: &str, table: &Value| commit_staged(ann, name, table);
    let mut request = new_table("sales.staged", None);
    request["stage-create"] = true.into();
    let staged = ann.expect("POST", "namespaces/sales/tables", &request);
    let file = format!("{}/data", path_of(&staged["metadata"]["location"]));
    assert_eq!(
        [vended(&world, &staged).send("PUT", &file, b"").0, commit("staged", &staged)],
        [200, 200]
    );

    let dropped = root(&world).create("sales.dropped", None);
    root(&world).expect("DELETE", "namespaces/sales/tables/dropped", &Value::Null);
    assert_eq!(commit("dropped", &dropped), 403);
}

fn deny(actions: &Value, resource: &str) -> Value {
    json!({"Effect": "Deny", "Action": actions, "Resource": resource})
}

fn rename(client: Client<'_>, source: &str, destination: &str) -> u16 {
    let request = json!({"source": identifier(source), "destination": identifier(destination)});
    client.call("POST", "tables/rename", &request).0
}

fn listed(client: Client<'_>, namespace: &str) -> Value {
    let listing = client.expect("GET", &format!("namespaces/{namespace}/tables"), &Value::Null);
    listing["identifiers"].as_array().expect("a list").iter().map(|it| it["name"].clone()).collect()
}

#[test]
fn no_operation_gets_round_a_denial_of_the_tables_folder() {
    let world = lake();
    let first = root(&world).create("hr.pay", None);
    let update = json!({"action": "set-properties", "updates": {"a": "1"}});
    let latest = root(&world).update("hr.pay", &update).1;
    let (path, everything) = (table_path("hr.pay"), allow(&json!("s3tables:*"), "*"));
    let ann = ann(&world, std::slice::from_ref(&everything));
    let reads = || {
        let paths = [&path, &format!("{path}/credentials"), &format!("{path}/maintenance")];
        (paths.map(|path| ann.call("GET", path, &Value::Null).0), listed(ann, "hr"))
    };
    let changes = || {
        let older = json!({"name": "pay", "metadata-location": first["metadata-location"], "overwrite": true});
        let elsewhere = json!({"action": "set-location", "location": "s3://bucket/sales/pay"});
        [
            ann.call("POST", "namespaces/hr/register", &older).0,
            ann.update("hr.pay", &elsewhere).0,
            ann.call("POST", &format!("{path}/maintenance"), &json!({"dry-run": false})).0,
            rename(ann, "hr.pay", "hr.other"),
            ann.call("DELETE", &path, &Value::Null).0,
            ann.purge("hr.pay").0,
        ]
    };
    for (action, objects, may_read) in [
        ("s3:*", "hr/*", false),
        ("s3:GetObject", "hr/*.json", false),
        ("s3:PutObject", "hr/*", true),
    ] {
        let denial = deny(&json!(action), &format!("arn:aws:s3:::bucket/{objects}"));
        set_policy(&world, &[everything.clone(), denial]);
        let expected = if may_read { ([200; 3], json!(["pay"])) } else { ([403; 3], json!([])) };
        assert_eq!((reads(), changes()), (expected, [403; 6]), "{action} on {objects}");
    }
    set_policy(&world, &[everything, deny(&json!("s3:DeleteObject"), "arn:aws:s3:::bucket/hr/*")]);
    let turn_on = json!({"action": "set-properties", "updates": {"basalt.maintenance": "on"}});
    assert_fails(ann.update("hr.pay", &turn_on), 403, "denies s3:DeleteObject");
    assert_eq!(ann.call("POST", "maintenance", &json!({"mode": "on"})).0, 403);
    assert_eq!(root(&world).load("hr.pay").1["metadata"], latest["metadata"]);
    let retention =
        json!({"action": "set-properties", "updates": {"history.expire.max-snapshot-age-ms": "0"}});
    assert_eq!(ann.update("hr.pay", &retention).0, 200);
    root(&world).expect("POST", "maintenance", &json!({"mode": "on"}));
    let collects = json!({"action": "set-properties", "updates": {"gc.enabled": "true"}});
    assert_eq!([collects, update].map(|it| ann.update("hr.pay", &it).0), [403, 200]);

    let mut writer = Writer::new(&world);
    (0..2).for_each(|_| drop(writer.commit("hr.pay", Change::Append)));
    let set = |name: &str, kind: &str, id: i64, kept: Option<i64>| json!({"action": "set-snapshot-ref", "ref-name": name, "type": kind, "snapshot-id": id, "min-snapshots-to-keep": kept});
    let changes = [
        (set("v1", "tag", 1, None), 200),
        (set("v1", "tag", 2, None), 403),
        (json!({"action": "remove-snapshot-ref", "ref-name": "v1"}), 403),
        (set("main", "branch", 2, Some(9)), 200),
        (set("main", "branch", 2, None), 200),
        (set("main", "branch", 2, Some(1)), 403),
    ];
    for (change, status) in changes {
        assert_eq!(ann.update("hr.pay", &change).0, status, "{change}");
    }
}

#[test]
fn neither_a_rename_nor_a_commit_escapes_a_denied_table_action() {
    let world = lake();
    root(&world).create("hr.pay", None);
    let everything = allow(&json!("s3tables:*"), "*");
    let denial = |action| deny(&json!(action), "arn:aws:s3tables:::bucket/bucket/hr/*");
    let ann = ann(&world, &[everything.clone(), denial("s3tables:GetTableData")]);
    assert_eq!([rename(ann, "hr.pay", "sales.pay"), rename(ann, "hr.pay", "hr.wages")], [403, 204]);
    set_policy(&world, &[everything, denial("s3tables:GetTable")]);
    assert_eq!(ann.call("POST", &table_path("hr.wages"), &json!({"updates": []})).0, 403);
}

#[test]
fn listings_show_only_what_the_caller_may_use() {
    let world = lake();
    for name in ["hr.pay", "hr.rooms"] {
        root(&world).create(name, None);
    }
    let ann = ann(
        &world,
        &[
            allow(&json!("s3tables:ListNamespaces"), ""),
            allow(&json!("s3tables:ListTables"), "hr/"),
            allow(&json!("s3tables:GetTable"), "hr/rooms"),
        ],
    );
    assert_eq!(ann.expect("GET", "namespaces", &Value::Null)["namespaces"], json!([["hr"]]));
    assert_eq!(listed(ann, "hr"), json!(["rooms"]));
}

#[test]
fn a_team_gets_only_empty_folders_in_its_namespace() {
    let world = lake();
    put_all(&world, &["sales/exports/2025.csv"]);
    let ann = ann(&world, &[allow(&json!("s3tables:*"), "sales/*")]);
    let namespace = ann.expect("GET", "namespaces/sales", &Value::Null);
    assert_eq!(namespace["properties"]["location"], "s3://bucket/sales");
    let stage = |name: &str, folder: &str| {
        let mut request =
            new_table(&format!("sales.{name}"), Some(&format!("s3://bucket/{folder}")));
        request["stage-create"] = true.into();
        ann.call("POST", "namespaces/sales/tables", &request)
    };
    ann.expect(
        "POST",
        "namespaces/sales/properties",
        &json!({"updates": {"location": "s3://bucket/hr"}}),
    );
    for (name, folder) in [
        ("exports", "sales/exports"),
        ("exports/2026", "sales/exports/2026"),
        ("t", "sales/secret"),
        ("t", "sales"),
        ("t", "hr/t"),
    ] {
        assert_fails(stage(name, folder), 403, "if it is empty");
    }
    let early = stage("later", "sales/later").1;
    let_pass(&world, 3 * 3600 * 1000);
    put_all(&world, &["sales/later/2026.csv"]);
    assert_eq!(commit_staged(ann, "later", &early), 403);

    let staged = stage("t", "sales/t-1").1;
    let mut redirected = staged.clone();
    redirected["metadata"]["location"] = "s3://bucket/sales/exports".into();
    assert_eq!(commit_staged(ann, "exports", &redirected), 403);
    assert_eq!(vended(&world, &staged).send("PUT", "/bucket/sales/t-1/data/a.orc", b"").0, 200);
    assert_eq!(commit_staged(ann, "t", &staged), 200);
    assert_eq!(ann.purge("sales.t").0, 204);
    assert_eq!(crate::keys(&world), ["sales/exports/2025.csv", "sales/later/2026.csv"]);
}

#[test]
fn a_view_can_move_with_every_replacement() {
    let world = lake();
    let ann = ann(&world, &[allow(&json!("s3tables:*"), "sales/*")]);
    let mut view = new_table("sales.v", Some("s3://bucket/sales/v-0"));
    view["view-version"] =
        json!({"timestamp-ms": 1, "summary": {}, "default-namespace": [], "representations": []});
    ann.expect("POST", "namespaces/sales/views", &view);
    for number in 1..20 {
        let update =
            json!({"action": "set-location", "location": format!("s3://bucket/sales/v-{number}")});
        ann.expect("POST", "namespaces/sales/views/v", &json!({"updates": [update]}));
    }
    assert_eq!(crate::writer::files(&world).len(), 1);
    root(&world).create("sales.t", Some("s3://bucket/sales/v-18"));
    assert_fails(
        root(&world).try_create("sales.u", Some("s3://bucket/sales/v-19")),
        400,
        "overlaps",
    );
}

#[test]
fn vended_credentials_read_adopted_files_only_with_the_callers_own_right() {
    let world = lake();
    put_all(&world, &["raw/a.parquet", "raw/b.parquet"]);
    root(&world).create("sales.a", None);
    Writer::new(&world).commit("sales.a", Change::Adopt("s3://bucket/raw/a.parquet"));
    let team = allow(&json!("s3tables:*"), "sales/*");
    let ann = ann(&world, std::slice::from_ref(&team));
    let reach = |caller: Client<'_>| {
        let files = vended(&world, &caller.load("sales.a").1);
        [("GET", "a"), ("GET", "b"), ("PUT", "a"), ("DELETE", "a")]
            .map(|(method, name)| files.send(method, &format!("/bucket/raw/{name}.parquet"), b"").0)
    };
    assert_eq!([reach(root(&world)), reach(ann)], [[200, 403, 403, 403], [403; 4]]);
    let grant =
        json!({"Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::bucket/raw/*"});
    set_policy(&world, &[team, grant]);
    assert_eq!(reach(ann), [200, 403, 403, 403]);
}

#[test]
fn the_token_of_a_configured_openid_provider_is_a_bearer_token() {
    let world = lake();
    let provider = Provider::new(&world);
    root(&world).create("sales.a", None);
    set_policy(&world, &[allow(&json!("s3tables:*"), "sales/*")]);
    let get = |token: &str, path: &str| {
        let headers = [
            ("authorization", &format!("Bearer {token}")[..]),
            ("x-iceberg-access-delegation", "vended-credentials"),
        ];
        let response = world.ask_unsigned("GET", &format!("{CATALOG}/{path}"), &headers, b"");
        (response.status, serde_json::from_slice::<Value>(&response.body).expect("JSON"))
    };
    let (token, path) = (provider.token(&json!({"policy": "tables"})), table_path("sales.a"));
    assert_fails(get(&token, &path), 401, "no OpenID provider is configured");
    let settings = format!("config_url={CONFIG_URL} client_id={CLIENT}");
    admin::put_text(&world, ("PUT", "idp-config/openid/dex"), &settings).is_done();

    let table = get(&token, &path).1;
    assert_eq!(reach(vended(&world, &table), &table), [200; 3]);
    assert_eq!(get(&token, "namespaces/hr").0, 403);
    for (claims, status) in [
        (json!({"policy": "tables", "aud": "another"}), 401),
        (json!({"policy": "tables", "iss": "https://other.test"}), 401),
        (json!({"policy": "absent"}), 403),
    ] {
        assert_eq!(get(&provider.token(&claims), &path).0, status, "{claims}");
    }
    assert_eq!(get(&token[..token.len() - 4], &path).0, 401);
    let short = provider.token(&json!({"policy": "tables", "exp": ENDS - 23 * 3600}));
    assert_eq!(get(&short, &path).0, 200);
    let_pass(&world, 2 * 3600 * 1000);
    assert_eq!([get(&short, &path).0, get(&token, &path).0], [401, 200]);
}
