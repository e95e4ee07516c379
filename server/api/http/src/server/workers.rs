//! The list of the workers that need a whole server. The binary and the simulations start them here.

use std::rc::Rc;

use basalt_cluster::runner::{Ownership, Runner, Scope, Setting};
use basalt_config::pacing::ExpiryPace;
use basalt_engine::seam::Spawn;
use basalt_engine::units::SetIndex;
use basalt_services::{events, ldap_sync, lifecycle, rewrap};

use super::Server;

impl Server {
    /// Starts the workers that one core of every node runs, also in a copy of a deployment.
    pub fn start_node_workers(&self, runner: &Runner) {
        rewrap::start_for_keys(runner, self.store());
        rewrap::start_for_secrets(runner, self.store(), self.identities());
    }

    /// Starts the workers that run on the node with this `ownership`, and stand by on the others.
    pub fn start_deployment_workers(
        &self,
        runner: &Runner,
        ownership: Ownership,
        pace: Setting<ExpiryPace>,
    ) {
        self.start_ldap_sync(runner, ownership.clone());
        self.site_replicator().start(runner, ownership.clone());
        self.catalog().start_maintenance(runner, ownership.clone());
        self.replicator().start_until_upgraded(runner, ownership.clone());
        lifecycle::start(
            runner,
            (Scope::Deployment, ownership),
            self.store(),
            self.notifier(),
            pace,
        );
    }

    /// Starts the workers of one erasure set. Replication has its own owner, the `sender`.
    pub fn start_set_workers(
        &self,
        runner: &Runner,
        set: SetIndex,
        (ownership, sender): (Ownership, Ownership),
        pace: Setting<ExpiryPace>,
    ) {
        self.replicator().start_for_set(runner, set, sender);
        events::start(runner, ownership.clone(), self.store(), set, &self.notifier());
        lifecycle::start(runner, (Scope::Set(set), ownership), self.store(), self.notifier(), pace);
    }

    pub fn start_ldap_sync(&self, runner: &Runner, ownership: Ownership) {
        let (identities, client) =
            (self.identities().clone(), Rc::clone(&self.token_service().directories));
        self.store().runtime().spawn(ldap_sync::task(runner, ownership, identities, client));
    }
}
