//! Runs the shell blocks of one section of the manual, as they are written.
#![expect(clippy::unwrap_used, reason = "a failed step of a helper fails its test")]

use std::collections::VecDeque;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use basalt_harness::{Cluster, Variables, text};

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// An administrator's shell, prepared as for the runbooks.
pub(crate) struct Shell {
    path: String,
    variables: Vec<(String, String)>,
}

/// The blocks that have not run yet. A test must run all of them.
pub(crate) struct Procedure(VecDeque<String>);

impl Procedure {
    pub(crate) fn of(page: &str, heading: &str) -> Self {
        let page = fs::read_to_string(format!("{REPOSITORY}/docs/operating/{page}")).unwrap();
        let (_, section) = page.split_once(&format!("# {heading}\n")).expect("the heading");
        let section = section.split("\n##").next().unwrap();
        let blocks = section.split("```sh\n").skip(1);
        Self(blocks.map(|block| block.split("```").next().unwrap().to_owned()).collect())
    }

    pub(crate) fn next_block(&mut self) -> String {
        self.0.pop_front().expect("the section has another block")
    }
}

impl Drop for Procedure {
    fn drop(&mut self) {
        assert!(self.0.is_empty() || std::thread::panicking(), "not run: {:?}", self.0);
    }
}

impl Shell {
    /// `None` without `mc`. `programs` is a further directory for the search path.
    pub(crate) fn new(programs: Option<&Path>) -> Option<Self> {
        let installed = fs::read_dir(format!("{REPOSITORY}/target/clients")).into_iter().flatten();
        let Some(mc) = installed.map(|it| it.unwrap().path()).find(|it| it.join("mc").is_file())
        else {
            let _ =
                writeln!(std::io::stdout(), "SKIPPED: mc. `cargo xtask ci --full` installs it.");
            return None;
        };
        let system = std::env::var_os("PATH").unwrap();
        let folders = programs.map(PathBuf::from).into_iter().chain([mc]);
        let path = std::env::join_paths(folders.chain(std::env::split_paths(&system))).unwrap();
        Some(Self { path: path.into_string().unwrap(), variables: Vec::new() })
    }

    pub(crate) fn set(&mut self, variables: &Variables) {
        self.variables
            .extend(variables.iter().map(|(name, value)| ((*name).into(), (*value).into())));
    }

    /// Returns the output. The server's variables that `script` exports apply from the next start.
    #[track_caller]
    pub(crate) fn run(&self, cluster: &mut Cluster, script: &str) -> String {
        let whole = format!(
            "ACCESS_KEY=$BASALT_ROOT_USER SECRET_KEY=$BASALT_ROOT_PASSWORD
             source {REPOSITORY}/docs/runbooks/functions.sh
             {script}
             env > environment"
        );
        let mut bash = Command::new("bash");
        bash.args(["-euo", "pipefail", "-c", &whole]).current_dir(cluster.path(""));
        bash.env_clear().envs(&cluster.environment).envs(self.variables.iter().cloned());
        bash.env("PATH", &self.path).env("HOME", cluster.path("")).env("URL", cluster.url(0));
        let output = bash.output().unwrap();
        let printed = text(&output.stdout);
        assert!(output.status.success(), "{script}\n{printed}{}", text(&output.stderr));
        let exported = fs::read_to_string(cluster.path("environment")).unwrap();
        let exported = exported.lines().filter_map(|line| line.split_once('='));
        let of_server =
            |(name, _): &(&str, &str)| name.starts_with("BASALT_") || name.starts_with("MINIO_");
        cluster.replace_environment(&Vec::from_iter(exported.filter(of_server)));
        printed
    }

    /// Runs the next block, and restarts the nodes with the variables that it has set.
    #[track_caller]
    pub(crate) fn restart_with(&self, cluster: &mut Cluster, procedure: &mut Procedure) {
        self.run(cluster, &procedure.next_block());
        cluster.stop_all();
        cluster.start(&[]);
    }
}
