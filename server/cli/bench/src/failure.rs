//! Turns the error that ended a run into a message with a remedy.

use basalt_s3_client::Rejection;

#[derive(Debug, serde::Serialize)]
pub struct Failure {
    pub what: String,
    pub cause: String,
    pub remedy: &'static str,
}

/// The reasons for which the command itself ends a run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Abort {
    #[error("the run was interrupted")]
    Interrupted,
    #[error(
        "new buckets are versioned, as under site replication, so test objects would accumulate and reach other sites"
    )]
    Versioned,
    #[error("one object for each connection would take more than a tenth of the free space")]
    NoSpace,
    #[error("the smallest data set would take more than a tenth of the free space")]
    NoSpaceForPattern,
    #[error(
        "an erasure set has no write quorum, so the test bucket could not be deleted afterwards"
    )]
    NoQuorum,
}

impl Failure {
    pub(crate) fn of_admin(what: &str, error: &anyhow::Error) -> Self {
        let mut failure = Self::of_s3(what, error);
        match error.downcast_ref() {
            Some(Rejection { code, .. }) if code == "AccessDenied" => {
                failure.remedy = "allow this user admin:OBDInfo and admin:ServerInfo (the policy `diagnostics`), \
                    upgrade the server if it is older than this program, or use --only s3";
            }
            Some(Rejection { status: 404 | 405 | 426 | 501, .. }) => {
                failure.remedy = "this server has no probes: upgrade it, or use --only s3";
            }
            _ => {}
        }
        failure
    }

    pub(crate) fn of_s3(what: &str, error: &anyhow::Error) -> Self {
        Self { what: what.to_owned(), cause: format!("{error:#}"), remedy: remedy(error) }
    }
}

fn remedy(error: &anyhow::Error) -> &'static str {
    if let Some(abort) = error.downcast_ref() {
        return match abort {
            Abort::Interrupted => "run the command again; the test objects have been deleted",
            Abort::Versioned => "use --only drives,network",
            Abort::NoSpace => "free some space, or lower --sizes or --connections",
            Abort::NoSpaceForPattern => "free some space",
            Abort::NoQuorum => "bring the offline drives back; `mc admin info` lists them",
        };
    }
    match error.downcast_ref::<Rejection>().map(|rejection| (rejection.status, &*rejection.code)) {
        Some((_, "AccessDenied")) => "allow this user s3:* on arn:aws:s3:::basalt-bench-*",
        Some((_, "RequestTimeTooSkewed")) => "correct the clock of this machine or of the server",
        Some((_, "BucketNotEmpty")) => {
            "the bucket holds objects that the benchmark did not write; move or delete them"
        }
        Some((_, "NoSuchBucket")) => {
            "check that all URLs belong to one cluster, and that no other run used --clean"
        }
        Some((403, _)) => {
            "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY or, if they are not set, BASALT_ROOT_USER and BASALT_ROOT_PASSWORD"
        }
        Some((507, _)) => "free some space, or lower --sizes, --data-size or --connections",
        Some((500.., _)) => "check the cluster with `mc admin info`, or lower --connections",
        _ => {
            "check that the server is running and that the URL has the scheme and port of its S3 API; \
            for a private CA, put its certificate into CAs/ under --certs-dir"
        }
    }
}
