//! Streams activity from all nodes to admin clients, one line per entry. A stream lasts while its
//! subscriber is connected and authorized.

use std::rc::Rc;
use std::time::Duration;

use basalt_encoding::duration::nanos;
use basalt_engine::seam::Clock;
use basalt_iam::policy::Action;
use basalt_net::wire::message::StreamBatch;
use basalt_notify::subscription::unsent_lines;
use basalt_s3::error::S3Error;
use basalt_s3::protocol::response::{self, S3Response, S3ResponseBody};
use basalt_sets::shared_memory::Purpose;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::Response;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};

use super::signed::SignedAdminRequest;
use super::{AdminApi, parameters};
use crate::calls::streams::StreamView;
use crate::status::StatusQuery;

/// Between two looks at the nodes.
const INTERVAL: Duration = Duration::from_millis(250);
/// After so many looks at nothing the client is sent a blank: it learns that the server lives, and the server
/// whether the client does.
const LOOKS_IN_SILENCE: usize = 4;
const BLANK: &str = " ";
/// The `types` parameter of a metrics request for the progress of a site resync.
pub(super) const SITE_RESYNC: &str = "16";

struct AdminSubscriber {
    api: Rc<AdminApi>,
    signed: SignedAdminRequest,
    /// What it has to be allowed.
    action: Action,
    view: StreamView,
    /// The stream position of each node.
    seen: Vec<u64>,
}

impl AdminApi {
    pub(super) async fn show(
        self: &Rc<Self>,
        view: StreamView,
        signed: SignedAdminRequest,
        action: Action,
    ) -> S3Response {
        let batches = (self.poll_nodes)(view.topic, Vec::new()).await;
        let begin = unsent_lines(
            BLANK.to_owned() + &view.begin(&batches),
            &self.store.shared_memory(),
            Purpose::Streams,
        );
        let subscriber =
            AdminSubscriber { api: self.clone(), signed, action, view, seen: moments(&batches) };
        let news = stream::unfold(subscriber, |mut subscriber| async move {
            Some((subscriber.next().await?, subscriber))
        });
        let begin = stream::once(std::future::ready(begin));
        let mut answer = Response::new(S3ResponseBody::endless(begin.chain(news).boxed_local()));
        response::set(&mut answer, CONTENT_TYPE, "text/event-stream");
        response::set(&mut answer, CACHE_CONTROL, "no-cache");
        answer
    }

    /// Streams the requested number of background scan reports, or indefinitely if no number is
    /// given.
    pub(super) fn stream_scan_status(self: &Rc<Self>, signed: SignedAdminRequest) -> S3Response {
        let (parameters, signed) = (parameters(&signed.target.query), Rc::new(signed));
        let (times, interval) = report_schedule(&signed);
        let hosts = parameters.one("hosts").split(',').filter(|host| !host.is_empty());
        let (api, hosts) = (self.clone(), hosts.map(str::to_owned).collect::<Vec<_>>());
        let news = stream::unfold(1, move |turn| {
            let (api, signed, hosts) = (api.clone(), Rc::clone(&signed), hosts.clone());
            async move {
                if times.is_some_and(|times| turn > times) {
                    return None;
                }
                if turn > 1 {
                    api.store.runtime().sleep(interval).await;
                }
                let question = StatusQuery::Scanning { hosts, is_last: times == Some(turn) };
                api.reauthorize(&signed, question.actions()).await.ok()?;
                let report = (api.admin)(question).await.ok()?;
                Some((Bytes::from(report + "\n"), turn + 1))
            }
        });
        let mut answer = Response::new(S3ResponseBody::endless(news.boxed_local()));
        response::set(&mut answer, CONTENT_TYPE, "application/json");
        answer
    }

    /// Streams the progress of a site resync until it ends, or the requested number of reports.
    pub(super) async fn stream_site_resync(
        self: &Rc<Self>,
        signed: SignedAdminRequest,
    ) -> Result<S3Response, S3Error> {
        let (times, interval) = report_schedule(&signed);
        let (api, signed) = (self.clone(), Rc::new(signed));
        let report = move |turn: u64| {
            let (api, signed) = (api.clone(), Rc::clone(&signed));
            async move {
                if turn > 1 {
                    api.store.runtime().sleep(interval).await;
                }
                api.reauthorize(&signed, &[Action::SiteReplicationInfo]).await?;
                let deployment = signed.target.query.get("by-depID").unwrap_or_default();
                let is_last = times == Some(turn);
                let report = api.sites.resync_report(deployment, is_last).await?;
                let next = (!report.has_ended && !is_last).then_some(turn + 1);
                Ok::<_, S3Error>((Bytes::from(report.document + "\n"), next))
            }
        };
        let (first, next) = report(1).await?;
        let rest = stream::unfold(next, move |turn| {
            let pending = turn.map(&report);
            async move { pending?.await.ok() }
        });
        let reports = stream::iter([first]).chain(rest).boxed_local();
        let mut answer = Response::new(S3ResponseBody::endless(reports));
        response::set(&mut answer, CONTENT_TYPE, "application/json");
        Ok(answer)
    }
}

/// How many reports a metrics request asks for, and the time between them.
fn report_schedule(signed: &SignedAdminRequest) -> (Option<u64>, Duration) {
    let parameters = parameters(&signed.target.query);
    let times = parameters.one("n").parse().ok().filter(|times| *times > 0);
    let interval = Duration::from_nanos(nanos(parameters.one("interval")).unwrap_or_default());
    (times, interval.max(Duration::from_secs(1)))
}

impl AdminSubscriber {
    /// `None` once it may not look any more.
    async fn next(&mut self) -> Option<Bytes> {
        for _ in 0..LOOKS_IN_SILENCE {
            self.api.store.runtime().sleep(INTERVAL).await;
            let batches = (self.api.poll_nodes)(self.view.topic, self.seen.clone()).await;
            match self.api.reauthorize(&self.signed, &[self.action]).await {
                Ok(()) => {}
                // Nothing is decided: the same lines are asked for again.
                Err(failure) if failure.code.status().is_server_error() => continue,
                Err(_) => return None,
            }
            self.seen = moments(&batches);
            let lines = self.view.go_on(&batches);
            if !lines.is_empty() {
                return Some(unsent_lines(
                    lines,
                    &self.api.store.shared_memory(),
                    Purpose::Streams,
                ));
            }
        }
        Some(Bytes::from_static(BLANK.as_bytes()))
    }
}

fn moments(batches: &[StreamBatch]) -> Vec<u64> {
    batches.iter().map(|batch| batch.until).collect()
}
