//! The part of a node's configuration that can change at run time. Environment variables take
//! precedence over stored settings.

use std::cell::RefCell;
use std::fmt;
use std::num::NonZero;
use std::rc::Rc;

use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use basalt_config::pacing::{ExpiryPace, UploadExpiry, upload_expiry};
use basalt_config::parse::{is_on, parse_or_warn};
use basalt_config::stored::Stored;
use basalt_config::topology::storage_class::StorageClasses;
use basalt_config::{catalog, scrub};
use basalt_encoding::allowed_origins::Origins;
use basalt_engine::drive::ScrubRate;
use basalt_iam::providers::Providers;
use basalt_notify::webhook::{self, Target};
use basalt_sets::compression;
use basalt_store::ClassParity;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DynamicConfig {
    /// By set.
    pub parity: Vec<ClassParity>,
    pub upload_expiry: UploadExpiry,
    /// `None`: drives are not scrubbed.
    pub scrub: Option<ScrubRate>,
    /// `None`: healing and rebalancing choose their own concurrency.
    pub drive_workers: Option<NonZero<usize>>,
    pub expiry: ExpiryPace,
    /// Requests of S3 that all nodes together serve at once. `None`: any number.
    pub requests_max: Option<NonZero<usize>>,
    /// Pages of these may use the server from a browser.
    pub origins: Origins,
    /// `None`: a client may sign for any region.
    pub region: Option<String>,
    /// Where an account of each request is sent.
    pub audits: Vec<Target>,
    /// Where warnings and errors of the log are sent.
    pub reports: Vec<Target>,
    /// Where rules of buckets may send events.
    pub events: Vec<Target>,
    pub permits_root: bool,
    /// Whether buckets from MinIO get S3's evaluation of lifecycle rules.
    pub has_s3_lifecycle: bool,
    pub compat: Compat,
    pub has_read_copies: bool,
    /// `None`: new objects are not compressed.
    pub compression: Option<compression::Policy>,
}

/// The behaviour of MinIO that differs from S3: the settings of the subsystem `compat`.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Compat {
    pub drops_leading_slash: bool,
    pub has_minio_policies: bool,
    pub has_s3_bucket_resources: bool,
    pub minio_metadata: bool,
    pub minio_responses: bool,
}

impl Compat {
    fn decide(environment: &Environment) -> Self {
        let switch = |name| parse_or_warn(environment, name, |text| is_on(text).ok()) == Some(true);
        Self {
            drops_leading_slash: switch("COMPAT_DROP_LEADING_SLASH"),
            has_minio_policies: switch("COMPAT_MINIO_POLICIES"),
            has_s3_bucket_resources: switch("COMPAT_S3_BUCKET_RESOURCES"),
            minio_metadata: switch("COMPAT_MINIO_METADATA"),
            minio_responses: switch("COMPAT_MINIO_RESPONSES"),
        }
    }
}

impl DynamicConfig {
    /// `set_drives` are the sizes of the sets.
    pub fn decide(set_drives: &[usize], environment: &Environment) -> Result<Self, CommandError> {
        let classes = StorageClasses::of(environment)?;
        // Read where people sign in; what cannot be used is refused here.
        Providers::decide(environment)?;
        let origins = environment.get("API_CORS_ALLOW_ORIGIN");
        let region = environment.first_of(&["SITE_REGION", "REGION", "REGION_NAME"]);
        let requests_max = parse_or_warn(environment, "API_REQUESTS_MAX", |text| text.parse().ok());
        let drive_workers =
            parse_or_warn(environment, "HEAL_DRIVE_WORKERS", |text| text.parse::<u64>().ok());
        let targets = |subsystems: &[&str]| {
            let each = subsystems.iter().map(|subsystem| webhook::targets(subsystem, environment));
            each.collect::<Result<Vec<_>, _>>().map(|targets| targets.concat())
        };
        Ok(Self {
            parity: classes.on_sets(set_drives)?,
            upload_expiry: upload_expiry(environment)?,
            scrub: scrub::pace(environment)?,
            drive_workers: drive_workers
                .and_then(|count| NonZero::new(u16::try_from(count).unwrap_or(u16::MAX).into())),
            expiry: ExpiryPace::of_speed(
                environment.get("SCANNER_SPEED").map_or("", |one| one.value),
            ),
            requests_max: requests_max.and_then(NonZero::new),
            origins: origins.map_or_else(Origins::default, |one| Origins::parse(one.value)),
            region: region.map(|region| region.value.to_owned()),
            audits: targets(&["audit_webhook", "audit_kafka"])?,
            reports: targets(&["logger_webhook"])?,
            events: targets(&catalog::EVENT_TARGETS.map(|(subsystem, _)| subsystem))?,
            // As in MinIO, a misspelt value does not leave root enabled.
            permits_root: environment
                .get("API_ROOT_ACCESS")
                .is_none_or(|it| it.value.trim() == "on"),
            has_s3_lifecycle: environment
                .get("COMPAT_S3_LIFECYCLE")
                .is_some_and(|it| is_on(it.value.trim()) == Ok(true)),
            compat: Compat::decide(environment),
            has_read_copies: parse_or_warn(environment, "READ_COPIES_ENABLE", |text| {
                is_on(text).ok()
            }) != Some(false),
            compression: crate::compression::policy(environment),
        })
    }
}

/// A node's start-up configuration, which takes precedence over stored settings.
pub struct BaseConfig {
    /// The sizes of the sets.
    set_drives: Vec<usize>,
    pub environment: Environment,
}

impl BaseConfig {
    pub fn new(set_drives: Vec<usize>, environment: Environment) -> Self {
        Self { set_drives, environment }
    }

    /// The effective configuration with these stored settings, or why they are invalid on this
    /// node.
    pub fn consider(&self, stored: &Stored) -> Result<DynamicConfig, String> {
        let environment = self.environment.over(stored.as_variables());
        DynamicConfig::decide(&self.set_drives, &environment).map_err(|error| error.one_line())
    }
}

/// Says nothing of the environment, which holds secrets.
impl fmt::Debug for BaseConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Basis")
    }
}

/// One core's current values of the runtime settings.
pub type LiveSettings = Rc<RefCell<DynamicConfig>>;
