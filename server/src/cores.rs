//! How many cores a node runs: one for each processor that it may use, or as many as an operator says.

use basalt_engine::runtime::Options;

use crate::environment::Environment;
use crate::refusal::Refusal;

const CORES_MAX: u16 = 1024;

/// Cores share the processors, if these are fewer.
pub(crate) fn wanted(environment: &Environment) -> Result<u16, Refusal> {
    let Some(variable) = environment.get("CORES") else {
        return Ok(Options::for_this_machine(0).cores);
    };
    let cores = variable.value.trim().parse().ok();
    cores.filter(|cores| (1..=CORES_MAX).contains(cores)).ok_or_else(|| {
        Refusal::usage(
            format!("{}={} cannot be understood", variable.name, variable.value),
            format!("it is no whole number from 1 to {CORES_MAX}"),
            "write it as 8, or leave it out for one core on each processor",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_of_cores_is_taken_and_anything_else_is_named() {
        let of = |text| wanted(&Environment::of(&[("BASALT_CORES", text)]));
        assert_eq!(of("12").ok(), Some(12));
        for wrong in ["0", "all", "1.5", "0-7", "1025"] {
            let refusal = of(wrong).expect_err(wrong).to_string();
            assert!(refusal.contains(&format!("BASALT_CORES={wrong}")), "{refusal}");
        }
    }
}
