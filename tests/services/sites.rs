//! Site synchronisation with a single-node site. Both sites create and delete buckets and users, and the
//! cluster's node that exchanges them fails. Both sites must get every change, and none may be undone.

use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_cluster::positions::SetPositions;
use basalt_cluster::runner::{Ownership, Runner};
use basalt_cluster::workers::{SetWorkers, record_sync};
use basalt_engine::level::FeatureLevel;
use basalt_engine::seam::{Clock, Random, Spawn};
use basalt_engine::units::SetIndex;
use basalt_fixture::admin::ROOT;
use basalt_fixture::node::Node;
use basalt_fixture::requests::master;
use basalt_http::server::Server;
use basalt_iam::identity::Address;
use basalt_net::reachability::Reachability;
use basalt_services::sites::calls::Call;
use basalt_services::sites::join::{Introduction, invitations};
use basalt_store::testing::DRIVES;
use basalt_world::node_failure::DETECTION;
use futures_util::FutureExt;
use serde_json::json;

use super::ROUNDS;
use super::cluster::{Cluster, HOST};

const PEER: &str = "peer.test";
const SECRET: &str = "secret-of-all-users";

struct Sites<'a> {
    cluster: &'a Cluster,
    peer: Server,
    /// Each name is that of a bucket and of a user. The value says whether both exist.
    names: BTreeMap<&'static str, bool>,
}

pub(super) async fn run(cluster: &Rc<Cluster>) {
    let mut sites = Sites { cluster, peer: start_peer(cluster).await, names: BTreeMap::new() };
    sites.join().await;
    sites.change().await;
    sites.await_sync().await;
    for _ in 0..ROUNDS {
        // The changes arrive together, so the fault can interrupt applying them.
        cluster.outside.is_offline.set(cluster.below(2) == 0);
        sites.change().await;
        cluster.outside.is_offline.set(false);
        cluster.fail_next_caller(Call::Exchange.line().0).await;
        cluster.world.sleep(DETECTION).await;
        sites.await_sync().await;
        sites.change().await;
        sites.await_sync().await;

        cluster.recover().await;
        let nodes = cluster.healthy_nodes().into_iter().map(|node| cluster.server(node));
        for server in nodes.chain([sites.peer.clone()]) {
            assert_eq!(sites.first_difference(&server).await, None, "a change was undone");
        }
    }
}

async fn start_peer(cluster: &Cluster) -> Server {
    let peer = Node::new(&cluster.world, ROOT, master(2, &[]));
    peer.add_set();
    peer.shift_clock(cluster.clock_offset_ms());
    let server = peer.start(cluster.outside.transport(None)).await;
    cluster.outside.add_host(PEER, move |head, body| peer.send(&head, &body));

    let (store, reach) = (server.store().for_records(), Reachability::new(1));
    let (runtime, level) = (store.runtime(), || FeatureLevel::NEWEST);
    let runner = Runner::new(runtime.clone());
    let workers =
        SetWorkers::new(&runner, &store, SetIndex(0), SetPositions::all_here(DRIVES.into()));
    runtime.spawn(workers.finish_upgrade(reach.clone(), Box::new(level)).map(drop));
    runtime.spawn(record_sync::task((&runner, Ownership::Local), &store, reach, Box::new(level)));
    server.site_replicator().start(&runner, Ownership::Local);
    cluster.world.sleep(DETECTION).await;
    server
}

impl Sites<'_> {
    /// A random healthy node of the cluster, and the other site.
    fn servers(&self) -> [Server; 2] {
        [self.cluster.server(self.cluster.any_node()), self.peer.clone()]
    }

    /// Makes the calls that a deployment makes for `mc admin replicate add`, without its slow encryption.
    async fn join(&self) {
        let (cluster, mut sites) = (self.cluster, Vec::new());
        for (server, host) in self.servers().into_iter().zip([HOST, PEER]) {
            let response = cluster.admin_at(server, ("GET", Call::Introduce.line().1), "").await;
            let introduction: Introduction = serde_json::from_slice(&response.body).expect("JSON");
            let (name, endpoint) = (host.replace('.', "-"), host.to_owned());
            let deployment = introduction.deployment.clone();
            sites
                .push((Address { name, endpoint, deployment, ..Address::default() }, introduction));
        }
        let (now_ms, draw) = (cluster.world.wall().0, || cluster.world.random_u64());
        let invitations = invitations(&sites, &sites[0].0.deployment, now_ms, draw);
        for (server, invitation) in
            self.servers().into_iter().zip(invitations.expect("they may join"))
        {
            let call = ("PUT", Call::Invite.line().1);
            cluster.admin_at(server, call, &json!(invitation).to_string()).await;
        }
    }

    /// Each site creates a bucket and a user. One of them deletes an earlier pair.
    async fn change(&mut self) {
        let cluster = self.cluster;
        let live = Vec::from_iter(self.names.iter().filter(|it| *it.1).map(|it| *it.0));
        if !live.is_empty() {
            let (name, server) =
                (live[cluster.below(live.len())], &self.servers()[cluster.below(2)]);
            self.request(server, "DELETE", &format!("/{name}")).await;
            self.request(
                server,
                "DELETE",
                &format!("/minio/admin/v3/remove-user?accessKey={name}"),
            )
            .await;
            self.names.insert(name, false);
        }
        for server in &self.servers() {
            let name: &str = format!("name-{}", self.names.len()).leak();
            self.request(server, "PUT", &format!("/{name}")).await;
            let user = json!({ "secretKey": SECRET, "status": "enabled" }).to_string();
            cluster
                .admin_at(server.clone(), ("PUT", &format!("add-user?accessKey={name}")), &user)
                .await;
            let attach = format!(
                "/minio/admin/v3/set-user-or-group-policy?userOrGroup={name}&isGroup=false&policyName=readwrite"
            );
            self.request(server, "PUT", &attach).await;
            self.names.insert(name, true);
        }
    }

    async fn request(&self, server: &Server, method: &'static str, target: &str) {
        let response = self.cluster.request_at(server.clone(), (method, target, &[], b"")).await;
        response.expect("nodes with a quorum accept changes");
    }

    async fn await_sync(&self) {
        let is_done = async || {
            let [own, peer] = &self.servers();
            self.first_difference(own).await.is_none()
                && self.first_difference(peer).await.is_none()
        };
        self.cluster.await_work("site synchronisation", is_done).await;
    }

    /// A name whose bucket or user is not as it should be.
    async fn first_difference(&self, server: &Server) -> Option<&'static str> {
        let status = async |by, target: &str| {
            let response =
                self.cluster.send_to(server.clone(), by, ("HEAD", target, &[], b"")).await;
            let status = response.expect("a healthy node responds").status;
            assert!(status < 500, "HEAD {target} has failed with {status}");
            status
        };
        for (&name, &exists) in self.names.iter().rev() {
            let found =
                (status(ROOT, &format!("/{name}")).await, status((name, SECRET), "/bucket").await);
            if found != if exists { (200, 200) } else { (404, 403) } {
                return Some(name);
            }
        }
        None
    }
}
