//! Selects the drive arguments and detects likely mistakes in them.

use std::path::Path;

use basalt_cluster::drives::DATA_FILE;
use basalt_config::confirmation::{LikelyMistake, StartupCheck};
use basalt_config::environment::Environment;
use basalt_config::error::CommandError;
use basalt_config::topology::ellipses::Pattern;
use basalt_config::topology::{Pool, Topology};

use crate::cli::Server;

/// The variables that list drives, in order of precedence.
pub(super) const VARIABLES: [&str; 3] = ["ARGS", "VOLUMES", "ENDPOINTS"];

/// Takes the drives from the environment if it names any, otherwise from the command line. A
/// systemd service with no drives, and no environment file that should list them, uses its state
/// directory as one drive.
pub(super) fn decide(
    server: &Server,
    environment: &Environment,
    working_directory: &Path,
    warnings: &mut Vec<String>,
) -> Vec<String> {
    // The drives of a rescue are often not where the node's environment has them.
    if server.rescue && !server.drives.is_empty() {
        return server.drives.clone();
    }
    let Some(variable) = environment.first_of(&VARIABLES) else {
        let is_trial = server.drives.is_empty() && environment.get("CONFIG_ENV_FILE").is_none();
        return match environment.state_directory() {
            Some(directory) if is_trial => vec![directory.join("data").display().to_string()],
            _ => server.drives.clone(),
        };
    };
    let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
    let (meant, literal) = (words(variable.value), words(environment.literal(&variable)));
    if !server.drives.is_empty() && server.drives != meant && server.drives != literal {
        warnings
            .push(format!("{} is set and overrides the drives on the command line", variable.name));
    }
    // Format 1 builds treated quotes and comments as directory names. Data stored there must stay
    // in use.
    let is_in_use = |word: &String| !meant.contains(word) && names_a_drive(word, working_directory);
    if literal.iter().any(is_in_use) { literal } else { meant }
}

fn names_a_drive(word: &str, working_directory: &Path) -> bool {
    let paths = Pattern::parse(word).map(|pattern| pattern.expand()).unwrap_or_default();
    let mut paths = paths.iter().map(String::as_str).chain([word]);
    paths.any(|path| working_directory.join(path).join(DATA_FILE).exists())
}

pub(super) fn argument_warnings(
    arguments: &[String],
    topology: &Topology,
) -> impl Iterator<Item = LikelyMistake> {
    let name = arguments.iter().find_map(|argument| odd_name(argument));
    name.into_iter().chain(pool_for_each_node(topology))
}

fn odd_name(argument: &str) -> Option<LikelyMistake> {
    const QUOTES: [char; 6] = ['"', '\'', '“', '”', '‘', '’'];
    let cause = if argument.trim() != argument {
        "it begins or ends with a space or a carriage return"
    } else if argument.starts_with(QUOTES) || argument.ends_with(QUOTES) {
        "a quote is part of its name"
    } else if argument.starts_with('#') {
        "it looks like the beginning of a comment"
    } else if argument.starts_with(['–', '—']) {
        "it looks like a flag whose two hyphens were replaced by a dash"
    } else {
        return None;
    };
    let what = format!("is {argument:?} meant to be a drive?");
    let question = CommandError::usage(what, cause, "correct the list of drives");
    Some(LikelyMistake { matter: StartupCheck::Names, question })
}

/// Detects one pool per node, which results from one argument per node or from shell expansion of
/// `node{1..4}`.
fn pool_for_each_node(topology: &Topology) -> Option<LikelyMistake> {
    let is_on_one_node = |pool: &Pool| pool.drives.windows(2).all(|two| two[0].node == two[1].node);
    if topology.nodes.len() < 2 || !topology.pools.iter().all(is_on_one_node) {
        return None;
    }
    let question = CommandError::usage(
        format!("did you intend {} pools, each on one node?", topology.pools.len()),
        "each argument with a range is a pool; an object is stored in one pool, so it is lost \
         if that node is lost",
        "for one pool over all nodes write one argument, with three dots: \
         http://node{1...4}/mnt/drive{1...4}; or name every drive, without ranges. Pools cannot be \
         joined later",
    );
    Some(LikelyMistake { matter: StartupCheck::Pools, question })
}
