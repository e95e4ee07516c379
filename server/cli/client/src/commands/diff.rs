//! `diff`

use clap::Args;
use serde_json::json;

use crate::compare::{Difference, Purpose, compare};
use crate::error::{Context, Error, Result};
use crate::listing::{Entry, Listing};
use crate::location::Location;
use crate::session::Session;

#[derive(Args, Debug)]
#[command(after_help = "\
< is only in the source, and > only in the target. ! has another size or checksum, or is newer in the
source and not known to be equal. The exit code is 0 even if there are differences.")]
pub(crate) struct Diff {
    /// A local directory, or ALIAS[/BUCKET[/PREFIX]]
    source: String,
    target: String,
}

impl Diff {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let (source, target) =
            (session.locate(&self.source)?.as_folder(), session.locate(&self.target)?.as_folder());
        for folder in [&source, &target] {
            let exists =
                folder.is_folder(Listing::RECURSIVE)?.then_some(()).ok_or_else(Error::not_found);
            exists.context(|| format!("cannot compare `{folder}`"))?;
        }
        let path = |folder: &Location, entry: &Entry| folder.join(&entry.name).absolute();
        let listing = session.source_listing();
        compare(
            (&source, listing),
            (&target, listing),
            |_| true,
            Purpose { verifies: true, ..Purpose::default() },
            |difference| {
                // The numbers are `mc`'s.
                let (mark, number, first, second) = match session.output.check(difference) {
                    Some(Difference::Size(it)) => ('!', 2, path(&source, &it), path(&target, &it)),
                    Some(Difference::OnlyInSource(it)) => {
                        ('<', 5, path(&source, &it), String::new())
                    }
                    Some(Difference::OnlyInTarget(it)) => {
                        ('>', 6, String::new(), path(&target, &it))
                    }
                    Some(Difference::Content(it)) => {
                        ('!', 7, path(&source, &it), path(&target, &it))
                    }
                    None => return false,
                };
                let text = format!("{mark} {}", if second.is_empty() { &first } else { &second });
                session
                    .output
                    .success(json!({ "first": first, "second": second, "diff": number }), text);
                true
            },
        );
        Ok(())
    }
}
