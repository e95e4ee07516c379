//! `admin trace`

use std::time::Duration;

use clap::Args;
use http::StatusCode;
use serde_json::{Value, json};
use wildmatch::WildMatch;

use super::stream::follow;
use crate::error::{Context, Result};
use crate::output::Field;
use crate::remote::admin;
use crate::session::Session;
use crate::units::size;

#[derive(Args, Debug)]
#[command(after_help = "Filters can be repeated, and may contain * and ?.")]
pub(crate) struct Trace {
    alias: String,
    /// Also print the headers
    #[arg(long, short)]
    verbose: bool,
    /// Include admin, health and metrics requests
    #[arg(long, short)]
    all: bool,
    /// Only failed requests
    #[arg(long, short)]
    errors: bool,
    /// Only requests that took longer, such as 50ms
    #[arg(long, value_name = "TIME")]
    response_duration: Option<String>,
    /// Only this HTTP status
    #[arg(long, value_name = "STATUS")]
    status_code: Vec<String>,
    /// Only this HTTP method
    #[arg(long)]
    method: Vec<String>,
    /// Only this operation, such as s3.GetObject
    #[arg(long, value_name = "NAME")]
    funcname: Vec<String>,
    /// Only this path, such as "bucket/*"
    #[arg(long)]
    path: Vec<String>,
    /// Only this node
    #[arg(long)]
    node: Vec<String>,
}

impl Trace {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let call = admin::call("GET", "trace").query("s3", true).query("internal", self.all);
        let threshold = self.response_duration.as_deref().unwrap_or("0s");
        let call = call.query("err", self.errors).query("threshold", threshold);
        let ended = follow(&*session.remote(&self.alias)?, call, |event| {
            if self.includes(&event) {
                self.print(session, &event);
            }
        });
        ended.context(|| format!("the trace of `{}` has ended", self.alias))
    }

    fn includes(&self, event: &Value) -> bool {
        let status = event["http"]["response"]["statuscode"].to_string();
        let filters = [
            (&self.status_code, status.as_str()),
            (&self.method, event["http"]["request"]["method"].text()),
            (&self.funcname, event["funcname"].text()),
            (&self.path, event["path"].text().trim_start_matches('/')),
            (&self.node, event["nodename"].text()),
        ];
        filters.into_iter().all(|(patterns, value)| {
            let matches =
                |pattern: &String| WildMatch::new(pattern.trim_start_matches('/')).matches(value);
            patterns.is_empty() || patterns.iter().any(matches)
        })
    }

    fn print(&self, session: &Session, event: &Value) {
        let [request, response, stats] =
            ["request", "response", "stats"].map(|it| &event["http"][it]);
        let [host, time, api, path] =
            ["nodename", "time", "funcname", "path"].map(|it| event[it].text());
        let (client, query, status) =
            (request["client"].text(), request["rawquery"].text(), response["statuscode"].number());
        let reason = StatusCode::from_u16(status as u16)
            .ok()
            .and_then(|it| it.canonical_reason())
            .unwrap_or("");
        let (received, sent, nanos) =
            (stats["inputbytes"].number(), stats["outputbytes"].number(), event["dur"].number());
        let mut fields = json!({
            "host": host, "time": time, "client": client, "api": api, "path": path, "query": query,
            "statusCode": status, "statusMsg": reason, "duration": nanos, "size": event["bytes"],
            "callStats": { "rx": received, "tx": sent, "duration": nanos, "timeToFirstByte": stats["timetofirstbyte"] },
        });
        let (mark, took) = (if query.is_empty() { "" } else { "?" }, Duration::from_nanos(nanos));
        let (received, sent) = (size(received), size(sent));
        let mut text = format!(
            "{time} [{status} {reason}] {api} {host}{path}{mark}{query} {client} {took:.1?}, {received} in, {sent} out"
        );
        if self.verbose {
            for (mark, message) in [('>', request), ('<', response)] {
                let headers = message["headers"].as_object().into_iter().flatten();
                text.extend(headers.map(|(name, values)| {
                    format!("\n  {mark} {name}: {}", values.texts().join(", "))
                }));
            }
            (fields["request"], fields["response"]) = (request.clone(), response.clone());
        }
        session.output.success(fields, text);
    }
}
