//! Routes admin API requests under `/minio/admin/`. Responses and errors are JSON.

mod account;
mod bodies;
mod buckets;
mod errors;
mod heal;
mod identities;
mod memory;
mod pool_commands;
mod remotes;
mod services;
mod settings;
mod signed;
mod streams;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use basalt_cluster::drive_control::DriveOrder;
use basalt_encoding::admin::call::{BodyFormat, Parameters};
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::admin::paths;
use basalt_iam::identity::Identities;
use basalt_iam::policy::Action;
use basalt_iam::providers::ldap;
use basalt_notify::subscription::PollNodes;
use basalt_s3::auth::{Administrator, Arrival, Authorizer};
use basalt_s3::bucket::BucketApi;
use basalt_s3::error::{Code, S3Error};
use basalt_s3::events::Notifier;
use basalt_s3::limits::timeouts::ConnectionWatchdog;
use basalt_s3::protocol::endpoint::Endpoint;
use basalt_s3::protocol::incoming::Incoming;
use basalt_s3::protocol::keep_alive::KeepAlive;
use basalt_s3::protocol::response::{self, S3Response};
use basalt_s3::protocol::target::{Query, Target};
use basalt_services::replication::scheduler::Replicator;
use basalt_services::sites::SiteReplicator;
use basalt_services::tiers::Tiers;
use basalt_settings::Settings;
use basalt_store::Store;
use basalt_transport::outbound::Transport;
use futures_util::future::LocalBoxFuture;
use futures_util::lock::Mutex;
use http::{HeaderMap, Method, Uri};

use crate::bench::Probes;
use crate::calls::listing::json;
use crate::calls::streams::StreamView;
use crate::calls::{self, providers};
use crate::route::AdminRoute;
use crate::status::backup;
use crate::status::reshape::ReshapeCall;
use crate::status::takeover::TakeoverCall;
use crate::status::usage_cache::UsageCache;
use crate::status::{NodeQueries, StatusQuery, degraded, pools};
use bodies::AdminBody;
pub use memory::AdminMemory;
use signed::SignedAdminRequest;

/// The admin API of one core.
pub struct AdminApi {
    pub store: Store,
    pub identities: Identities,
    pub auth: Rc<Authorizer>,
    pub endpoint: Rc<Endpoint>,
    pub events: Rc<Notifier>,
    pub buckets: Rc<BucketApi>,
    pub settings: Settings,
    pub tiers: Rc<Tiers>,
    pub replicator: Rc<Replicator>,
    pub sites: Rc<SiteReplicator>,
    pub directories: Rc<ldap::Client>,
    pub transport: Rc<dyn Transport>,
    pub admin: NodeQueries,
    pub poll_nodes: PollNodes,
    pub probes: Probes,
    /// The scheme and host of every webhook target, by name.
    pub endpoints: RefCell<BTreeMap<String, String>>,
    pub usage_cache: UsageCache,
    /// Held while a thread encrypts, decrypts or measures the body of an admin call.
    pub body_thread: Arc<Mutex<()>>,
    pub memory: AdminMemory,
}

