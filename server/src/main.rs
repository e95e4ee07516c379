//! The `basalt` binary: parses the command line, runs the command and reports errors.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{self, ExitCode};

use basalt_cluster::shutdown::ExitAction;
use basalt_config::environment::{Environment, file};
use basalt_config::error::CommandError;
use basalt_notify::logging;
use basalt_server::cli::{Cli, Command, GlobalFlags, Manual, Server};
use basalt_server::client::{self, Outcome};
use basalt_server::config::Settings;
use basalt_server::node::systemd;
use basalt_server::{
    bench, doctor, inspect, io_backend, manual, minio, ready, replace, rescue, restore, start,
};

/// Cores often free memory of all sizes that another core allocated (messages, records). The system
/// allocator spends a sixth of a small GET on that.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let arguments = Vec::from_iter(std::env::args_os());
    let program = client::program(&arguments);
    let cli = match program.map(|program| client::run(program, arguments.clone())) {
        Some(Outcome::Ended(code)) => return code,
        Some(Outcome::Ready(ready, global)) => Cli { command: Command::Ready(ready), global },
        None => Cli::read(arguments).unwrap_or_else(|error| error.exit()),
    };
    match run(&cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(refusal) => {
            report(&refusal, cli.global.json);
            program.map_or(refusal.exit_code(), |program| program.exit_code(false))
        }
    }
}

fn run(cli: &Cli) -> Result<(), CommandError> {
    let environment = Environment::load(std::env::vars_os());
    let filter = environment.as_ref().ok().and_then(|environment| environment.get("LOG"));
    logging::start(cli.global.json, filter)?;
    if let (Command::Inspect(_) | Command::Export(_) | Command::Minio(_), Ok(environment)) =
        (&cli.command, &environment)
    {
        io_backend::select(environment)?;
    }
    match &cli.command {
        Command::Server(server) => {
            systemd::notify_status("starting");
            let served =
                environment.and_then(|environment| serve(server, &cli.global, &environment));
            served.inspect_err(|refusal| {
                systemd::notify_status(&format!("{} ({})", refusal.what, refusal.cause));
            })?;
        }
        Command::Doctor(doctor) => doctor::run(doctor, &environment?)?,
        Command::Ready(options) => ready::run(options, &cli.global, &environment?)?,
        Command::Backup(options) => {
            basalt_server::backup::run(options, &cli.global, &environment?)?
        }
        Command::Restore(options) => restore::run(options, &cli.global)?,
        Command::Inspect(inspect) => inspect::run(inspect)?,
        Command::Export(export) => {
            let server =
                Server { drives: export.drives.clone(), rescue: true, ..Server::default() };
            rescue::export(settings(&server, &cli.global, &environment?)?, export)?;
        }
        Command::Replace(replace) => replace::run(replace)?,
        Command::GiveUpSet(command) => replace::give_up_set(command)?,
        Command::Minio(command) => minio::run(command, &cli.global, &environment?)?,
        Command::Version => manual::print_version(),
        Command::Bench(options) => bench::run(options, &cli.global, &environment?)?,
        Command::Completion { shell } => manual::print_completion(*shell),
        Command::Manual(Manual::Settings) => manual::print_settings(),
        Command::Manual(Manual::Pages { directory }) => manual::write_pages(directory)?,
        Command::CheckDefaults { files } => {
            files.iter().try_for_each(|file| file::check_for_systemd(file))?;
        }
    }
    Ok(())
}

fn settings(
    server: &Server,
    global: &GlobalFlags,
    environment: &Environment,
) -> Result<Settings, CommandError> {
    let working_directory = std::env::current_dir().map_err(|error| {
        let remedy = "start it in a directory that exists";
        CommandError::machine("the working directory cannot be found", error.to_string(), remedy)
    })?;
    Settings::decide(server, global, environment, &working_directory)
        .map_err(|refusal| environment.locate(refusal))
}

fn serve(
    server: &Server,
    global: &GlobalFlags,
    environment: &Environment,
) -> Result<(), CommandError> {
    let settings = settings(server, global, environment)?;
    io_backend::select_for_server(environment)?;
    if server.rescue {
        return rescue::serve(settings);
    }
    // Read the path now: an upgrade may later replace the binary, and a restart must run the new one.
    let program = std::env::current_exe();
    match start::serve(start::prepare(settings)?)? {
        ExitAction::ForGood => Ok(()),
        ExitAction::ToStart => Err(start_again(program)),
    }
}

/// Replaces this process with `program`, keeping its arguments and environment. Returns only on failure.
fn start_again(program: io::Result<PathBuf>) -> CommandError {
    let mut arguments = std::env::args_os();
    // The name may be that of a symbolic link, such as `minio`.
    let name = arguments.next().unwrap_or_default();
    let error = match program {
        Ok(program) => process::Command::new(program).arg0(name).args(arguments).exec(),
        Err(error) => error,
    };
    let remedy = "start it by hand";
    CommandError::machine("the server stopped and could not restart", error.to_string(), remedy)
}

fn report(refusal: &CommandError, json: bool) {
    if json {
        tracing::error!(cause = refusal.cause, remedy = refusal.remedy, "{}", refusal.what);
    } else {
        // There is nowhere left to report a closed standard error to.
        let _ = writeln!(io::stderr().lock(), "{refusal}");
    }
}
