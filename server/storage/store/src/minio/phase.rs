//! The phase of a takeover, which is one cluster record. Reverting and starting the conversion both
//! change it from `Serving`, so only one of them can succeed.

use basalt_engine::seam::Clock;
use basalt_sets::error::{Error, Result};
use futures_util::future::LocalBoxFuture;
use serde::{Deserialize, Serialize};

use super::{Minio, from_json};

const NAME: &str = "minio/takeover";

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    Importing,
    Serving,
    Reverted,
    Converting,
    Converted,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Takeover {
    pub phase: Phase,
    pub started_ms: u64,
    pub is_paused: bool,
    /// The bandwidth limit of the conversion, for all erasure sets together.
    pub bytes_per_second: Option<u64>,
}

fn refusal(action: &str, phase: Option<Phase>) -> Error {
    let reason = match phase {
        None => "this deployment was not taken over from MinIO",
        Some(Phase::Importing) => "users and settings are still being imported; try again shortly",
        Some(Phase::Serving) => "conversion has not started",
        Some(Phase::Reverted) => {
            "the drives are being returned to MinIO; run `basalt minio revert` again"
        }
        Some(Phase::Converting) => "conversion has started, and removes MinIO's files",
        Some(Phase::Converted) => "conversion has finished",
    };
    Error::Takeover(format!("cannot {action}: {reason}"))
}

impl Takeover {
    /// Until then, clients can complete uploads that began in MinIO.
    pub fn uploads_expire_ms(&self) -> u64 {
        self.started_ms + crate::DAY_MS
    }
}

impl Minio {
    /// `None` if the deployment was not taken over from MinIO.
    pub fn state(&self) -> LocalBoxFuture<'_, Result<Option<Takeover>>> {
        Box::pin(async move {
            let Some(bytes) = self.values().get(NAME).await? else { return Ok(None) };
            let takeover: Takeover = from_json(NAME, &bytes)?;
            self.state.is_converted.update(|was| was || takeover.phase == Phase::Converted);
            Ok(Some(takeover))
        })
    }

    /// The state, or an error that explains why `action` is impossible without a takeover.
    pub async fn takeover(&self, action: &str) -> Result<Takeover> {
        self.state().await?.ok_or_else(|| refusal(action, None))
    }

    /// Has no effect in any later phase.
    pub fn begin_import(&self) -> LocalBoxFuture<'_, Result<()>> {
        let (phase, started_ms) = (Phase::Importing, self.state.sets.runtime().wall().0);
        let first = Takeover { phase, started_ms, is_paused: false, bytes_per_second: None };
        Box::pin(self.update(NAME, move |stored| Ok(stored.unwrap_or(first))))
    }

    pub async fn finish_import(&self) -> Result<()> {
        self.advance("finish the import", &|now| match now.phase {
            Phase::Importing => Some(Takeover { phase: Phase::Serving, ..now }),
            Phase::Reverted => None,
            _ => Some(now),
        })
        .await
    }

    pub async fn revert(&self) -> Result<()> {
        self.advance("return the drives to MinIO", &|now| match now.phase {
            Phase::Converting | Phase::Converted => None,
            _ => Some(Takeover { phase: Phase::Reverted, ..now }),
        })
        .await
    }

    /// Starts or resumes the conversion. This is the point of no return.
    pub async fn start_conversion(&self, bytes_per_second: Option<u64>) -> Result<()> {
        let (phase, bytes_per_second) = (Phase::Converting, bytes_per_second.filter(|n| *n > 0));
        self.advance("start the conversion", &|now| match now.phase {
            Phase::Serving | Phase::Converting => {
                Some(Takeover { phase, is_paused: false, bytes_per_second, ..now })
            }
            Phase::Converted => Some(now),
            Phase::Importing | Phase::Reverted => None,
        })
        .await
    }

    pub async fn pause_conversion(&self) -> Result<()> {
        self.advance("pause the conversion", &|now| {
            (now.phase == Phase::Converting).then_some(Takeover { is_paused: true, ..now })
        })
        .await
    }

    /// Makes sure that the start of the conversion is decided. A read may see a change that is not.
    pub async fn confirm_conversion(&self) -> Result<()> {
        self.advance("convert", &|now| {
            matches!(now.phase, Phase::Converting | Phase::Converted).then_some(now)
        })
        .await
    }

    pub async fn finish_conversion(&self) -> Result<()> {
        self.advance("finish the conversion", &|now| {
            let finished = Takeover { phase: Phase::Converted, is_paused: false, ..now };
            matches!(now.phase, Phase::Converting | Phase::Converted).then_some(finished)
        })
        .await
    }

    fn advance<'a>(
        &'a self,
        action: &'a str,
        next: &'a dyn Fn(Takeover) -> Option<Takeover>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(self.update(NAME, move |now: Option<Takeover>| {
            now.and_then(next).ok_or_else(|| refusal(action, now.map(|now| now.phase)))
        }))
    }
}
