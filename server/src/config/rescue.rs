//! The drives of a rescue: any number of paths, which need not form erasure sets.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use basalt_cluster::drives::DATA_FILE;
use basalt_config::error::CommandError;
use basalt_config::topology::ellipses::{Pattern, is_pattern};
use basalt_engine::runtime::files::PREVIOUS_FOLDER;

/// Expands `words` to distinct paths. A URL stands for its path on this machine. During a reshape, a
/// directory may hold two drives.
pub(super) fn drives(
    words: &[String],
    working_directory: &Path,
) -> Result<Vec<PathBuf>, CommandError> {
    let (mut paths, mut seen) = (Vec::new(), BTreeSet::new());
    for word in words {
        let expanded = match is_pattern(word) && !working_directory.join(word).exists() {
            true => Pattern::parse(word)
                .map_err(|error| {
                    let remedy = "write a range as {1...4}, or name each drive";
                    CommandError::usage(
                        format!("`{word}` cannot be expanded"),
                        error.to_string(),
                        remedy,
                    )
                })?
                .expand(),
            false => vec![word.clone()],
        };
        for drive in &expanded {
            let on_node =
                drive.split_once("://").and_then(|(_, rest)| Some(&rest[rest.find('/')?..]));
            let path: PathBuf =
                working_directory.join(on_node.unwrap_or(drive)).components().collect();
            let previous = path.join(PREVIOUS_FOLDER);
            let previous = previous.join(DATA_FILE).is_file().then_some(previous);
            paths.extend([path].into_iter().chain(previous).filter(|it| seen.insert(it.clone())));
        }
    }
    if paths.is_empty() {
        let remedy = "name the directory or block device of every drive that is left";
        return Err(CommandError::usage("there is nothing to rescue", "no drive is named", remedy));
    }
    Ok(paths)
}
