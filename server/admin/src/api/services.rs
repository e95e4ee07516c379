//! Reports the node's external services and notification target ARNs for `mc admin info`.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use basalt_config::catalog;
use basalt_engine::seam::Clock;
use basalt_notify::{events, webhook};
use basalt_s3::error::S3Error;
use futures_util::future::{join_all, join3, select};
use serde_json::{Value, json};

use super::AdminApi;
use crate::status::StatusQuery;

/// The rest is worth knowing while drives, the directory or webhooks do not answer.
const TIMEOUT: Duration = Duration::from_secs(1);

impl AdminApi {
    pub(super) async fn info(&self) -> Result<String, S3Error> {
        let (info, ldap, webhooks) =
            join3((self.admin)(StatusQuery::Info), self.ldap(), self.webhooks()).await;
        let mut info: Value = serde_json::from_str(&info?).expect("it was written here");
        let region = self.auth.region().unwrap_or_default();
        let targets = |subsystem| webhooks.keys().filter(move |name| name.starts_with(subsystem));
        let statuses = |subsystem, called: fn(&str) -> &str| -> Vec<Value> {
            let one = |name: &String| json!({ called(name): status(webhooks[name]) });
            targets(subsystem).map(one).collect()
        };
        let mut services = json!({
            "kms": {},
            "ldap": ldap,
            "logger": statuses("logger_webhook", |name| name),
            "audit": statuses("audit_webhook", |name| name),
        });
        let key_service = self.store.keyring().service();
        if self.identities.master_key().is_some() || key_service.is_some() {
            let endpoints = crate::calls::kms::endpoints(key_service.as_deref()).await.into_iter();
            let status = |(endpoint, status)| json!({ "status": status, "endpoint": endpoint });
            services["kmsStatus"] = endpoints.map(status).collect();
        }
        if self.events.targets.is_active() {
            services["notifications"] =
                json!([{ "webhook": statuses(catalog::SUBSYSTEM, events::id) }]);
            info["sqsARN"] =
                targets(catalog::SUBSYSTEM).map(|name| events::arn(&region, name)).collect();
        }
        info["services"] = services;
        Ok(info.to_string())
    }

    /// Whether each is online, by name. One to which nothing was sent of late may have gone unnoticed.
    async fn webhooks(&self) -> BTreeMap<String, bool> {
        self.settings.await_first_load().await;
        let (runtime, transport) = (self.store.runtime(), &*self.transport);
        let endpoints = self.endpoints.borrow().clone();
        let looks = endpoints.into_iter().map(async |(name, origin)| {
            let is_online = match origin.parse() {
                Ok(origin) if webhook::is_online(&name) => {
                    webhook::reach(runtime, transport, &origin, TIMEOUT).await.is_ok()
                }
                _ => false,
            };
            (name, is_online)
        });
        join_all(looks).await.into_iter().collect()
    }

    async fn ldap(&self) -> Value {
        let mut told = json!({});
        let poll_nodes = async {
            if let Ok(providers) = self.identities.providers().await
                && let Some(directory) = &providers.ldap
            {
                // This is the result if the timeout expires first.
                told = status(false);
                told = status(self.directories.reaches(directory).await);
            }
        };
        select(pin!(poll_nodes), pin!(self.store.runtime().sleep(TIMEOUT))).await;
        told
    }
}

fn status(is_online: bool) -> Value {
    json!({ "status": if is_online { "online" } else { "offline" } })
}
