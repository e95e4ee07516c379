//! The worker that makes the access keys and sessions of LDAP users follow the directory.

use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::runner::{
    Context, Next, Ownership, Runner, Schedule, Scope, StepResult, Worker, WorkerTask,
};
use basalt_iam::identity::Identities;
use basalt_iam::providers::ldap::Client;

const INTERVAL: Duration = Duration::from_secs(600);

struct LdapSync {
    identities: Identities,
    client: Rc<Client>,
}

pub fn task(
    runner: &Runner,
    ownership: Ownership,
    identities: Identities,
    client: Rc<Client>,
) -> WorkerTask {
    runner.task(Scope::Deployment, ownership, |_| LdapSync { identities, client })
}

impl Worker for LdapSync {
    const NAME: &'static str = "ldap-sync";
    const UNIT: &'static str = "users";

    fn schedule(&self) -> Schedule {
        Schedule::every(INTERVAL)
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        let synced = self.identities.sync_ldap(&self.client).await.inspect_err(|error| {
            tracing::warn!(%error, "LDAP sync failed: access keys and sessions of users removed from the directory \
             stay valid until the next attempt");
        })?;
        context.reporter().add_processed(synced.users);
        match synced.failure {
            Some(failure) => context.reporter().error(&failure),
            None => context.reporter().finish_pass(),
        }
        Ok(Next::Interval)
    }
}
