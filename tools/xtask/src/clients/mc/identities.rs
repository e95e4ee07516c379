//! `mc admin` for users, groups, policies and access keys, and the resulting permissions. Exit
//! statuses matter, because setup scripts such as those of MinIO's Helm chart depend on them.

use std::fs::{self, File};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{Mc, SECRET};
use crate::clients::REQUEST_LIMIT;
use crate::clients::report::Checks;
use crate::command;

/// Somebody who is made for the run, and its alias.
struct Subject<'a> {
    mc: &'a Mc<'a>,
    name: String,
    alias: &'static str,
}

pub(super) fn run(mc: &Mc<'_>, checks: &mut Checks) {
    let tag = &mc.job.site.tag;
    let user = Subject { mc, name: format!("ann-{tag}"), alias: "ann" };
    checks.check("admin user", user.come_and_go());
    checks.check("admin policy", user.get_policies());
    checks.check("admin group", user.join_group(&format!("team-{tag}")));
    checks.check("admin accesskey", user.make_keys());
    checks.check("admin user svcacct", user.make_service_accounts());
    checks.check("admin user of somebody who may not", user.is_held_back());
    checks.check("admin cluster iam", user.moves());
    checks.check("admin user rm", user.leave());
    checks.check("as the Helm chart sets up", set_up(mc, &format!("console-{tag}")));
}

impl Mc<'_> {
    pub(super) fn refusal(&self, arguments: &[&str]) -> Result<String> {
        let common = ["--config-dir", "config", "--quiet", "--no-color"];
        self.job.refusal(&[&common, arguments].concat())
    }

    /// The documents that `--json` prints, one a line.
    pub(super) fn json_lines(&self, arguments: &[&str]) -> Result<Vec<Value>> {
        let said = self.run(&[arguments, &["--json"]].concat())?;
        let documents = serde_json::Deserializer::from_slice(&said).into_iter();
        documents.collect::<Result<_, _>>().context("it is no JSON")
    }

    fn policy_file(&self, name: &str, actions: &[&str]) -> Result<String> {
        let bucket = &self.job.bucket;
        let resources = [format!("arn:aws:s3:::{bucket}"), format!("arn:aws:s3:::{bucket}/*")];
        let statement =
            json!({"Sid": "", "Effect": "Allow", "Action": actions, "Resource": resources});
        let policy = json!({"Version": "2012-10-17", "Statement": [statement]});
        fs::write(self.job.path(name), policy.to_string())?;
        Ok(name.to_owned())
    }
}

