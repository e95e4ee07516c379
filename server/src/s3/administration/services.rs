//! What `mc admin info` tells of the services that this node uses, and the ARNs of its targets for events.

use std::pin::pin;
use std::time::Duration;

use basalt_engine::seam::Runtime;
use basalt_net::mailbox::Mailbox;
use futures_util::future::{join, select};
use serde_json::{Value, json};

use crate::admin::Question;
use crate::s3::Server;
use crate::s3::error::Failure;
use crate::{events, webhook};

/// The rest is worth knowing while drives or the directory do not answer.
const PATIENCE: Duration = Duration::from_secs(1);

impl<M: Mailbox, R: Runtime> Server<M, R> {
    pub(super) async fn info(&self) -> Result<String, Failure> {
        let first_look = self.inner.settings.await_first_look();
        let (info, (ldap, ())) =
            join((self.inner.admin)(Question::Info), join(self.ldap(), first_look)).await;
        let mut info: Value = serde_json::from_str(&info?).expect("it was written here");
        let (endpoints, region) =
            (self.inner.endpoints.borrow(), self.region().unwrap_or_default());
        let targets = |subsystem| endpoints.keys().filter(move |name| name.starts_with(subsystem));
        let told = |subsystem, called: fn(&str) -> &str| -> Vec<Value> {
            let one = |name: &String| json!({ called(name): status(webhook::is_online(name)) });
            targets(subsystem).map(one).collect()
        };
        let mut services = json!({
            "kms": {},
            "ldap": ldap,
            "logger": told("logger_webhook", |name| name),
            "audit": told("audit_webhook", |name| name),
        });
        if self.inner.identities.master_key().is_some() {
            services["kmsStatus"] = json!([{ "status": "online", "endpoint": "127.0.0.1" }]);
        }
        if self.inner.events.targets.are_there() {
            services["notifications"] = json!([{ "webhook": told(events::SUBSYSTEM, events::id) }]);
            info["sqsARN"] =
                targets(events::SUBSYSTEM).map(|name| events::arn(&region, name)).collect();
        }
        info["services"] = services;
        Ok(info.to_string())
    }

    async fn ldap(&self) -> Value {
        let mut told = json!({});
        let look = async {
            if let Ok(providers) = self.inner.identities.providers().await
                && let Some(directory) = &providers.ldap
            {
                // It stays so where patience ends first.
                told = status(false);
                told = status(self.inner.directories.reaches(directory).await);
            }
        };
        select(pin!(look), pin!(self.inner.runtime.sleep(PATIENCE))).await;
        told
    }
}

fn status(is_online: bool) -> Value {
    json!({ "status": if is_online { "online" } else { "offline" } })
}
