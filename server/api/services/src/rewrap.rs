//! The workers that move keys and secrets under the current master key, key service and root credentials.
//!
//! Every node runs them, because each has its own configuration.

use std::time::Duration;

use basalt_cluster::runner::{
    Context, Next, Ownership, Runner, Schedule, Scope, StepResult, Worker,
};
use basalt_engine::seam::Spawn;
use basalt_iam::identity::{Identities, KeyRenewal};
use basalt_sets::wrapping::RewrapStep;
use basalt_store::{ROTATION_INTERVAL, Rewrapper, Store};

struct KeyRewrap(Rewrapper);
struct SecretRewrap(KeyRenewal);

/// Also starts the probes of the key service, if there is one.
pub fn start_for_keys(runner: &Runner, store: &Store) {
    let (keyring, worker) = (store.keyring(), KeyRewrap(store.keyring().rewrapper()));
    store.runtime().spawn(runner.task(Scope::Deployment, Ownership::Local, |_| worker));
    if keyring.service().is_some() {
        store.runtime().spawn(async move { keyring.probe_forever().await });
    }
}

pub fn start_for_secrets(runner: &Runner, store: &Store, identities: &Identities) {
    let worker = SecretRewrap(identities.clone().key_renewal());
    store.runtime().spawn(runner.task(Scope::Deployment, Ownership::Local, |_| worker));
}

impl Worker for KeyRewrap {
    const NAME: &'static str = "key-rewrap";
    const UNIT: &'static str = "checks";

    fn schedule(&self) -> Schedule {
        Schedule::now_and_every(ROTATION_INTERVAL)
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        Ok(report(self.0.step().await, context))
    }
}

impl Worker for SecretRewrap {
    const NAME: &'static str = "secret-rewrap";
    const UNIT: &'static str = "checks";

    fn schedule(&self) -> Schedule {
        Schedule::now_and_every(Duration::ZERO)
    }

    async fn step(&mut self, context: &Context) -> StepResult {
        Ok(report(self.0.step().await, context))
    }
}

fn report(step: RewrapStep, context: &Context) -> Next {
    context.reporter().add_processed(1);
    match step.failure {
        Some(failure) => context.reporter().error(&failure),
        None => context.reporter().finish_pass(),
    }
    step.pause.map_or(Next::Never, Next::After)
}
