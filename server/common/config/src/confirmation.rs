//! Checks for configurations that work but are probably mistakes. They fail a first start unless
//! `--confirm` names them.
//!
//! A [`LikelyMistake`] never stops a node that has formatted drives: the node ran that way before and must
//! restart after an upgrade.

use clap::ValueEnum;

use crate::error::CommandError;

/// A check that the operator can override with `--confirm`.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum StartupCheck {
    Minio,
    Mounts,
    Names,
    PlainHttp,
    Pools,
    Secrets,
}

impl StartupCheck {
    /// Adds the `--confirm` hint to the error.
    pub fn unconfirmed(self, refusal: CommandError) -> CommandError {
        let word = self.to_possible_value().expect("none is skipped");
        let (remedy, word) = (&refusal.remedy, word.get_name());
        let remedy = format!(
            "{remedy}. If this is intended, confirm it: --confirm {word}, or BASALT_CONFIRM={word}"
        );
        CommandError { remedy, ..refusal }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LikelyMistake {
    pub matter: StartupCheck,
    pub question: CommandError,
}

/// Fails a first start on an unconfirmed check. On later starts, returns warnings instead.
pub fn enforce_checks(
    doubts: Vec<LikelyMistake>,
    confirmed: &[StartupCheck],
    is_first_start: bool,
) -> Result<Vec<String>, CommandError> {
    let open = doubts.into_iter().filter(|doubt| !confirmed.contains(&doubt.matter));
    open.map(|LikelyMistake { matter, question }| match is_first_start {
        true => Err(matter.unconfirmed(question)),
        false => Ok(format!("{} Starting anyway, although {}", question.what, question.cause)),
    })
    .collect()
}
