//! Tests that users and policies imported from MinIO keep exactly their permissions.

use basalt_encoding::percent::encoded;
use basalt_s3::auth::users::Credentials;
use basalt_s3::testing::TestRequest;

use super::*;

fn moved(from: &World, root: Signer) -> (World, Value) {
    let (new, archive) = (filled(), answer(from, root, ("GET", "export-iam"), b"").body);
    let report = send(&new, ROOT, ("PUT", "import-iam-v2"), &archive).document;
    (new, report)
}

#[test]
fn names_have_colons_and_letters_of_any_script() {
    let (old, names) = (world(), ["team:ann", "jürgen", "山田", "o'neil"]);
    for name in names {
        add_user(&old, ROOT, (encoded(name).leak(), ANN.1)).is_done();
        attach(&old, ROOT, ("user", name), "readonly").is_done();
    }
    for name in ["ann/x", "uid=a,dc=b", "an*", "${a}", "a b", "ann\u{a0}", "ann\u{9b}"] {
        add_user(&old, ROOT, (encoded(name).leak(), ANN.1)).is(400, "XMinioAdminInvalidAccessKey");
    }
    let (new, _) = moved(&old, ROOT);
    for name in names {
        let get = || TestRequest::new("GET", "/bucket/key", "UNSIGNED-PAYLOAD").by((name, ANN.1));
        for signed in [get().sign(), get().sign_2()] {
            assert_eq!(new.send(&signed, b"").text(), "data", "{name}");
        }
        let policy = json!({"Statement": {
            "Effect": "Deny", "Principal": {"AWS": format!("arn:aws:iam:::user/{name}")}, "Action": "s3:*", "Resource": "*",
        }});
        assert_eq!(
            new.ask("PUT", "/bucket?policy", &[], policy.to_string().as_bytes()).status,
            204
        );
        is(read(&new, (name, ANN.1)), DENIED);
    }
    is(read(&new, ("team", ANN.1)), NOBODY);
}

#[test]
fn keys_of_a_user_with_the_name_of_the_new_root_do_not_become_roots() {
    let old =
        World::set_up(1, false, |settings| settings.credentials = Credentials::new(BEN.0, BEN.1));
    add_user(&old, BEN, (ACCESS, "of-a-mere-user")).is_done();
    add_key(&old, BEN, ANN, &json!({"targetUser": ACCESS})).is_done();
    let (new, report) = moved(&old, BEN);
    assert!(report["failed"]["serviceAccounts"][0].is_object(), "{report}");
    is(read(&new, ANN), NOBODY);
}

#[test]
fn an_iam_policy_that_allows_uploads_allows_their_tags_unless_it_denies_them() {
    let world = world();
    let said = |effect, action| json!({"Effect": effect, "Action": action, "Resource": "arn:aws:s3:::bucket/*"});
    let (puts, gets) = (said("Allow", "s3:PutObject"), said("Allow", "s3:GetObject"));
    add_policy(&world, "own", &json!([puts, gets]));
    add_user(&world, ROOT, ANN).is_done();
    attach(&world, ROOT, ("user", "ann"), "own").is_done();
    let bounds = json!({"policy": {"Version": "2012-10-17", "Statement": [puts]}});
    add_key(&world, ANN, BEN, &bounds).is_done();
    let tries = |signer| {
        [
            ("PUT", "/bucket/key", ("x-amz-tagging", "a=b")),
            ("POST", "/bucket/key?uploads", ("x-amz-tagging", "a=b")),
            ("PUT", "/bucket/copy", ("x-amz-copy-source", "bucket/key")),
        ]
        .map(|(method, target, header)| world.ask_as(signer, method, target, &[header], b"").status)
    };
    assert_eq!([ANN, BEN].map(tries), [[200; 3], [200, 200, 403]]);
    let none = b"<Tagging><TagSet/></Tagging>";
    assert_eq!(world.ask_as(ANN, "PUT", "/bucket/key?tagging", &[], none).status, 403);
    assert_eq!(world.ask_as(ANN, "GET", "/bucket/key?tagging", &[], b"").status, 403);
    add_policy(&world, "own", &json!([puts, gets, said("Deny", "s3:PutObjectTagging")]));
    assert_eq!([ANN, BEN].map(tries), [[403; 3]; 2]);
    // What a bucket allows is read as by S3.
    add_policy(&world, "own", &json!([gets]));
    let policy = br#"{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:PutObject", "Resource": "*"}}"#;
    assert_eq!(world.ask("PUT", "/bucket?policy", &[], policy).status, 204);
    assert_eq!(tries(ANN), [403; 3]);
}