impl Subject<'_> {
    /// What it sees of the bucket.
    fn sees(&self) -> Result<Vec<u8>> {
        self.mc.run(&["ls", &format!("{}/{}", self.alias, self.mc.job.bucket)])
    }

    fn sees_nothing(&self) -> Result<String> {
        self.mc.refusal(&["ls", &format!("{}/{}", self.alias, self.mc.job.bucket)])
    }

    fn sign_in(&self, secret: &str) -> Result<()> {
        let endpoint = &self.mc.job.site.endpoint;
        self.mc.run(&["alias", "set", self.alias, endpoint, &self.name, secret]).map(drop)
    }

    fn come_and_go(&self) -> Result<String> {
        let (mc, name) = (self.mc, self.name.as_str());
        ensure!(mc.refusal(&["admin", "user", "info", "site", name])?.contains("not exist"));
        mc.run(&["admin", "user", "add", "site", name, SECRET])?;
        let listed = mc.json_lines(&["admin", "user", "ls", "site"])?;
        ensure!(listed.iter().any(|user| user["accessKey"] == name), "it is not listed");
        self.sign_in(SECRET)?;
        self.sees_nothing()?;
        mc.run(&["admin", "policy", "attach", "site", "readwrite", "--user", name])?;
        self.sees()?;
        mc.run(&["admin", "user", "disable", "site", name])?;
        self.sees_nothing()?;
        mc.run(&["admin", "user", "enable", "site", name])?;
        self.sees()?;
        let output = mc.json_lines(&["admin", "user", "info", "site", name])?;
        ensure!(output[0]["policyName"] == "readwrite", "{output:?}");
        mc.run(&["admin", "policy", "detach", "site", "readwrite", "--user", name])?;
        self.sees_nothing()?;
        Ok(String::new())
    }

    fn get_policies(&self) -> Result<String> {
        let (mc, name) = (self.mc, self.name.as_str());
        let policy = format!("lists-{}", mc.job.site.tag);
        let file = mc.policy_file("lists.json", &["s3:ListBucket", "s3:GetBucketLocation"])?;
        let refused = mc.refusal(&["admin", "policy", "info", "site", &policy])?;
        ensure!(refused.contains("not exist"), "{refused}");
        mc.run(&["admin", "policy", "create", "site", &policy, &file])?;
        let output = mc.json_lines(&["admin", "policy", "info", "site", &policy])?;
        ensure!(output[0]["policyInfo"]["PolicyName"] == policy.as_str(), "{output:?}");
        mc.run(&["admin", "policy", "attach", "site", &policy, "--user", name])?;
        // Once more is no failure: scripts run again.
        mc.run(&["admin", "policy", "attach", "site", &policy, "--user", name])?;
        self.sees()?;
        let entities = ["admin", "policy", "entities", "site", "--policy", &policy];
        let output = mc.json_lines(&[&entities[..], &["--policy", "consoleAdmin"]].concat())?;
        let users = &output[0]["result"]["policyMappings"][0]["users"];
        ensure!(*users == json!([name]), "{output:?}");
        let refused = mc.refusal(&["admin", "policy", "rm", "site", &policy])?;
        ensure!(refused.contains("in use"), "{refused}");
        mc.run(&["admin", "policy", "detach", "site", &policy, "--user", name])?;
        mc.run(&["admin", "policy", "rm", "site", &policy])?;
        self.sees_nothing()?;
        Ok(String::new())
    }

    fn join_group(&self, group: &str) -> Result<String> {
        let (mc, name) = (self.mc, self.name.as_str());
        mc.run(&["admin", "group", "add", "site", group, name])?;
        mc.run(&["admin", "policy", "attach", "site", "readwrite", "--group", group])?;
        self.sees()?;
        let output = mc.json_lines(&["admin", "group", "info", "site", group])?;
        ensure!(output[0]["members"] == json!([name]), "{output:?}");
        mc.run(&["admin", "group", "disable", "site", group])?;
        self.sees_nothing()?;
        mc.run(&["admin", "group", "enable", "site", group])?;
        mc.refusal(&["admin", "group", "rm", "site", group])?;
        mc.run(&["admin", "group", "rm", "site", group, name])?;
        self.sees_nothing()?;
        mc.run(&["admin", "group", "rm", "site", group])?;
        mc.refusal(&["admin", "group", "info", "site", group])?;
        Ok(String::new())
    }

    fn make_keys(&self) -> Result<String> {
        let (mc, name) = (self.mc, self.name.as_str());
        mc.run(&["admin", "policy", "attach", "site", "readwrite", "--user", name])?;
        let made = mc.json_lines(&["admin", "accesskey", "create", self.alias])?;
        let text = |member: &str| made[0][member].as_str().context("no key").map(str::to_owned);
        let (key, secret) = (text("accessKey")?, text("secretKey")?);
        let own = Subject { mc, name: key.clone(), alias: "key" };
        own.sign_in(&secret)?;
        own.sees()?;
        let listed = mc.json_lines(&["admin", "accesskey", "ls", "site", name])?;
        ensure!(listed[0]["svcaccs"][0]["accessKey"] == key.as_str(), "{listed:?}");
        let file = mc.policy_file("reads.json", &["s3:GetObject"])?;
        mc.run(&["admin", "accesskey", "edit", "site", &key, "--policy", &file])?;
        own.sees_nothing()?;
        mc.run(&["admin", "accesskey", "disable", "site", &key])?;
        mc.run(&["admin", "accesskey", "enable", "site", &key])?;
        mc.run(&["admin", "accesskey", "rm", "site", &key])?;
        own.sees_nothing()?;
        Ok(String::new())
    }

    fn make_service_accounts(&self) -> Result<String> {
        let (mc, name) = (self.mc, self.name.as_str());
        let key = format!("svc-{}", mc.job.site.tag);
        let add = ["admin", "user", "svcacct", "add", "site", name, "--access-key", &key];
        let file = mc.policy_file("lists.json", &["s3:ListBucket"])?;
        mc.run(&[&add[..], &["--secret-key", SECRET, "--policy", &file]].concat())?;
        let own = Subject { mc, name: key.clone(), alias: "svc" };
        own.sign_in(SECRET)?;
        own.sees()?;
        let output = mc.json_lines(&["admin", "user", "svcacct", "info", "site", &key])?;
        ensure!(output[0]["parentUser"] == name && output[0]["policy"].is_object(), "{output:?}");
        let listed = mc.json_lines(&["admin", "user", "svcacct", "ls", "site", name])?;
        ensure!(listed.iter().any(|one| one["accessKey"] == key.as_str()), "{listed:?}");
        mc.run(&["admin", "user", "svcacct", "disable", "site", &key])?;
        own.sees_nothing()?;
        mc.run(&["admin", "user", "svcacct", "enable", "site", &key])?;
        own.sees()?;
        mc.run(&["admin", "user", "svcacct", "rm", "site", &key])?;
        mc.refusal(&["admin", "user", "svcacct", "info", "site", &key])?;
        Ok(String::new())
    }

    fn is_held_back(&self) -> Result<String> {
        for arguments in [
            &["admin", "user", "ls", self.alias][..],
            &["admin", "user", "add", self.alias, "somebody", SECRET],
            &["admin", "policy", "attach", self.alias, "consoleAdmin", "--user", &self.name],
        ] {
            let refused = self.mc.refusal(arguments);
            refused.with_context(|| format!("{arguments:?} is for administrators"))?;
        }
        Ok(String::new())
    }

    /// Out of the server and back, with what was changed meanwhile undone.
    fn moves(&self) -> Result<String> {
        let (mc, name) = (self.mc, self.name.as_str());
        let cluster = ["admin", "cluster", "iam"];
        mc.run(&[&cluster[..], &["export", "site", "--output", "identities.zip"]].concat())?;
        mc.run(&["admin", "user", "rm", "site", name])?;
        self.sees_nothing()?;
        let output =
            mc.json_lines(&[&cluster[..], &["import", "site", "identities.zip"]].concat())?;
        let added = output[0]["added"]["users"].as_array().context("no users were taken")?;
        ensure!(added.iter().any(|user| user == name), "{output:?}");
        self.sees()?;
        Ok(String::new())
    }

    fn leave(&self) -> Result<String> {
        self.mc.run(&["admin", "user", "rm", "site", &self.name])?;
        self.sees_nothing()?;
        self.mc.refusal(&["admin", "user", "rm", "site", &self.name])?;
        Ok(String::new())
    }
}

