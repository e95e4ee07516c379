//! Routes admin API requests under `/minio/admin/`. Responses and errors are JSON.

mod account;
mod bodies;
mod buckets;
mod identities;
mod onlooking;
mod remotes;
mod services;
mod settings;
mod signed;
mod walk;

use crate::admin::NodeQueries;
use crate::admin::census::Census;
use crate::admin::onlooking::Look;
use crate::identity::Identities;
use crate::object::Store;
use crate::outgoing::Transport;
use crate::s3::auth::Authorizer;
use crate::s3::bucket::BucketApi;
use crate::s3::events::Notifier;
use crate::s3::location::Endpoint;
use crate::s3::replication::sender::Replicator;
use crate::s3::sites::SiteReplicator;
use crate::s3::tiers::Tiers;
use crate::settings::Settings;
use crate::sign_in::ldap;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Aside, Clock, Random, Runtime, Spawn};
use basalt_net::mailbox::Mailbox;
use bytes::Bytes;
use futures_util::lock::Mutex;
use http::{HeaderMap, Method, Uri};
use http_body::Body;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use super::Server;
use super::answer::{self, Answer};
use super::auth::{Administrator, Arrival};
use super::error::{Code, Failure};
use super::incoming::Incoming;
use super::target::{Query, Target};
use super::watch::Watch;
use crate::admin::call::{Form, Parameters};
use crate::admin::onlooking::View;
use crate::admin::refusal::{Reason, Refusal};
use crate::admin::{self, Asked, Question, providers, settings as settings_calls};
use crate::policy::Action;
use bodies::Sent;
use signed::Signed;

/// The admin API of one core.
pub(crate) struct AdminApi {
    pub(crate) store: Store,
    pub(crate) identities: Identities,
    pub(crate) auth: Rc<Authorizer>,
    pub(crate) endpoint: Rc<Endpoint>,
    pub(crate) events: Rc<Notifier>,
    pub(crate) buckets: Rc<BucketApi>,
    pub(crate) settings: Settings,
    pub(crate) tiers: Rc<Tiers>,
    pub(crate) replicator: Rc<Replicator>,
    pub(crate) sites: Rc<SiteReplicator>,
    pub(crate) directories: Rc<ldap::Client>,
    pub(crate) errands: Rc<dyn Transport>,
    pub(crate) admin: NodeQueries,
    pub(crate) look: Look,
    /// The scheme and host of every webhook target, by name.
    pub(crate) endpoints: RefCell<BTreeMap<String, String>>,
    pub(crate) census: Census,
    /// Held while a thread encrypts or decrypts the body of an admin call.
    pub(crate) key_derivation: Arc<Mutex<()>>,
}

impl AdminApi {
    pub(crate) async fn administer(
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
            let spoken = admin::VERSION;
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
                Ok(answer::json(Box::pin(self.info()).await?))
            }
            Asked::Known(question) => {
                asking.check(question.actions())?;
                Ok(answer::json((self.admin)(question).await?))
            }
            Asked::OfUnset(unset) => {
                asking.check(&[unset.action])?;
                let told = unset.answer.map_err(|why| Failure::new(Code::NotImplemented, why))?;
                Ok(answer::json(told.to_owned()))
            }
            Asked::OfRebalance { starts } => {
                asking.check(Question::Rebalance.actions())?;
                match (self.store.has_grown(), starts) {
                    (true, _) => Ok(answer::json((self.admin)(Question::Rebalance).await?)),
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
                let query = admin::degraded::Query::parse(&parameters(&target.query))?;
                Ok(answer::json((self.admin)(Question::Degraded(query)).await?))
            }
            Asked::OfPool => {
                asking.check(Question::Pools.actions())?;
                let all = (self.admin)(Question::Pools).await?;
                Ok(answer::json(admin::pools::named(&all, &parameters(&target.query))?))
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
                Ok(answer::json((self.admin)(question).await?))
            }
            Asked::OfWalk => {
                let asked = walk::asked(target, &body)?;
                Ok(answer::json((self.admin)(Question::Walk(asked)).await?))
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
                Ok(answer::json(call.run(identities, &asking, &parameters).await?))
            }
            Asked::OfAccount => {
                let mut account = self.account((&asking, secret), arrival.now_ms).await?;
                account["Buckets"] = self.buckets_of(&mut administrator.asker).await?;
                Ok(answer::json(account.to_string()))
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

    pub(crate) fn administrators_refusal(
        &self,
        failure: &Failure,
        path: &str,
        request_id: &str,
    ) -> Answer {
        let (code, message) = (failure.code.name(), &failure.message);
        tracing::debug!(path, request_id, code, %message);
        let mut answer = answer::json(failure.json(path, request_id, &self.endpoint.host_id));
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
        Asked::OfWalk => asking.check(&[Action::Heal]).map(|()| walk::carries(query)),
        Asked::OfSettings(call) => settings_calls::Call::check(asking).map(|()| call.carries()),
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

#[cfg(test)]
mod tests;