#[test]
fn an_iam_policy_drops_a_wildcard_principal_and_refuses_a_named_one() {
    let world = world();
    let put = |principal: Value| {
        let statement =
            json!({"Effect": "Allow", "Principal": principal, "Action": "s3:*", "Resource": "*"});
        let policy = json!({"Version": "2012-10-17", "Statement": statement});
        put_plain(&world, ROOT, "add-canned-policy?name=all", &policy)
    };
    for anybody in [json!("*"), json!(""), json!({"AWS": ["*"]})] {
        put(anybody).is_done();
        let info = ask(&world, ROOT, "GET", "info-canned-policy?name=all").document;
        assert_eq!(
            info["Statement"],
            json!([{"Effect": "Allow", "Action": ["s3:*"], "Resource": ["*"]}])
        );
    }
    put(json!({"AWS": ["ann"]})).is(400, "XMinioMalformedIAMPolicy");
}

fn import(world: &World, documents: &[(&str, Value)]) -> Value {
    let written = |(name, document): &(&str, Value)| {
        (format!("iam-assets/{name}.json"), document.to_string().into_bytes())
    };
    let archive = basalt_admin::calls::archive::write(documents.iter().map(written));
    send(world, ROOT, ("PUT", "import-iam-v2"), &archive).document
}

/// A known class: a denial is lost on the way, and what it held back is not.
#[test]
fn a_partly_failed_import_grants_no_extra_permissions() {
    let unclear = |effect| {
        let statement = json!({"Effect": effect, "Action": "s3:Unheard", "Resource": "*"});
        json!({"Version": "2012-10-17", "Statement": [statement]})
    };
    let denial = json!({"Version": "2012-10-17", "Statement": [
        {"Effect": "Deny", "Action": "s3:GetObject", "Resource": "*"}]});
    let policies = json!({
        "denies": unclear("Deny"), "allows": unclear("Allow"), "readonly": unclear("Allow"),
        "a/b": denial, "plain": denial,
    });
    for (own, group, of_group, expected) in [
        ("denies", "team", "readwrite", DENIED),
        ("readwrite", "team", "denies", DENIED),
        ("allows", "team", "readwrite", FOUND),
        ("readonly", "team", "", DENIED),
        ("plain,vanished", "team", "readwrite", DENIED),
        ("a/b", "team", "readwrite", DENIED),
        ("readwrite", "team", "a/b", DENIED),
        ("readwrite", "a/team", "plain", DENIED),
    ] {
        let world = filled();
        let documents = [
            ("policies", policies.clone()),
            ("users", json!({"ann": {"secretKey": ANN.1, "status": "enabled"}})),
            ("groups", json!({group: {"status": "enabled", "members": ["ann"]}})),
            ("user_mappings", json!({"ann": {"policy": own}})),
            ("group_mappings", json!({group: {"policy": of_group}})),
        ];
        let report = import(&world, &documents);
        assert_eq!(read(&world, ANN).1, expected.1, "{own}, and {of_group} of {group}: {report}");
        assert_eq!(report["failed"]["users"].is_array(), group == "a/team", "{report}");
        if own == "denies" {
            add_policy(
                &world,
                "denies",
                &json!([{"Effect": "Deny", "Action": "s3:PutObject", "Resource": "*"}]),
            );
            import(&world, &documents);
            is(read(&world, ANN), FOUND);
        }
    }
}

