//! The effects of `find`, `tag` and the commands that watch a server, and the forms of flags and help.

use std::fs::{self, File};
use std::process::Stdio;

use basalt_harness::text;
use serde_json::Value;

use crate::shell::Shell;

/// The bucket `s/bkt`, whose objects contain their keys.
fn with_objects(keys: &[&str]) -> Shell {
    let shell = Shell::with_server();
    shell.ok("basalt mb s/bkt");
    for key in keys {
        let mut pipe = shell.command(r#"printf %s "$KEY" | basalt pipe "s/bkt/$KEY""#);
        assert!(pipe.env("KEY", key).output().unwrap().status.success(), "{key}");
    }
    shell
}

fn documents(output: &str) -> Vec<Value> {
    output.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

/// As the server returns them, as `KEY=VALUE` with spaces between.
fn stored_tags(shell: &Shell, target: &str) -> String {
    let document = text(&shell.cluster.client(0).get(target));
    let tags = document.split("<Key>").skip(1).map(|tag| tag.split("</Value>").next().unwrap());
    Vec::from_iter(tags).join(" ").replace("</Key><Value>", "=")
}

#[test]
fn find_selects_what_meets_all_conditions() {
    let shell = with_objects(&["a.txt", "log/1.txt", "log/old/22.gz", "logs/3.txt"]);
    shell.ok("echo | basalt pipe --attr Owner=ann --tags kind=x s/bkt/z");
    for (arguments, expected) in [
        ("s/bkt --name '*.txt' --ignore 'logs/*'", "a.txt log/1.txt"),
        ("s/bkt/ --path 'log/*' --larger 9", "log/old/22.gz"),
        ("s/bkt/log", "log/1.txt log/old/22.gz"),
        ("s/bkt/a.txt", "a.txt"),
        ("s --regex '^bkt/[^/]+$' --smaller 5", "z"),
        ("s/bkt --maxdepth 1", "a.txt log/ logs/ z"),
        ("s --maxdepth 1", "s/bkt"),
        ("s/bkt --older-than 1w", ""),
        ("s/bkt --newer-than 2020.01.01 --name old", "log/old/22.gz"),
        ("s/bkt --metadata owner=^a --tags kind=x", "z"),
        ("s/bkt --metadata owner=^b", ""),
        ("s/bkt --name '[az]*' --tags kind=", "a.txt"),
    ] {
        let found = shell.ok(&format!("basalt find {arguments}")).replace("s/bkt/", "");
        assert_eq!(Vec::from_iter(found.lines()).join(" "), expected, "{arguments}");
    }
    let url = shell.ok("basalt find s/bkt/a.txt --print {url}");
    assert_eq!(shell.ok(&format!("curl --fail --silent '{}'", url.trim())), "a.txt");
    shell.fails("basalt find s/bkt/lo", 1, "no such file");
    shell.fails("basalt find s/bkt --watch", 2, "--watch");
    shell.fails("basalt find s/bkt --name '[a'", 2, "expected a pattern");
    shell.fails("basalt find . --tags a=b", 2, "needs a store");
}

#[test]
fn find_reads_local_ages_and_follows_no_link() {
    let shell = Shell::new(None);
    shell.ok("mkdir -p d/sub other; touch d/new other/x; ln -s ../other d/link
              touch -d '8 days ago' d/sub/old; touch -d '6 days ago' d/recent");
    let found = |flags: &str| shell.ok(&format!("basalt find d --print {{base}} {flags}"));
    assert_eq!(found(""), "d\nlink\nnew\nrecent\nsub\nold\n");
    assert_eq!(found("--older-than 1w"), "old\n");
    assert_eq!(found("--older-than 5.5d --newer-than 1w"), "recent\n");
    assert_eq!(found("--maxdepth 1 --path 'sub*'"), "sub\n");
    shell.fails("basalt find missing/bucket", 1, "no such file");
}

#[test]
fn a_key_becomes_neither_arguments_nor_code() {
    let keys = ["$(touch injected)", "-n", "a b", "c';touch injected;'", "plain", "{dir}"];
    let shell = with_objects(&keys);
    shell.ok("mkdir out; basalt find s/bkt --exec 'basalt cp {} out/{base}'");
    for key in keys {
        assert_eq!(fs::read_to_string(shell.path("out").join(key)).unwrap(), key);
    }
    let as_argument = r#"basalt find s/bkt --exec "sh -c 'basalt cat \"\$1\"' sh {}""#;
    assert_eq!(shell.ok(as_argument), keys.concat());

    shell.fails(r#"basalt find s/bkt --exec "sh -c 'echo {base}'" > said"#, 1, "of its own");
    assert_eq!(shell.ok("cat said"), "plain\n");
    shell.fails("basalt find s/bkt --name '?n' --exec 'touch {base} injected'", 1, "as a flag");
    assert!(!shell.path("injected").exists());

    shell.fails(r#"basalt find s/bkt --exec "sh -c 'echo ran; exit 3'" > said"#, 1, "status: 3");
    assert_eq!(shell.ok("cat said"), "ran\n");
}

#[test]
fn tags_change_only_on_the_named_bucket_objects_or_versions() {
    let shell = with_objects(&["log/1", "logs/2"]);
    let tags = |target: &str| stored_tags(&shell, target);
    shell.ok("basalt tag set s/bkt team=ops; basalt tag set -r s/bkt/log 'a=b c&d=%2B'");
    assert_eq!(tags("/bkt/log/1?tagging="), "a=b c d=+");
    assert_eq!(tags("/bkt/logs/2?tagging="), "");
    assert_eq!(shell.ok("basalt tag list s/bkt"), "Name  : s/bkt\nteam  : ops\n");
    shell.fails("basalt tag set s/bkt ''", 2, "tag remove");
    shell.fails("basalt tag remove --versions s/bkt", 2, "no versions");
    shell.fails("basalt tag remove --rewind 1d s/bkt", 2, "--rewind");
    shell.ok("basalt tag remove -r s/bkt");
    assert_eq!([tags("/bkt/log/1?tagging="), tags("/bkt?tagging=")], ["", "team=ops"]);
    shell.ok("basalt tag remove s/bkt");
    shell.fails("basalt tag list s/bkt", 1, "tag set");

    shell.ok(
        "basalt version enable s/bkt; for key in k k k2; do echo | basalt pipe s/bkt/$key; done",
    );
    let versions = documents(&shell.ok("basalt find --json --versions s/bkt/k"));
    let [new, old] = [0, 1].map(|at| versions[at]["versionId"].as_str().unwrap());
    let of_versions = || [new, old].map(|id| tags(&format!("/bkt/k?tagging=&versionId={id}")));
    shell.ok(&format!("basalt tag set --version-id {old} s/bkt/k age=old"));
    assert_eq!(of_versions(), ["", "age=old"]);
    assert_eq!(shell.ok("basalt find s/bkt --versions --tags age=."), format!("s/bkt/k ({old})\n"));
    shell.ok("basalt rm s/bkt/k; basalt tag set --versions s/bkt/k all=1");
    assert_eq!(of_versions(), ["all=1", "all=1"]);
    assert_eq!(tags("/bkt/k2?tagging="), "");
    shell.ok(&format!("basalt tag remove --vid {new} s/bkt/k"));
    assert_eq!(of_versions(), ["", "all=1"]);
    shell.fails("basalt tag set --versions s/bkt/none a=b", 1, "no such file");
}

#[test]
fn the_generated_job_reads_the_metrics() {
    let shell = with_objects(&[]);
    for group in ["", "node", "--api-version v3 system"] {
        let job =
            &documents(&shell.ok(&format!("basalt admin prometheus generate --json s {group}")))[0];
        let [scheme, host, path, token] = [
            &job["scheme"],
            &job["staticConfigs"][0]["targets"][0],
            &job["metricsPath"],
            &job["bearerToken"],
        ]
        .map(|it| it.as_str().unwrap());
        let scrape = format!("curl --fail --silent --show-error {scheme}://{host}{path}");
        assert!(
            shell.ok(&format!("{scrape} -H 'Authorization: Bearer {token}'")).contains("minio_")
        );
        shell.fails(&scrape, 22, "403");
    }
    assert!(!shell.ok("basalt admin prometheus generate s --public").contains("token"));
    let anonymous = format!("MC_HOST_open={} basalt", shell.cluster.url(0));
    shell.fails(&format!("{anonymous} admin prometheus generate open"), 2, "no credentials");
}

#[test]
fn logs_show_earlier_lines_and_follow_until_the_server_stops() {
    let mut shell = Shell::with_server();
    let follow = |name: &str, flags: &str| {
        let mut logs = shell.command(&format!("exec basalt admin logs s {flags}"));
        logs.stdout(File::create(shell.path(name)).unwrap()).stderr(Stdio::null()).spawn().unwrap()
    };
    let followers =
        [follow("all", ""), follow("last", "--json -l 1"), follow("errors", "-t ERROR")];
    let said = |name: &str| fs::read_to_string(shell.path(name)).unwrap();
    let await_text = |name, part| shell.cluster.wait_until(part, || said(name).contains(part));
    await_text("all", "API: S3 over HTTP");
    await_text("last", "\n");
    shell.ok("basalt admin service freeze s; basalt admin service unfreeze s");
    await_text("all", "S3 requests are unfrozen\n");
    await_text("last", r#""message":"S3 requests are unfrozen""#);
    assert!(said("last").lines().count() < said("all").lines().count());
    assert_eq!(said("errors"), "");
    shell.cluster.kill_all();
    for mut follower in followers {
        assert_eq!(follower.wait().unwrap().code(), Some(1));
    }
}

#[test]
fn admin_workers_lists_the_workers_that_the_admin_api_reports() {
    let shell = Shell::with_server();
    let report = shell.cluster.client(0).get("/minio/admin/v3/workers");
    let report: Value = serde_json::from_slice(&report).unwrap();
    let listed = documents(&shell.ok("basalt admin workers s --json"));
    let names = |workers: &[Value]| Vec::from_iter(workers.iter().map(|it| it["name"].clone()));
    assert_eq!(names(&listed), names(report["workers"].as_array().unwrap()));
    assert!(listed.iter().all(|it| it["node"] == report["node"] && it["state"].is_string()));
    let table = shell.ok("basalt admin workers s");
    assert!(table.lines().count() == listed.len() + 1 && table.contains(" healing "), "{table}");
    assert_eq!(shell.ok("basalt admin workers s --errors"), "");
}

#[test]
fn a_flag_set_to_false_counts_as_absent() {
    let shell = with_objects(&["a"]);
    shell.fails("basalt rm -r --force=false s/bkt", 2, "--force");
    shell.fails("basalt rm --force --versions=false --non-current s/bkt/a", 2, "--versions");
    shell.fails("basalt rm -r --force --dry-run=perhaps s/bkt", 2, "perhaps");
    shell.ok("basalt rm -r=true --force=true --dry-run=true s/bkt");
    assert_eq!(shell.ok("MC_JSON=1 basalt --json=false find s/bkt"), "s/bkt/a\n");
    shell.ok("mc rm -r --force=1 --dry-run --dry-run=false s/bkt");
    assert_eq!(shell.ok("basalt find s/bkt"), "");
    shell.ok("mc ready --cluster-read=true s; basalt ready --cluster-read=true s");
}

#[test]
fn the_help_begins_with_the_server_and_the_data_commands() {
    let shell = Shell::new(None);
    for (program, in_order) in [
        (
            "basalt",
            &["Run a server:\n  server ", "Work with data:\n", "  cp ", "  admin ", "  export "][..],
        ),
        (
            "mc",
            &[
                "[OPTIONS] <COMMAND>\n\nWork with data:\n",
                "  find ",
                "  admin ",
                "  ready ",
                "--insecure",
            ],
        ),
    ] {
        let help = shell.ok(&format!("{program} --help"));
        assert!(in_order.iter().map(|it| help.find(it).expect(&help)).is_sorted(), "{help}");
    }
}

#[test]
fn a_bucket_is_marked_as_training_data_and_unmarked() {
    let shell = Shell::with_server();
    shell.ok("basalt mb s/samples");
    let says = |command: &str, state: &str| {
        let printed = shell.ok(&format!("basalt training {command} s/samples"));
        assert_eq!(printed.trim(), format!("Bucket `samples` {state}"));
    };
    let caveat = "It gets no read copies, because objects have at most three data shards, so they \
                  already take few reads";
    let with_shards = format!("is marked as training data, with 4 data shards. {caveat}");
    says("enable", &format!("is marked as training data. {caveat}"));
    says("enable --data-shards 4", &with_shards);
    shell.fails("basalt training enable --data-shards 2 s/samples", 1, "4 to 15");
    says("info", &with_shards);
    says("disable", "is not marked as training data");
    says("info", "is not marked as training data");
}

#[test]
fn the_training_mark_has_an_effect_on_four_data_shards_unless_read_copies_are_off() {
    let off = ". It gets no read copies, because the setting `read_copies enable` is off";
    for (setting, caveat) in [("on", ""), ("off", off)] {
        let shell =
            Shell::new(None).started(&["d{1...8}"], &[("BASALT_READ_COPIES_ENABLE", setting)]);
        shell.ok("basalt mb s/samples");
        let printed = shell.ok("basalt training enable s/samples");
        assert_eq!(printed.trim(), format!("Bucket `samples` is marked as training data{caveat}"));
    }
}
