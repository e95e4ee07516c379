//! Filters and formats the live streams from all nodes: requests (`mc admin trace`) and the log
//! (`mc admin logs`).

use basalt_encoding::admin::call::Parameters;
use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_encoding::duration::nanos;
use basalt_iam::policy::Action;
use basalt_net::wire::message::{StreamBatch, Topic, TraceStreamFilter};
use serde_json::Value;

/// What the log can be held to; any other word means all of it, as `minio` does: every line is the server's own. No line
/// is of the first three.
const LEVELS: [&str; 6] = ["APPLICATION", "FATAL", "EVENT", "ERROR", "WARNING", "INFO"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamKind {
    Requests,
    Log,
}

impl StreamKind {
    pub fn of(method: &str, path: &str) -> Option<Self> {
        match (method, path) {
            ("GET", "trace") => Some(Self::Requests),
            ("GET", "log") => Some(Self::Log),
            _ => None,
        }
    }

    pub fn action(self) -> Action {
        match self {
            Self::Requests => Action::ServerTrace,
            Self::Log => Action::ConsoleLog,
        }
    }
}

/// A subscriber's filter on a stream.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StreamView {
    pub topic: Topic,
    /// So many lines of each node that are there already.
    last: usize,
    /// Members of the lines, and what they have to be.
    filters: Vec<(&'static str, String)>,
}

impl StreamView {
    pub(crate) fn parse(sight: StreamKind, parameters: &Parameters) -> Result<Self, AdminError> {
        match sight {
            StreamKind::Requests => Self::of_requests(parameters),
            StreamKind::Log => Ok(Self::of_log(parameters)),
        }
    }

    /// Kinds of events that nothing here makes are passed over: `mc admin trace --all` asks for all of them.
    fn of_requests(parameters: &Parameters) -> Result<Self, AdminError> {
        let is_set = |name| parameters.one(name) == "true";
        let threshold = parameters.one("threshold");
        let nanos_min = nanos(threshold).ok_or_else(|| {
            let text = format!("the threshold {threshold:?} is not a duration such as 5ms");
            AdminError::because(Reason::InvalidRequest, text)
        })?;
        let wanted = TraceStreamFilter {
            s3: is_set("s3") || is_set("all"),
            internal: is_set("internal") || is_set("all"),
            only_failed: is_set("err"),
            nanos_min,
        };
        Ok(Self { topic: Topic::Traces(wanted), last: 0, filters: Vec::new() })
    }

    fn of_log(parameters: &Parameters) -> Self {
        let last = parameters.one("limit").parse().ok().filter(|last| *last > 0);
        let level = parameters.one("logType").to_ascii_uppercase();
        let level = Some(level).filter(|level| LEVELS.contains(&&**level));
        let node = Some(parameters.one("node")).filter(|node| !node.is_empty());
        let filters = level.map(|level| ("level", level)).into_iter();
        let filters = filters.chain(node.map(|node| ("node", node.to_owned())));
        let last = last.unwrap_or(usize::MAX);
        Self { topic: Topic::Log, last, filters: filters.collect() }
    }

    /// Formats the entries from before the subscription began.
    pub(crate) fn begin(&self, batches: &[StreamBatch]) -> String {
        let last = |batch: &StreamBatch| {
            let lines: Vec<&str> = self.lines(batch).collect();
            lines[lines.len().saturating_sub(self.last)..].concat()
        };
        batches.iter().map(last).collect()
    }

    pub(crate) fn go_on(&self, batches: &[StreamBatch]) -> String {
        batches.iter().flat_map(|batch| self.lines(batch)).collect()
    }

    fn lines<'a>(&self, batch: &'a StreamBatch) -> impl Iterator<Item = &'a str> {
        batch.lines.split_inclusive('\n').filter(|line| self.has(line))
    }

    fn has(&self, line: &str) -> bool {
        if self.filters.is_empty() {
            return true;
        }
        let Ok(line) = serde_json::from_str::<Value>(line) else { return false };
        // A node is named without its port too.
        let is = |there: &str, asked: &str| {
            there == asked || there.rsplit_once(':').is_some_and(|(host, _)| host == asked)
        };
        self.filters
            .iter()
            .all(|(name, asked)| line[name].as_str().is_some_and(|one| is(one, asked)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(sight: StreamKind, query: &[(&str, &str)]) -> Result<StreamView, AdminError> {
        let query = query.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        StreamView::parse(sight, &Parameters::new(query))
    }

    #[test]
    fn a_threshold_must_be_a_duration() {
        assert!(view(StreamKind::Requests, &[("threshold", "soon")]).is_err());
    }

    #[test]
    fn the_log_is_shown_by_node_and_level() {
        let line =
            |node: &str, level: &str| format!("{{\"level\":\"{level}\",\"node\":\"{node}\"}}\n");
        let (one, other) = (line("n1:9000", "ERROR"), line("n1:9000", "INFO"));
        let third = line("n2:9000", "ERROR");
        let batches = [
            StreamBatch { until: 2, lines: format!("{one}{other}") },
            StreamBatch { until: 1, lines: third.clone() },
        ];
        let shown =
            |query: &[(&str, &str)]| view(StreamKind::Log, query).expect("a view").begin(&batches);
        assert_eq!(shown(&[("logType", "all")]), format!("{one}{other}{third}"));
        assert_eq!(shown(&[("limit", "1"), ("logType", "minio")]), format!("{other}{third}"));
        for kind in ["application", "fatal"] {
            assert_eq!(shown(&[("logType", kind)]), "", "{kind}");
        }
        assert_eq!(shown(&[("logType", "error"), ("limit", "0")]), format!("{one}{third}"));
        assert_eq!(shown(&[("node", "n2")]), third);
        assert_eq!(shown(&[("node", "n1:9000"), ("logType", "ERROR")]), one);
        assert_eq!(shown(&[("node", "n3")]), "");
    }
}
