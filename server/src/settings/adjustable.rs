//! What of a node's configuration can change while it runs. It follows from the environment and, where that says
//! nothing, from what is stored.

use std::fmt;
use std::num::NonZero;
use std::time::Duration;

use basalt_engine::drive::Pace;
use basalt_engine::seam::Clock;

use super::Stored;
use crate::config::{scrub, upload_rest};
use crate::environment::Environment;
use crate::events;
use crate::node::expiry::ExpiryPace;
use crate::node::upkeep::UploadRest;
use crate::object::ClassParity;
use crate::refusal::Refusal;
use crate::s3::Origins;
use crate::sign_in::Providers;
use crate::topology::storage_class::StorageClasses;
use crate::webhook::{self, Target};

/// Between two looks of somebody who rests at the setting that says how long.
const GLANCE: Duration = Duration::from_secs(1);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Adjustable {
    /// By set.
    pub parity: Vec<ClassParity>,
    pub upload_rest: UploadRest,
    /// `None`: drives are not scrubbed.
    pub scrub: Option<Pace>,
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
}

impl Adjustable {
    /// `set_drives` are the sizes of the sets.
    pub fn decide(set_drives: &[usize], environment: &Environment) -> Result<Self, Refusal> {
        let classes = StorageClasses::parse(
            environment.get("STORAGE_CLASS_STANDARD"),
            environment.get("STORAGE_CLASS_RRS"),
        )?;
        let parity = set_drives.iter().map(|drives| classes.on_set(*drives));
        // Read where people sign in; what cannot be used is refused here.
        Providers::decide(environment)?;
        let origins = environment.get("API_CORS_ALLOW_ORIGIN");
        let region = environment.first_of(&["SITE_REGION", "REGION", "REGION_NAME"]);
        let requests_max = understood(environment, "API_REQUESTS_MAX", |text| text.parse().ok());
        Ok(Self {
            parity: parity.collect::<Result<_, _>>()?,
            upload_rest: upload_rest(environment)?,
            scrub: scrub::pace(environment)?,
            expiry: ExpiryPace::of_speed(
                environment.get("SCANNER_SPEED").map_or("", |one| one.value),
            ),
            requests_max: requests_max.and_then(NonZero::new),
            origins: origins.map_or_else(Origins::default, |one| Origins::parse(one.value)),
            region: region.map(|region| region.value.to_owned()),
            audits: webhook::targets("audit_webhook", environment)?,
            reports: webhook::targets("logger_webhook", environment)?,
            events: webhook::targets(events::SUBSYSTEM, environment)?,
        })
    }
}

/// The value of a variable that the first release passed over. One that `read` does not understand is passed over still,
/// so that no upgrade ends in a node that does not start.
pub(crate) fn understood<T>(
    environment: &Environment,
    name: &str,
    read: impl Fn(&str) -> Option<T>,
) -> Option<T> {
    let variable = environment.get(name)?;
    let value = read(variable.value.trim());
    if value.is_none() {
        let (name, value) = (variable.name, variable.value);
        tracing::warn!(
            "{name}={value} cannot be understood and has no effect: see `basalt manual settings`"
        );
    }
    value
}

/// Rests so long, or until the setting `has_changed` that said so.
pub(crate) async fn rest_for(
    clock: &impl Clock,
    mut left: Duration,
    has_changed: impl Fn() -> bool,
) {
    loop {
        clock.sleep(left.min(GLANCE)).await;
        left = left.saturating_sub(GLANCE);
        if left.is_zero() || has_changed() {
            return;
        }
    }
}

/// What a node knows without the settings that are stored, and goes by first.
pub struct Basis {
    /// The sizes of the sets.
    set_drives: Vec<usize>,
    pub(super) environment: Environment,
}

impl Basis {
    pub fn new(set_drives: Vec<usize>, environment: Environment) -> Self {
        Self { set_drives, environment }
    }

    /// What this node makes of stored settings; or why it cannot.
    pub fn consider(&self, stored: &Stored) -> Result<Adjustable, String> {
        let environment = self.environment.over(stored.as_variables());
        Adjustable::decide(&self.set_drives, &environment).map_err(told)
    }

    /// The providers of identities, which need the secrets among the settings.
    pub fn providers(&self, stored: &Stored) -> Result<Providers, String> {
        Providers::decide(&self.environment.over(stored.as_variables())).map_err(told)
    }
}

fn told(refusal: Refusal) -> String {
    format!("{}: {}; {}", refusal.what, refusal.cause, refusal.remedy)
}

/// Says nothing of the environment, which holds secrets.
impl fmt::Debug for Basis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Basis")
    }
}
