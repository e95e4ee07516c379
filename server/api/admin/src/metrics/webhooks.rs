//! Delivery metrics of this node's audit, log and event webhooks.

use std::fmt::Display;

use basalt_notify::events;
use basalt_notify::webhook::{self, DeliveryStats};
use basalt_s3::stats::Counts;

use super::{MetricSpec, Text};

const DOCUMENTS: &str = "Messages for the target.";
const FAILURES: &str = "Failed message deliveries, counted per attempt.";
const WAITING: &str = "Queued messages.";
const SKIPPED: &str = "Messages dropped because the queue was full.";
const SET_ASIDE: &str = "Queued events that have failed, and the later events of their keys.";
const SENDING: &str = "Webhook requests in flight.";

const MESSAGES: [(MetricSpec<DeliveryStats>, &str); 2] = [
    (("total_messages", DOCUMENTS, |one| one.documents), "counter"),
    (("failed_messages", FAILURES, |one| one.failures), "counter"),
];
const OF_TARGET: [(MetricSpec<DeliveryStats>, &str); 4] = [
    (("total_events", DOCUMENTS, |one| one.documents), "counter"),
    (("failed_events", FAILURES, |one| one.failures), "counter"),
    (("current_send_in_progress", SENDING, |one| one.sending), "gauge"),
    waiting("queue_length"),
];
const OF_ALL_TARGETS: [(MetricSpec<DeliveryStats>, &str); 4] = [
    (("events_sent_total", "Events delivered to targets.", |all| all.delivered), "counter"),
    (("events_errors_total", FAILURES, |all| all.failures), "counter"),
    (("events_skipped_total", SKIPPED, |all| all.skipped), "counter"),
    (("current_send_in_progress", SENDING, |all| all.sending), "gauge"),
];

const fn waiting(name: &'static str) -> (MetricSpec<DeliveryStats>, &'static str) {
    ((name, WAITING, |one| one.waiting), "gauge")
}

/// A target's labels, and what was counted of it.
type Row<'a> = ([(&'static str, String); 2], &'a DeliveryStats);

pub(super) fn write_metrics(counts: &Counts, server: &str, text: &mut Text) {
    let [total, failed] = MESSAGES;
    // MinIO numbers them; their names say more.
    let audits = counts.audits.iter().enumerate().map(|(number, (name, sent))| {
        // Those of Kafka sort first, and must not change the numbers of the webhooks.
        let kafka = counts.audits.keys().filter(|name| name.starts_with("audit_kafka")).count();
        let id = number
            .checked_sub(kafka)
            .map_or(format!("audit_kafka_{number}"), |number| format!("audit_http_{number}"));
        ([("target_id", id), ("target_name", name.clone())], sent)
    });
    let figures = [total, failed, waiting("target_queue_length")];
    families("minio_audit", &figures, &audits.collect::<Vec<_>>(), server, text);

    let logs = counts.audits.iter().chain(&counts.reports).map(|(name, sent)| {
        let endpoint = counts.endpoints.get(name).cloned().unwrap_or_default();
        ([("endpoint", endpoint), ("name", name.clone())], sent)
    });
    let logs: Vec<Row<'_>> = logs.collect();
    families(
        "minio_cluster_webhook",
        &[total, failed, waiting("queue_length")],
        &logs,
        server,
        text,
    );
    let skipped: MetricSpec<DeliveryStats> = ("skipped_total", SKIPPED, |one| one.skipped);
    families("basalt_webhook", &[(skipped, "counter")], &logs, server, text);
    let online = "minio_cluster_webhook_online";
    text.family(online, "0 if the last delivery attempt failed.", "gauge");
    for row @ ([_, (_, name)], _) in &logs {
        sample(online, row, server, webhook::is_online(name).into(), text);
    }

    let targets = counts.events.iter().map(|(name, sent)| {
        (
            [
                ("target_id", events::id(name).to_owned()),
                ("target_name", events::target_type(name).to_owned()),
            ],
            sent,
        )
    });
    let targets: Vec<Row<'_>> = targets.collect();
    families("minio_notify_target", &OF_TARGET, &targets, server, text);
    let set_aside: MetricSpec<DeliveryStats> = ("set_aside_events", SET_ASIDE, |one| one.set_aside);
    families("basalt_notify_target", &[(set_aside, "gauge")], &targets, server, text);
    let mut all = DeliveryStats::default();
    counts.events.values().for_each(|sent| all.add(sent));
    for ((figure, help, value), kind) in OF_ALL_TARGETS {
        text.single(&format!("minio_notify_{figure}"), help, kind, server, value(&all));
    }
}

fn families(
    prefix: &str,
    figures: &[(MetricSpec<DeliveryStats>, &str)],
    rows: &[Row<'_>],
    server: &str,
    text: &mut Text,
) {
    for ((figure, help, value), kind) in figures {
        let name = format!("{prefix}_{figure}");
        text.family(&name, help, kind);
        rows.iter().for_each(|row| sample(&name, row, server, value(row.1), text));
    }
}

fn sample(name: &str, ([one, other], _): &Row<'_>, server: &str, value: u64, text: &mut Text) {
    let labels: [(&str, &dyn Display); 3] =
        [("server", &server), (one.0, &one.1), (other.0, &other.1)];
    text.sample(name, &labels, value);
}
