//! Routes admin API requests under `/minio/admin/`. Responses and errors are JSON.

mod account;
mod bodies;
mod buckets;
mod errors;
mod heal;
mod identities;
mod remotes;
mod services;
mod settings;
mod signed;
mod streams;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use basalt_engine::seam::{Aside, Clock, Random, Runtime, Spawn};
use basalt_iam::identity::Identities;
use basalt_iam::policy::Action;
use basalt_iam::providers::ldap;
use basalt_net::mailbox::Mailbox;
use basalt_notify::subscription::Look;
use basalt_s3::auth::{Administrator, Arrival, Authorizer};
use basalt_s3::bucket::BucketApi;
use basalt_s3::error::{Code, Failure};
use basalt_s3::events::Notifier;
use basalt_s3::limits::timeouts::Watch;
use basalt_s3::protocol::endpoint::Endpoint;
use basalt_s3::protocol::incoming::Incoming;
use basalt_s3::protocol::response::{self, Answer};
use basalt_s3::protocol::target::{Query, Target};
use basalt_services::replication::scheduler::Replicator;
use basalt_services::sites::SiteReplicator;
use basalt_services::tiers::Tiers;
use basalt_settings::Settings;
use basalt_store::Store;
use basalt_transport::outbound::Transport;
use basalt_wire::admin::call::{Form, Parameters};
use basalt_wire::admin::error::{Reason, Refusal};
use basalt_wire::admin::paths;
use bytes::Bytes;
use futures_util::lock::Mutex;
use http::{HeaderMap, Method, Uri};
use http_body::Body;

use crate::calls::providers;
use crate::calls::streams::View;
use crate::route::Asked;
use crate::status::usage_cache::Census;
use crate::status::{NodeQueries, Question, degraded, pools};
use bodies::Sent;
use signed::Signed;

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
    pub errands: Rc<dyn Transport>,
    pub admin: NodeQueries,
    pub look: Look,
    /// The scheme and host of every webhook target, by name.
    pub endpoints: RefCell<BTreeMap<String, String>>,
    pub census: Census,
    /// Held while a thread encrypts or decrypts the body of an admin call.
    pub key_derivation: Arc<Mutex<()>>,
}

