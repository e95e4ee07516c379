//! What can be served with, and is seldom what was meant. A first start asks about it by refusing, and `--confirm` answers.
//!
//! A node that has drives is never stopped by a [`Doubt`]: it served so before, and has to come back after an upgrade.

use clap::ValueEnum;

use crate::environment::Environment;
use crate::refusal::Refusal;

/// What an operator can confirm.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Matter {
    Mounts,
    Names,
    PlainHttp,
    Pools,
    Secrets,
}

impl Matter {
    /// The refusal, with the way around it.
    pub fn unconfirmed(self, refusal: Refusal) -> Refusal {
        let word = self.to_possible_value().expect("none is skipped");
        let (remedy, word) = (&refusal.remedy, word.get_name());
        let remedy = format!(
            "{remedy}. If it is meant as it is, say so: --confirm {word}, or BASALT_CONFIRM={word}"
        );
        Refusal { remedy, ..refusal }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Doubt {
    pub matter: Matter,
    pub question: Refusal,
}

/// By the command line and by the environment.
pub fn confirmed(flags: &[Matter], environment: &Environment) -> Result<Vec<Matter>, Refusal> {
    let mut confirmed = flags.to_vec();
    let Some(variable) = environment.get("CONFIRM") else { return Ok(confirmed) };
    for word in variable.value.split([',', ' ']).filter(|word| !word.is_empty()) {
        confirmed.push(Matter::from_str(word, true).map_err(|_| {
            Refusal::usage(
                format!("{}={} cannot be understood", variable.name, variable.value),
                format!("`{word}` is nothing to confirm"),
                "write the word that the refusal named; several are separated by commas",
            )
        })?);
    }
    Ok(confirmed)
}

/// Refuses a first start for what is not confirmed; of a later one it makes warnings.
pub fn weigh(
    doubts: Vec<Doubt>,
    confirmed: &[Matter],
    is_first_start: bool,
) -> Result<Vec<String>, Refusal> {
    let open = doubts.into_iter().filter(|doubt| !confirmed.contains(&doubt.matter));
    open.map(|Doubt { matter, question }| match is_first_start {
        true => Err(matter.unconfirmed(question)),
        false => Ok(format!("{} It stays as it is, though {}", question.what, question.cause)),
    })
    .collect()
}
