//! Applies `BASALT_IO_BACKEND`, and reports the backend in the log and in `basalt doctor`.

use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use basalt_engine::runtime::backend::{self, Backend, Selection};
use basalt_engine::runtime::limits;
use basalt_machine::doctor::{Finding, Severity};

const ALTERNATIVE: &str = "Or set BASALT_IO_BACKEND=epoll";

/// Selects the backend of this process. Must precede the start of any core.
pub fn select(environment: &Environment) -> Result<&'static Selection, CommandError> {
    let Some(variable) = environment.get("IO_BACKEND") else { return Ok(backend::select(None)) };
    let forced = match variable.value.to_ascii_lowercase().replace('-', "_").as_str() {
        "auto" => None,
        "io_uring" => Some(Backend::IoUring),
        "epoll" => Some(Backend::Epoll),
        _ => {
            return Err(CommandError::usage(
                format!("{}={} is not valid", variable.name, variable.value),
                "there is no such I/O backend",
                "use auto, io_uring or epoll",
            ));
        }
    };
    Ok(backend::select(forced))
}

/// Selects the server's backend and logs it.
pub fn select_for_server(environment: &Environment) -> Result<(), CommandError> {
    let selection = select(environment)?;
    match (selection.backend, &selection.fallback_cause) {
        (Backend::IoUring, _) => limits::check_io_uring().map_err(|refusal| {
            let remedy = format!("{}. {ALTERNATIVE}", refusal.remedy);
            CommandError::machine("the cores cannot start", refusal.reason, remedy)
        })?,
        (Backend::Epoll, None) => tracing::info!("the I/O backend is epoll, as configured"),
        (Backend::Epoll, Some(cause)) => tracing::info!(
            cause = cause.reason,
            "the I/O backend is epoll, which uses more CPU. `basalt doctor` says how to allow io_uring"
        ),
    }
    Ok(())
}

pub(crate) fn finding(selection: &Selection) -> Finding {
    let new = |severity, text: &str| Finding::new(severity, "io_uring", text);
    match (selection.backend, &selection.fallback_cause) {
        (Backend::IoUring, _) => match limits::check_io_uring() {
            Ok(()) => new(Severity::Ok, "available"),
            Err(refusal) => {
                new(Severity::Error, &refusal.reason).advice(refusal.remedy).advice(ALTERNATIVE)
            }
        },
        (Backend::Epoll, None) => new(Severity::Skipped, "BASALT_IO_BACKEND selects epoll"),
        (Backend::Epoll, Some(cause)) => {
            let text = format!("{}, so the server uses epoll, which takes more CPU", cause.reason);
            new(Severity::Warning, &text).advice(cause.remedy)
        }
    }
}