/// Ann may read and write, but for what `condition` says. Ben is a key of hers.
fn denied_where(condition: &Value) -> World {
    let world = filled();
    let denial =
        json!([{"Effect": "Deny", "Action": "s3:*", "Resource": "*", "Condition": condition}]);
    add_policy(&world, "denial", &denial);
    add_user(&world, ROOT, ANN).is_done();
    for policy in ["readwrite", "denial"] {
        attach(&world, ROOT, ("user", "ann"), policy).is_done();
    }
    add_key(&world, ANN, BEN, &json!({})).is_done();
    world
}

#[test]
fn principal_type_distinguishes_a_user_from_its_service_accounts() {
    let world = denied_where(&json!({"StringEquals": {"aws:principaltype": "AssumedRole"}}));
    is(read(&world, ANN), FOUND);
    is(read(&world, BEN), DENIED);
    // To a bucket both are the user.
    let of_users = json!({"StringEquals": {"aws:PrincipalType": "User"}});
    let world = denied_where(&of_users);
    is(read(&world, ANN), DENIED);
    is(read(&world, BEN), FOUND);
    let policy = json!({"Statement": {"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": "*", "Condition": of_users}});
    assert_eq!(world.ask("PUT", "/bucket?policy", &[], policy.to_string().as_bytes()).status, 204);
    is(read(&world, BEN), DENIED);
}

#[test]
fn the_source_of_a_copy_is_the_same_with_a_slash_before_it() {
    for named in ["/bucket/k*", "bucket/k*"] {
        let world = denied_where(&json!({"StringLike": {"s3:x-amz-copy-source": named}}));
        let copy = |source| {
            world.ask_as(ANN, "PUT", "/bucket/copy", &[("x-amz-copy-source", source)], b"")
        };
        let sources = ["/bucket/key", "bucket/key", "/bucket/absent"];
        assert_eq!(sources.map(|source| copy(source).status), [403, 403, 404], "{named}");
    }
}

#[test]
fn members_of_a_disabled_group_are_denied_access() {
    let world = denied_where(&json!({"Bool": {"aws:SecureTransport": true}}));
    let members = json!({"group": "team", "members": ["ann"]});
    put_plain(&world, ROOT, "update-group-members", &members).is_done();
    for (status, expected) in [("disabled", DENIED), ("enabled", FOUND)] {
        ask(&world, ROOT, "PUT", &format!("set-group-status?group=team&status={status}")).is_done();
        is(read(&world, ANN), expected);
        is(read(&world, BEN), expected);
    }
}

#[test]
fn list_buckets_is_denied_to_a_user_who_may_see_no_bucket() {
    let world = filled();
    add_user(&world, ROOT, ANN).is_done();
    let list = |signer| world.ask_as(signer, "GET", "/", &[], b"").status;
    assert_eq!([ANN, ALICE].map(list), [403, 200]);
    attach(&world, ROOT, ("user", "ann"), "readonly").is_done();
    assert_eq!(list(ANN), 200);
}

#[test]
fn a_small_archive_that_would_exhaust_the_memory_is_rejected_before_it_is_parsed() {
    let (world, text) = (world(), format!(r#"{{"p":[{}0]}}"#, "0,".repeat(600_000)));
    for (call, file) in
        [("import-iam", "iam-assets/policies.json"), ("import-bucket-metadata", "lake/policy.json")]
    {
        let archive = basalt_admin::calls::archive::write([(file.to_owned(), text.clone().into())]);
        let response = answer(&world, ROOT, ("PUT", call), &archive);
        assert_eq!(response.status, 400, "{call}");
        assert!(response.text().contains("Raise BASALT_MEMORY"), "{}", response.text());
    }
}
