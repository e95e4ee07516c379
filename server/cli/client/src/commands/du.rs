//! `du`

use clap::Args;
use serde_json::json;

use crate::error::Result;
use crate::listing::Listing;
use crate::session::Session;
use crate::units::{count, size};

#[derive(Args, Debug)]
pub(crate) struct Du {
    /// ALIAS[/BUCKET[/PREFIX]] or a local directory
    #[arg(required = true, value_name = "TARGET")]
    targets: Vec<String>,
    /// Print the totals of this many levels of folders, including the target [default: 1]
    #[arg(long, short, value_name = "N")]
    depth: Option<usize>,
    /// Print the totals of all folders
    #[arg(long, short)]
    recursive: bool,
    /// Include noncurrent versions
    #[arg(long)]
    versions: bool,
}

#[derive(Default)]
struct Total {
    /// Relative to the target.
    folder: String,
    objects: u64,
    bytes: u64,
}

impl Du {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let listing = Listing::new(true, self.versions, false);
        let depth =
            self.depth.filter(|it| *it > 0).unwrap_or(if self.recursive { usize::MAX } else { 1 });
        for target in &self.targets {
            let location = session.locate(target)?.folder_or_prefix(listing)?;
            let print = |Total { folder, objects, bytes }| {
                let base = if folder.is_empty() { location.clone() } else { location.parent() };
                let prefix = base.join(&folder).path().trim_end_matches('/').to_owned();
                let noun = if self.versions { "version" } else { "object" };
                let text =
                    format!("{}\t{}\t{prefix}", size(bytes).replace(' ', ""), count(objects, noun));
                let fields = json!({ "prefix": prefix, "size": bytes, "objects": objects, "isVersions": self.versions });
                session.output.success(fields, text);
            };
            // The folders that contain the current entry, from the target down.
            let mut open = vec![Total::default()];
            for entry in listing.of(&location) {
                let entry = entry?;
                while let Some(ended) = open.pop_if(|total| !entry.name.starts_with(&total.folder))
                {
                    print(ended);
                }
                let ends = entry.name.match_indices('/').take(depth - 1).skip(open.len() - 1);
                open.extend(ends.map(|(at, _)| Total {
                    folder: entry.name[..=at].to_owned(),
                    ..Total::default()
                }));
                for total in
                    open.iter_mut().filter(|_| !entry.is_delete_marker && !entry.is_folder())
                {
                    (total.objects, total.bytes) = (total.objects + 1, total.bytes + entry.size);
                }
            }
            open.into_iter().rev().for_each(print);
        }
        Ok(())
    }
}
