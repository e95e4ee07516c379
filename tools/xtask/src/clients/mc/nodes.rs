//! `mc admin` on four nodes: a change on one node applies on all once it is acknowledged, and each
//! node reports on the whole cluster.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Context, Result, ensure};

use super::{Mc, SECRET, identities, keeping, onlooking, operating};
use crate::clients::job::Job;
use crate::clients::report::Checks;

const USER: &str = "ann";

/// The name of the key that the nodes have, and that with the key.
const MASTER_KEY: &str = "of-the-site";
pub(crate) const KMS_SECRET_KEY: &str = "of-the-site:MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";

/// The aliases of root at each node, and of the user.
const ROOT: [&str; 4] = ["one", "two", "three", "four"];
const ANN: [&str; 4] = ["ann-one", "ann-two", "ann-three", "ann-four"];

/// `job` is at the first of the nodes.
pub(crate) fn run(job: &Job<'_>, endpoints: &[String; 4], checks: &mut Checks) {
    let mc = Mc { job, bucket: format!("one/{}", job.bucket) };
    let nodes = Nodes { mc: &mc, endpoints };
    checks.check("every node tells of all", nodes.tell_of_all());
    checks.check("users and policies hold at every node", nodes.go_by_the_same_users());
    checks.check("encrypt, and what it encrypts", keeping::encrypt(&mc));
    checks.check("retention and legalhold", keeping::lock(&mc));
    checks.check("ilm rule, and what it expires", keeping::expire(&mc));
    checks.check("settings hold at every node", nodes.go_by_the_same_settings());
    checks.check("requests of one node are seen at another", nodes.see_each_other());
    checks.check(
        "admin kms key status",
        mc.says("admin kms key status two", MASTER_KEY).map(|()| String::new()),
    );
    // All that one node is asked, too.
    let mc = Mc { job, bucket: format!("site/{}", job.bucket) };
    checks.check("alias set, and cp", mc.alias().and_then(|_| mc.copy()));
    checks.check("admin heal", mc.heal());
    checks.check("admin cluster bucket", mc.move_settings());
    identities::run(&mc, checks);
    operating::run(&mc, checks);
    onlooking::run(&mc, checks);
}

struct Nodes<'a> {
    mc: &'a Mc<'a>,
    endpoints: &'a [String; 4],
}

impl Nodes<'_> {
    fn sign_in(&self, aliases: &[&str; 4], name: &str, secret: &str) -> Result<()> {
        for (alias, endpoint) in aliases.iter().zip(self.endpoints) {
            self.mc.run(&["alias", "set", alias, endpoint, name, secret])?;
        }
        Ok(())
    }

    fn tell_of_all(&self) -> Result<String> {
        let keys = &self.mc.job.site.credentials;
        self.sign_in(&ROOT, &keys.access, &keys.secret)?;
        self.mc.run(&["mb", &self.mc.bucket])?;
        for alias in ROOT {
            let info = self.mc.json_lines(&["admin", "info", alias])?;
            let servers = info[0]["info"]["servers"].as_array().context("no servers")?;
            let online = servers.iter().filter(|server| server["state"] == "online").count();
            ensure!(online == ROOT.len(), "{alias} tells of {online} nodes: {info:?}");
        }
        Ok(String::new())
    }

    /// Whether the user may list the bucket, which is asked at every node.
    fn ann_may(&self, may: bool) -> Result<()> {
        for alias in ANN {
            let target = format!("{alias}/{}", self.mc.job.bucket);
            let outcome = match may {
                true => self.mc.run(&["ls", &target]).map(drop),
                false => self.mc.refusal(&["ls", &target]).map(drop),
            };
            outcome.with_context(|| format!("{alias} should be let in: {may}"))?;
        }
        Ok(())
    }

    /// Each change is made at another node.
    fn go_by_the_same_users(&self) -> Result<String> {
        let mc = self.mc;
        mc.run(&["admin", "user", "add", "one", USER, SECRET])?;
        self.sign_in(&ANN, USER, SECRET)?;
        self.ann_may(false)?;
        mc.run(&["admin", "policy", "attach", "two", "readwrite", "--user", USER])?;
        self.ann_may(true)?;
        mc.run(&["admin", "user", "disable", "three", USER])?;
        self.ann_may(false)?;
        mc.run(&["admin", "user", "enable", "four", USER])?;
        self.ann_may(true)?;
        mc.run(&["admin", "user", "rm", "two", USER])?;
        self.ann_may(false)?;
        Ok(String::new())
    }

    fn go_by_the_same_settings(&self) -> Result<String> {
        let mc = self.mc;
        mc.run(&["admin", "config", "set", "three", "storage_class", "rrs=EC:0"])?;
        for alias in ROOT {
            let said = mc.run(&["admin", "config", "get", alias, "storage_class"])?;
            let said = String::from_utf8_lossy(&said);
            ensure!(said.contains("rrs=EC:0"), "{alias}: {said}");
        }
        mc.run(&["admin", "config", "reset", "four", "storage_class"])?;
        let said = mc.run(&["admin", "config", "get", "one", "storage_class"])?;
        ensure!(!String::from_utf8_lossy(&said).contains("rrs=EC:0"), "it was reset");
        Ok(String::new())
    }

    fn see_each_other(&self) -> Result<String> {
        let is_seen = AtomicBool::new(false);
        let target = format!("four/{}", self.mc.job.bucket);
        thread::scope(|scope| {
            let asking = scope.spawn(|| {
                while !is_seen.load(Ordering::Relaxed) {
                    self.mc.run(&["ls", &target])?;
                }
                anyhow::Ok(())
            });
            let address = self.endpoints[3].trim_start_matches("http://");
            let words = format!("\"host\":\"{address}\"");
            let seen = self.mc.until(&["admin", "trace", "one", "--json"], &words);
            is_seen.store(true, Ordering::Relaxed);
            asking.join().expect("it does not panic")?;
            seen
        })
    }
}