impl AdminApi {
    pub async fn administer(
        self: &Rc<Self>,
        (method, uri): (&Method, &Uri),
        (headers, body_sha256): (&HeaderMap, Option<&str>),
        arrival: Arrival,
        body: &mut Incoming<'_>,
        watch: &Watch,
    ) -> Result<Answer, Failure> {
        let asked = Asked::of(method.as_str(), uri.path());
        // Clients learn from it which version to speak, before they can know that they may.
        if let Asked::OtherVersion(version) = asked {
            let spoken = paths::VERSION;
            let text = format!("This server supports admin API version {spoken}, not {version:?}.");
            return Err(Failure::new(Code::AdminVersionMismatch, text));
        }
        let signed = Signed {
            method: method.clone(),
            target: Target::parse(uri.path(), uri.query())?,
            headers: headers.clone(),
            body_sha256: body_sha256.map(str::to_owned),
            arrival,
        };
        let target = &signed.target;
        let mut administrator = self.administrator(&signed).await?;
        watch.authenticated(&administrator.signer().user);
        if let Some(traced) = body.flight.traced() {
            traced.is_signed_by(Some(administrator.signer()));
        }
        let form = let_in(&administrator, &asked, &target.query)?;
        let sent = Sent { headers, payload: administrator.payload.clone(), body, watch };
        let body = self.carried(form, sent, &administrator.secret).await?;
        if form != Form::Nothing {
            administrator = self.administrator(&signed).await?;
            let_in(&administrator, &asked, &target.query)?;
        }
        let (verdict, secret) =
            (|action, about| administrator.verdict(action, &about), &administrator.secret);
        let asking = administrator.asking_by(&verdict);
        match asked {
            Asked::Known(Question::Info) => {
                asking.check(Question::Info.actions())?;
                Ok(response::json(Box::pin(self.info()).await?))
            }
            Asked::Known(question) => {
                asking.check(question.actions())?;
                Ok(response::json((self.admin)(question).await?))
            }
            Asked::OfUnset(unset) => {
                asking.check(&[unset.action])?;
                let told = unset.answer.map_err(|why| Failure::new(Code::NotImplemented, why))?;
                Ok(response::json(told.to_owned()))
            }
            Asked::OfRebalance { starts } => {
                asking.check(Question::Rebalance.actions())?;
                match (self.store.has_grown(), starts) {
                    (true, _) => Ok(response::json((self.admin)(Question::Rebalance).await?)),
                    (false, true) => Err(Refusal::from(Reason::RebalanceNeedless).into()),
                    (false, false) => Err(Refusal::from(Reason::RebalanceNotStarted).into()),
                }
            }
            Asked::ToLookOn(sight) => {
                asking.check(&[sight.action()])?;
                let view = View::parse(sight, &parameters(&target.query))?;
                Ok(self.show(view, signed, sight.action()).await)
            }
            Asked::OfScanning => {
                asking.check(Question::Scanning { hosts: Vec::new(), is_last: true }.actions())?;
                Ok(self.tell_of_scanning(signed))
            }
            Asked::OfDegraded => {
                asking.check(Question::Healing.actions())?;
                let query = degraded::Query::parse(&parameters(&target.query))?;
                Ok(response::json((self.admin)(Question::Degraded(query)).await?))
            }
            Asked::OfPool => {
                asking.check(Question::Pools.actions())?;
                let all = (self.admin)(Question::Pools).await?;
                Ok(response::json(pools::named(&all, &parameters(&target.query))?))
            }
            Asked::OfService => {
                let is_dry = target.query.get("dry-run") == Some("true");
                let question = match target.query.get("action") {
                    Some("restart") => Question::Service { restarts: true, is_dry },
                    Some("stop") => Question::Service { restarts: false, is_dry },
                    Some("freeze") => Question::Freeze { is_frozen: true, is_dry },
                    Some("unfreeze") => Question::Freeze { is_frozen: false, is_dry },
                    other => {
                        let what = format!("The service action {}", other.unwrap_or_default());
                        return Err(Failure::not_implemented(&what));
                    }
                };
                asking.check(question.actions())?;
                Ok(response::json((self.admin)(question).await?))
            }
            Asked::OfWalk => {
                let asked = heal::asked(target, &body)?;
                Ok(response::json((self.admin)(Question::Walk(asked)).await?))
            }
            Asked::OfSettings(call) => self.configure((call, &target.query, &body), secret).await,
            Asked::OfBuckets(call) => {
                let named = target.query.filled("bucket").map(str::to_owned);
                self.move_settings((call, named, &body), secret).await
            }
            Asked::OfTargets(call) => {
                Box::pin(self.manage_targets(call, &target.query, &body)).await
            }
            Asked::OfSites(call) => {
                Box::pin(self.sites.manage_sites((call, &target.query, &body), &asking)).await
            }
            Asked::OfTiers(call) => Box::pin(self.manage_tiers(call, &target.query, &body)).await,
            Asked::OfProviders(call) => self.provide((call, &body), secret).await,
            Asked::OfIdentities(call) => {
                self.manage((call, &target.query, body), (&asking, secret), arrival.now_ms).await
            }
            Asked::OfMasterKeys(call) => {
                let (identities, parameters) = (&self.identities, parameters(&target.query));
                Ok(response::json(call.run(identities, &asking, &parameters).await?))
            }
            Asked::OfAccount => {
                let mut account = self.account((&asking, secret), arrival.now_ms).await?;
                account["Buckets"] = self.buckets_of(&mut administrator.asker).await?;
                Ok(response::json(account.to_string()))
            }
            Asked::Unknown | Asked::OtherVersion(_) => {
                if !asking.is_root {
                    return Err(Refusal::from(Reason::AccessDenied).into());
                }
                let what = format!("The admin operation {method} {}", uri.path());
                Err(Failure::not_implemented(&what))
            }
        }
    }

    pub fn administrators_refusal(
        &self,
        failure: &Failure,
        path: &str,
        request_id: &str,
    ) -> Answer {
        let (code, message) = (failure.code.name(), &failure.message);
        tracing::debug!(path, request_id, code, %message);
        let mut answer = response::json(failure.json(path, request_id, &self.endpoint.host_id));
        *answer.status_mut() = failure.code.status();
        answer
    }
}

/// Decides about the calls that may have a body, which is not read before it is clear that they may be. Answers what
/// comes with the call.
fn let_in(
    administrator: &Administrator,
    asked: &Asked<'_>,
    query: &Query,
) -> Result<Form, Refusal> {
    administrator.asking(|asking| match asked {
        Asked::OfWalk => asking.check(&[Action::Heal]).map(|()| heal::carries(query)),
        Asked::OfSettings(call) => {
            crate::calls::settings::Call::check(asking).map(|()| call.carries())
        }
        Asked::OfBuckets(call) => asking.check(&[call.action()]).map(|()| call.carries()),
        Asked::OfTargets(call) => asking.check(&[call.action()]).map(|()| call.carries()),
        Asked::OfSites(call) => call.check(asking).map(|()| call.line().2),
        Asked::OfTiers(call) => asking.check(&[call.action()]).map(|()| call.carries()),
        Asked::OfProviders(call) => providers::Call::check(asking).map(|()| call.carries()),
        Asked::OfIdentities(call) => {
            call.check(asking, &parameters(query)).map(|()| call.carries())
        }
        _ => Ok(Form::Nothing),
    })
}

fn parameters(query: &Query) -> Parameters {
    Parameters::new(query.iter().map(|one| (one.name.clone(), one.value.clone())))
}
