//! Sets up logging to standard error. [`recent`] keeps the latest lines for remote readers.

mod escaping;
mod filter;
mod recent;

use std::io::{self, IsTerminal};

use basalt_config::environment::Variable;
use basalt_config::error::CommandError;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, fmt, registry};

pub use recent::{since, warnings_since};

/// Starts logging. A filter that cannot be understood is refused, after logging has started.
pub fn start(json: bool, filter: Option<Variable<'_>>) -> Result<(), CommandError> {
    let parsed =
        filter.as_ref().map(|filter| EnvFilter::try_new(with_libraries(filter.value))).transpose();
    let (filter, result) = match (parsed, &filter) {
        (Ok(Some(parsed)), _) => (parsed, Ok(())),
        (Err(error), Some(filter)) => (default_filter(), Err(unclear(filter, &error.to_string()))),
        _ => (default_filter(), Ok(())),
    };
    // A line that cannot be written is dropped. Reporting that on standard error, which has just
    // failed, would panic.
    let lines = fmt::layer().with_writer(io::stderr).log_internal_errors(false);
    let lines = if json {
        lines.json().flatten_event(true).boxed()
    } else {
        let colour = io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
        lines.with_ansi(colour).with_target(false).fmt_fields(escaping::EscapedFields).boxed()
    };
    registry().with(filter).with(lines).with(recent::RecentLogLayer).init();
    result
}

/// Captures this thread's log output during `work`, isolated from other tests.
pub fn during(work: impl FnOnce()) -> String {
    let after = |number| since(number, basalt_engine::units::DeploymentId(0), "node");
    let before = after(0).until;
    tracing::subscriber::with_default(registry().with(recent::RecentLogLayer), work);
    after(before).lines
}

fn default_filter() -> EnvFilter {
    EnvFilter::new(with_libraries("info"))
}

/// The brokers' client libraries log every attempt to connect, and a target reports its own state.
/// They are therefore off, unless the filter names them.
fn with_libraries(filter: &str) -> String {
    format!("amqprs=off,async_nats=off,rskafka=off,{}", filter::expand(filter))
}

fn unclear(filter: &Variable<'_>, cause: &str) -> CommandError {
    CommandError::usage(
        format!("{}={} is not a valid log filter", filter.name, filter.value),
        cause,
        "set it to error, warn, info, debug or trace, or to levels by module such as \
         info,basalt_engine=debug",
    )
}