impl AdminApi {
    /// Serves one admin request.
    pub fn administer<'a>(
        self: &'a Rc<Self>,
        request_line: (&'a Method, &'a Uri),
        head: (&'a HeaderMap, Option<&'a str>),
        arrival: Arrival,
        body: &'a mut Incoming<'_>,
        watch: &'a ConnectionWatchdog,
    ) -> LocalBoxFuture<'a, Result<S3Response, S3Error>> {
        // Boxed, so that the handlers are compiled in this crate and not in the caller's.
        Box::pin(self.authorize_and_perform(request_line, head, arrival, body, watch))
    }

    async fn authorize_and_perform(
        self: &Rc<Self>,
        (method, uri): (&Method, &Uri),
        (headers, body_sha256): (&HeaderMap, Option<&str>),
        arrival: Arrival,
        body: &mut Incoming<'_>,
        watch: &ConnectionWatchdog,
    ) -> Result<S3Response, S3Error> {
        let asked = AdminRoute::of(method.as_str(), uri.path());
        // Clients negotiate the version from this error, so it precedes authentication.
        if let AdminRoute::OtherVersion(version) = asked {
            let spoken = paths::VERSION;
            let text = format!("This server supports admin API version {spoken}, not {version:?}.");
            return Err(S3Error::new(Code::AdminVersionMismatch, text));
        }
        let signed = SignedAdminRequest {
            method: method.clone(),
            target: Target::parse(uri.path(), uri.query())?,
            headers: headers.clone(),
            body_sha256: body_sha256.map(str::to_owned),
            arrival,
        };
        let target = &signed.target;
        let mut administrator = self.administrator(&signed).await?;
        self.auth.note_signed(arrival);
        watch.authenticated(&administrator.signer().user);
        if let Some(traced) = body.flight.traced() {
            traced.is_signed_by(Some(administrator.signer()));
        }
        let form = authorize_body(&administrator, &asked, &target.query)?;
        let keep_alive = match asked.is_kept_alive() {
            true => std::mem::take(&mut body.keep_alive),
            false => KeepAlive::default(),
        };
        let sent = AdminBody { headers, payload: administrator.payload.clone(), body, watch };
        let mut body = self.carried(form, sent, &administrator.secret).await?;
        let head = async || Some(response::json(""));
        let turn =
            keep_alive.during(Box::pin(self.admit(&asked, &target.query, &mut body)), head).await?;
        if form != BodyFormat::Nothing || turn.is_some() {
            administrator = self.administrator(&signed).await?;
            authorize_body(&administrator, &asked, &target.query)?;
        }
        let (verdict, secret) =
            (|action, about| administrator.verdict(action, &about), &administrator.secret);
        let asking = administrator.asking_by(&verdict);
        match asked {
            AdminRoute::Known(StatusQuery::Info) => {
                asking.check(StatusQuery::Info.actions())?;
                let may_list_users = asking.may(basalt_iam::policy::Action::ListUsers);
                Ok(response::json(Box::pin(self.info(may_list_users)).await?))
            }
            AdminRoute::ConfirmClock => {
                let question = StatusQuery::ConfirmClock { checked_at_ms: arrival.now_ms };
                asking.check(question.actions())?;
                Ok(response::json((self.admin)(question).await?))
            }
            AdminRoute::Drive { is_offline } => {
                let drive = parameters(&target.query).one("drive").to_owned();
                let question = StatusQuery::Drive(DriveOrder { drive, is_offline });
                asking.check(question.actions())?;
                Ok(response::json((self.admin)(question).await?))
            }
            AdminRoute::Known(question) => {
                asking.check(question.actions())?;
                Ok(response::json((self.admin)(question).await?))
            }
            AdminRoute::Unsupported(unset) => {
                asking.check(&[unset.action])?;
                Ok(response::json(unset.answer.to_owned()))
            }
            AdminRoute::OfPools(call) => {
                asking.check(&[call.action()])?;
                Ok(response::json(
                    Box::pin(self.manage_pools(call, &parameters(&target.query))).await?,
                ))
            }
            AdminRoute::Stream(sight) => {
                asking.check(&[sight.action()])?;
                let view = StreamView::parse(sight, &parameters(&target.query))?;
                Ok(self.show(view, signed, sight.action()).await)
            }
            AdminRoute::OfScanning => {
                asking
                    .check(StatusQuery::Scanning { hosts: Vec::new(), is_last: true }.actions())?;
                match target.query.get("types") {
                    Some(streams::SITE_RESYNC) => Box::pin(self.stream_site_resync(signed)).await,
                    _ => Ok(self.stream_scan_status(signed)),
                }
            }
            AdminRoute::OfDegraded => {
                asking.check(StatusQuery::Healing.actions())?;
                let query = degraded::Query::parse(&parameters(&target.query))?;
                Ok(response::json((self.admin)(StatusQuery::Degraded(query)).await?))
            }
            AdminRoute::OfPool => {
                asking.check(StatusQuery::Pools.actions())?;
                let all = (self.admin)(StatusQuery::Pools).await?;
                Ok(response::json(json(&pools::named(&all, &parameters(&target.query))?)))
            }
            AdminRoute::OfService => {
                let is_dry = target.query.get("dry-run") == Some("true");
                let question = match target.query.get("action") {
                    Some("restart") => StatusQuery::Service { restarts: true, is_dry },
                    Some("stop") => StatusQuery::Service { restarts: false, is_dry },
                    Some("freeze") => StatusQuery::Freeze { is_frozen: true, is_dry },
                    Some("unfreeze") => StatusQuery::Freeze { is_frozen: false, is_dry },
                    other => {
                        let what = format!("The service action {}", other.unwrap_or_default());
                        return Err(S3Error::not_implemented(&what));
                    }
                };
                asking.check(question.actions())?;
                Ok(response::json((self.admin)(question).await?))
            }
            AdminRoute::HealSequence => {
                let asked = heal::parse_heal_request(target, &body)?;
                Ok(response::json((self.admin)(StatusQuery::Walk(asked)).await?))
            }
            AdminRoute::Takeover(operation) => {
                let call =
                    TakeoverCall::parse(method.as_str(), operation, &parameters(&target.query))?;
                if call.is_only_for_root() && !asking.is_root {
                    return Err(AdminError::from(Reason::AccessDenied).into());
                }
                let question = StatusQuery::Takeover(call);
                asking.check(question.actions())?;
                Ok(response::json((self.admin)(question).await?))
            }
            AdminRoute::Reshape(operation) => {
                asking.check(StatusQuery::Pools.actions())?;
                let call =
                    ReshapeCall::parse(method.as_str(), operation, &parameters(&target.query))?;
                asking.check(StatusQuery::Reshape(call.clone()).actions())?;
                Ok(response::json(Box::pin(self.reshape(call)).await?))
            }
            AdminRoute::Backup(_)
                if !backup::is_allowed(&asking, self.auth.authenticator.permits_root()) =>
            {
                Err(AdminError::from(Reason::AccessDenied).into())
            }
            AdminRoute::Backup("begin") => {
                Ok(response::json((self.admin)(StatusQuery::BeginBackup).await?))
            }
            AdminRoute::Backup(operation) => {
                Box::pin(backup::serve(&self.store, operation, &target.query)).await
            }
            AdminRoute::Bench(call) => {
                asking.check(&[Action::HealthInfo])?;
                let request = (call, &target.query, headers);
                let memory = (&self.store.shared_memory(), self.memory.benchmark_bytes_max());
                self.probes.serve(self.store.runtime(), request, &administrator, memory).await
            }
            AdminRoute::OfSettings(call) => {
                self.configure((call, &target.query, &body), secret).await
            }
            AdminRoute::OfBuckets(call) => {
                let named = target.query.filled("bucket").map(str::to_owned);
                let work = Box::pin(self.move_settings((call, named, &body), secret));
                keep_alive.during(work, head).await
            }
            AdminRoute::OfTargets(call) => {
                Box::pin(self.manage_targets(call, &target.query, &body)).await
            }
            AdminRoute::OfSites(call) => {
                let work = Box::pin(self.sites.manage_sites((call, &target.query, &body), &asking));
                keep_alive.during(work, head).await
            }
            AdminRoute::OfTiers(call) => {
                Box::pin(self.manage_tiers(call, &target.query, &body)).await
            }
            AdminRoute::OfProviders(call) => self.provide((call, &body), secret).await,
            AdminRoute::OfIdentities(call) => {
                // A retry would start again from the first record, and time out again.
                if call == calls::iam::Call::Import {
                    watch.finish_despite_disconnect();
                }
                let call = (call, &target.query, body);
                let work = Box::pin(self.manage(call, (&asking, secret), arrival.now_ms, turn));
                keep_alive.during(work, head).await
            }
            AdminRoute::OfMasterKeys(call) => {
                let (keyring, parameters) = (self.store.keyring(), parameters(&target.query));
                let run = call.run((&self.identities, &keyring), &asking, &parameters);
                Ok(response::json(Box::pin(run).await?))
            }
            AdminRoute::OfAccount => {
                let mut account = self.account((&asking, secret), arrival.now_ms).await?;
                let usage = self.usage_cache.take(&self.store).await;
                account["Buckets"] =
                    self.buckets_of(&mut administrator.requester, usage.used).await?;
                if usage.failure.is_some() {
                    account["UsageIncomplete"] = true.into();
                }
                Ok(response::json(account.to_string()))
            }
            AdminRoute::Unknown | AdminRoute::OtherVersion(_) => {
                if !asking.is_root {
                    return Err(AdminError::from(Reason::AccessDenied).into());
                }
                let what = format!("The admin operation {method} {}", uri.path());
                Err(S3Error::not_implemented(&what))
            }
        }
    }

    pub fn error_response(&self, failure: &S3Error, path: &str, request_id: &str) -> S3Response {
        let (code, message) = (failure.code.name(), &failure.message);
        tracing::debug!(path, request_id, code, %message);
        let mut answer = response::json(failure.json(path, request_id, &self.endpoint.host_id));
        *answer.status_mut() = failure.code.status();
        answer
    }
}