/// Policies, users and service accounts in the order of the chart, each looked for before it is made; then the
/// same once more, as an upgrade does it.
fn set_up(mc: &Mc<'_>, user: &str) -> Result<String> {
    let (policy, key) = (format!("{user}-policy"), format!("{user}-key"));
    let file = mc.policy_file("chart.json", &["s3:ListBucket", "s3:GetObject", "s3:PutObject"])?;
    for turn in 0..2 {
        let is_there = |arguments: &[&str]| match turn {
            0 => mc.refusal(arguments).map(drop),
            _ => mc.run(arguments).map(drop),
        };
        is_there(&["admin", "policy", "info", "site", &policy])?;
        mc.run(&["admin", "policy", "create", "site", &policy, &file])?;
        is_there(&["admin", "user", "info", "site", user])?;
        if turn == 0 {
            // Name and secret come by the standard input, so that no list of processes shows them.
            let input = mc.job.path("credentials");
            fs::write(&input, format!("{user}\n{SECRET}\n"))?;
            let mut add = mc.job.command();
            add.args(["--config-dir", "config", "admin", "user", "add", "site"]);
            command::output_of(&mut add, File::open(input)?, REQUEST_LIMIT)?;
        }
        mc.run(&["admin", "policy", "attach", "site", &policy, &format!("--user={user}")])?;
        is_there(&["admin", "user", "svcacct", "info", "site", &key])?;
        if turn == 0 {
            let add = ["admin", "user", "svcacct", "add", "--access-key", &key];
            mc.run(&[&add[..], &["--secret-key", SECRET, "site", user]].concat())?;
        }
    }
    let own = Subject { mc, name: key, alias: "chart" };
    own.sign_in(SECRET)?;
    own.sees()?;
    mc.run(&["admin", "user", "rm", "site", user])?;
    own.sees_nothing()?;
    mc.run(&["admin", "policy", "rm", "site", &policy])?;
    Ok(String::new())
}
