//! LDAP sync. One of two users leaves the directory after the deployment's owner has failed. That user's
//! session must end on all other nodes, and the other user's must stay valid.

use std::rc::Rc;
use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_fixture::admin::Signer;
use basalt_fixture::node::send_to;
use basalt_iam::providers::ldap::testing::{ACCOUNT, Entry};
use basalt_s3::testing::TestRequest;
use basalt_world::node_failure::{DETECTION, await_work};

use super::cluster::Cluster;

const OWNER: usize = 0;
const PASSWORD: &str = "password";
/// The sync's interval, and one more minute.
const WORK_MAX: Duration = Duration::from_secs(660);

struct Session {
    signer: Signer,
    token: String,
}

pub(super) async fn run(cluster: &Rc<Cluster>) {
    let entry = |dn, name| -> Entry { (dn, PASSWORD, vec![("uid", name)]) };
    let (ann, ben) = (entry("uid=ann,dc=test", "ann"), entry("uid=ben,dc=test", "ben"));
    cluster.outside.directory.set(vec![ann, ben.clone()]);
    let (account, password) = ACCOUNT;
    let settings = format!(
        "server_addr=directory.test user_dn_search_base_dn=dc=test user_dn_search_filter=(uid=%s) \
         lookup_bind_dn={account} lookup_bind_password=\"{password}\""
    );
    cluster.admin("PUT", "idp-config/ldap/_", &settings).await;
    let (leaving, staying) = (sign_in(cluster, "ann").await, sign_in(cluster, "ben").await);
    assert!(leaving.is_valid(cluster, cluster.any_node()).await);

    cluster.fail(OWNER);
    cluster.outside.directory.set(vec![ben]);
    cluster.world.sleep(DETECTION).await;
    let has_ended = async || !leaving.is_valid(cluster, cluster.any_node()).await;
    await_work(&cluster.world, "LDAP sync", WORK_MAX, has_ended).await;

    cluster.recover().await;
    for node in cluster.healthy_nodes() {
        assert!(!leaving.is_valid(cluster, node).await, "a session has returned on node {node}");
        assert!(staying.is_valid(cluster, node).await, "a session has ended on node {node}");
    }
}

async fn sign_in(cluster: &Cluster, name: &str) -> Session {
    let attach = format!(r#"{{"user": "{name}", "policies": ["readwrite"]}}"#);
    cluster.admin("POST", "idp/ldap/policy/attach", &attach).await;
    let form = format!(
        "Action=AssumeRoleWithLDAPIdentity&Version=2011-06-15&LDAPUsername={name}&LDAPPassword={PASSWORD}"
    );
    let head =
        TestRequest::new("POST", "/", "").with("content-type", "application/x-www-form-urlencoded");
    let head = head.without("x-amz-date").without("x-amz-content-sha256");
    let response = send_to(cluster.server(cluster.any_node()), &head, form.as_bytes()).await;
    let response = response.expect("a healthy node responds");
    assert_eq!(response.status, 200, "{}", response.text());
    let field = |name| response.element(name).to_owned();
    let signer: Signer = (field("AccessKeyId").leak(), field("SecretAccessKey").leak());
    Session { signer, token: field("SessionToken") }
}

impl Session {
    async fn is_valid(&self, cluster: &Cluster, node: usize) -> bool {
        let headers = [("x-amz-security-token", self.token.as_str())];
        let response = cluster
            .send_to(cluster.server(node), self.signer, ("HEAD", "/bucket", &headers, b""))
            .await;
        let status = response.expect("a healthy node responds").status;
        assert!(status < 500, "HEAD has failed with {status} on node {node}");
        status == 200
    }
}