/// Authorizes a call that may have a body, before the body is read. Returns the body's format.
fn authorize_body(
    administrator: &Administrator,
    asked: &AdminRoute<'_>,
    query: &Query,
) -> Result<BodyFormat, AdminError> {
    administrator.asking(|asking| match asked {
        AdminRoute::HealSequence => {
            asking.check(&[Action::Heal]).map(|()| heal::heal_body_form(query))
        }
        AdminRoute::OfSettings(call) => {
            crate::calls::settings::Call::check(asking).map(|()| call.carries())
        }
        AdminRoute::OfBuckets(call) => asking.check(&[call.action()]).map(|()| call.carries()),
        AdminRoute::OfTargets(call) => asking.check(&[call.action()]).map(|()| call.carries()),
        AdminRoute::OfSites(call) => call.check(asking).map(|()| call.line().2),
        AdminRoute::OfTiers(call) => asking.check(&[call.action()]).map(|()| call.carries()),
        AdminRoute::OfProviders(call) => providers::Call::check(asking).map(|()| call.carries()),
        AdminRoute::OfIdentities(call) => {
            call.check(asking, &parameters(query)).map(|()| call.carries())
        }
        _ => Ok(BodyFormat::Nothing),
    })
}

fn parameters(query: &Query) -> Parameters {
    Parameters::new(query.iter().map(|one| (one.name.clone(), one.value.clone())))
}
