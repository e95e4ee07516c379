//! Bucket usage metrics, under MinIO's names. Version counts include delete markers.

use std::fmt::Display;

use basalt_engine::usage::Usage;
use basalt_store::Bucket;

use super::{MetricSpec, Text};

const FIGURES: [MetricSpec<Usage>; 4] = [
    ("usage_total_bytes", "Bytes of all versions.", |usage| usage.bytes),
    ("usage_object_total", "Objects.", |usage| usage.objects),
    ("usage_version_total", "Versions, with delete markers.", |usage| {
        usage.versions + usage.markers
    }),
    ("usage_deletemarker_total", "Delete markers.", |usage| usage.markers),
];

pub(super) fn cluster(used: Option<&[(Bucket, Usage)]>, text: &mut Text) {
    let Some(used) = used else { return };
    let all = used.iter().fold(Usage::default(), |sum, (_, usage)| sum.plus(*usage));
    for (figure, help, value) in FIGURES {
        let name = format!("minio_cluster_{figure}");
        text.family(&name, help, "gauge");
        text.sample(&name, &[], value(&all));
    }
    text.family("minio_cluster_bucket_total", "Buckets.", "gauge");
    text.sample("minio_cluster_bucket_total", &[], used.len());
}

pub(super) fn buckets(used: Option<&[(Bucket, Usage)]>, server: &str, text: &mut Text) {
    let Some(used) = used else { return };
    let mut emit = |name: &str, help, value: &dyn Fn(&Bucket, &Usage) -> Option<u64>| {
        text.family(name, help, "gauge");
        for (bucket, usage) in used {
            let labels: [(&str, &dyn Display); 2] = [("bucket", &bucket.name), ("server", &server)];
            if let Some(value) = value(bucket, usage) {
                text.sample(name, &labels, value);
            }
        }
    };
    for (figure, help, value) in FIGURES {
        emit(&format!("minio_bucket_{figure}"), help, &|_, usage| Some(value(usage)));
    }
    let quota = "minio_bucket_quota_total_bytes";
    emit(quota, "Bucket quota in bytes.", &|bucket, _| bucket.quota_bytes);
}
