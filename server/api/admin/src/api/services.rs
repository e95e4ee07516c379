//! Reports the node's external services and notification target ARNs for `mc admin info`.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_admin_types::info::ServerInfo;
use basalt_config::catalog;
use basalt_engine::seam::Clock;
use basalt_notify::{events, webhook};
use basalt_s3::error::S3Error;
use basalt_sets::warnings::Warning;
use futures_util::future::{join_all, join4};
use serde_json::{Value, json};

use super::AdminApi;
use crate::calls::listing::json;
use crate::status::StatusQuery;

/// Limits each check, so that the report arrives even if drives, the directory or webhooks do not answer.
const TIMEOUT: Duration = Duration::from_secs(1);

impl AdminApi {
    pub(super) async fn info(&self, may_list_users: bool) -> Result<String, S3Error> {
        let locked = async {
            let has_locked_keys = self.identities.has_locked_keys();
            self.store.runtime().timeout(TIMEOUT, has_locked_keys).await?.ok()?.then_some(())?;
            self.identities.locked_secrets().await.ok()
        };
        let (info, ldap, webhooks, locked) =
            join4((self.admin)(StatusQuery::Info), self.ldap(), self.webhooks(), locked).await;
        let mut info: ServerInfo = serde_json::from_str(&info?).expect("it was written here");
        let region = self.auth.region().unwrap_or_default();
        let statuses = |prefix, called: fn(&str) -> &str| -> Vec<Value> {
            let targets = webhooks.iter().filter(|(name, _)| name.starts_with(prefix));
            targets.map(|(name, is_online)| json!({ called(name): status(*is_online) })).collect()
        };
        let mut services = json!({
            "kms": {},
            "ldap": ldap,
            "logger": statuses("logger_", |name| name),
            "audit": statuses("audit_", |name| name),
        });
        let key_service = self.store.keyring().service();
        if self.identities.master_key().is_some() || key_service.is_some() {
            let endpoints = crate::calls::kms::endpoints(key_service.as_deref()).await.into_iter();
            let status = |(endpoint, status)| json!({ "status": status, "endpoint": endpoint });
            services["kmsStatus"] = endpoints.map(status).collect();
        }
        if self.events.targets.is_active() {
            let types = catalog::EVENT_TARGETS
                .map(|(subsystem, kind)| (kind, statuses(subsystem, events::id)));
            let used = types.into_iter().filter(|(_, targets)| !targets.is_empty());
            services["notifications"] =
                used.map(|(kind, targets)| json!({ kind: targets })).collect();
            let names = webhooks.keys().filter(|name| name.starts_with("notify_"));
            info.event_targets = Some(names.map(|name| events::arn(&region, name)).collect());
        }
        info.services = Some(services);
        let summary = |kind: Warning| {
            Some((kind.name().to_owned(), self.store.sets().warnings().summary(kind)?))
        };
        info.warnings = Warning::ALL.into_iter().filter_map(summary).collect();
        if let Some(mut locked) = locked
            && locked.count > 0
        {
            locked.secrets.retain(|_| may_list_users);
            info.locked_secrets = Some(json!(locked));
        }
        Ok(json(&info))
    }

    /// Whether each target is online, by name. Targets are probed, because an idle one may have failed unnoticed.
    async fn webhooks(&self) -> BTreeMap<String, bool> {
        self.settings.await_first_load().await;
        let (runtime, transport) = (self.store.runtime(), &*self.transport);
        let endpoints = self.endpoints.borrow().clone();
        let looks = endpoints.into_iter().map(async |(name, origin)| {
            let is_online = match origin.parse() {
                _ if !webhook::is_online(&name) => false,
                Ok(origin) if name.split(':').next().is_some_and(|it| it.ends_with("_webhook")) => {
                    webhook::reach(runtime, transport, &origin, TIMEOUT).await.is_ok()
                }
                _ => match self.events.targets.get(&name) {
                    Some(target) => {
                        runtime.timeout(TIMEOUT, target.reaches_broker()).await == Some(true)
                    }
                    // An audit target needs no probe: every request sends it an entry.
                    None => true,
                },
            };
            (name, is_online)
        });
        join_all(looks).await.into_iter().collect()
    }

    async fn ldap(&self) -> Value {
        let mut report = json!({});
        let poll_nodes = async {
            if let Ok(providers) = self.identities.providers().await
                && let Some(directory) = &providers.ldap
            {
                // This is the result if the timeout expires first.
                report = status(false);
                report = status(self.directories.reaches(directory).await);
            }
        };
        self.store.runtime().timeout(TIMEOUT, poll_nodes).await;
        report
    }
}

fn status(is_online: bool) -> Value {
    json!({ "status": if is_online { "online" } else { "offline" } })
}
