//! `find`: its flags, which entries match, and what is printed for them.

mod exec;
mod patterns;
mod template;
mod walk;

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use regex::Regex;
use serde_json::{Value, json};
use wildmatch::WildMatch;

use super::tag;
use crate::error::{Context, Error, Result};
use crate::location::Location;
use crate::output::without_empty;
use crate::session::{Program, Session};
use crate::transfer::attributes::is_metadata;
use crate::units::{AgeFilter, parse_size, timestamp};
use exec::Exec;
use patterns::{NamePattern, ValuePattern};
use template::Template;
use walk::Found;

const NOTES: &str = r#"All conditions must hold. Patterns apply to the path below TARGET.

--print and --exec replace {} with the path, and also {base}, {dir}, {size}, {time}, {version} and
{url}, which works without credentials for 7 days. {""}, {"base"} and so on add double quotes.

--exec starts no shell, and a name never becomes several arguments. A name is refused where it could
be read as a flag, or as code within a longer argument. Give a script its names as arguments:
  --exec "sh -c 'basalt cat \"\$1\" | wc -l' sh {}""#;

#[derive(Args, Debug)]
#[command(after_help = NOTES)]
pub(crate) struct Find {
    /// ALIAS[/BUCKET[/FOLDER]] or a local path
    #[arg(default_value = ".")]
    target: String,
    /// The last segment matches, such as "*.jpg" or "[a-c]?", or any segment is equal to this
    #[arg(long, value_name = "PATTERN", value_parser = NamePattern::parse)]
    name: Option<NamePattern>,
    /// The path matches; * and ? also stand for slashes
    #[arg(long, value_name = "PATTERN")]
    path: Option<String>,
    /// The path does not match
    #[arg(long, value_name = "PATTERN")]
    ignore: Vec<String>,
    /// The path contains a match of this regular expression
    #[arg(long, value_parser = Regex::new)]
    regex: Option<Regex>,
    #[command(flatten)]
    age: AgeFilter,
    /// Only what is larger, such as 64MiB
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    larger: Option<u64>,
    /// Only what is smaller
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    smaller: Option<u64>,
    /// The metadata's value matches; with KEY= alone, it is missing or empty. Can be repeated
    #[arg(long, value_name = "KEY=REGEX", value_parser = ValuePattern::parse)]
    metadata: Vec<ValuePattern>,
    /// As --metadata, for a tag
    #[arg(long, value_name = "KEY=REGEX", value_parser = ValuePattern::parse)]
    tags: Vec<ValuePattern>,
    /// Include all versions and delete markers
    #[arg(long)]
    versions: bool,
    /// Show this many levels. In a store, a folder on the last level stands for the objects in it
    #[arg(long, value_name = "LEVELS")]
    maxdepth: Option<usize>,
    /// Print this instead of the path
    #[arg(long, value_name = "FORMAT")]
    print: Option<Template>,
    /// Run this for each match, until it fails
    #[arg(long, value_name = "COMMAND", value_parser = Exec::parse, conflicts_with = "print")]
    exec: Option<Exec>,
}

impl Find {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let location = session.locate(&self.target)?;
        self.check(&location)?;
        let (wanted, ignored) = (
            self.path.as_deref().map(WildMatch::new),
            Vec::from_iter(self.ignore.iter().map(|it| WildMatch::new(it))),
        );
        let (levels, mut shown_folders) = (self.levels(session, &location), BTreeSet::new());
        let entries = walk::below(&location, self.versions, levels);
        for found in entries.context(|| format!("cannot search `{}`", self.target))? {
            let Some(mut found) = session.output.check(found) else { continue };
            found.cut(levels.unwrap_or(usize::MAX));
            let (path, size) = (self.compared_path(session, &found), found.entry.size);
            let is_folder_object = found.object.is_some() && found.relative().is_empty();
            let name = if is_folder_object { path } else { found.relative() };
            let is_match = self.name.as_ref().is_none_or(|it| it.matches(name))
                && wanted.as_ref().is_none_or(|it| it.matches(path))
                && !ignored.iter().any(|it| it.matches(path))
                && self.regex.as_ref().is_none_or(|it| it.is_match(path))
                && self.age.allows(found.entry.modified_ms)
                && self.larger.is_none_or(|limit| size > limit)
                && self.smaller.is_none_or(|limit| size < limit);
            if !is_match || shown_folders.contains(&found.path) {
                continue;
            }
            let Some(Some(fields)) =
                session.output.check(self.matching_attributes(session, &found))
            else {
                continue;
            };
            if found.is_cut || levels.is_some() && !self.versions && found.entry.name.ends_with('/')
            {
                let folder = found.path.strip_suffix('/').unwrap_or(&found.path);
                shown_folders.insert(format!("{folder}/"));
            }
            match &self.exec {
                Some(exec) => exec.run(session, &found)?,
                None => self.print(session, &found, fields),
            }
        }
        Ok(())
    }

    fn check(&self, location: &Location) -> Result<()> {
        let mut templates = self.print.iter().chain(self.exec.iter().flat_map(Exec::templates));
        let needs_store = [
            ("--versions", self.versions),
            ("--metadata", !self.metadata.is_empty()),
            ("--tags", !self.tags.is_empty()),
            ("{url}", templates.any(Template::has_url)),
        ];
        match needs_store.into_iter().find(|(_, is_used)| *is_used && location.is_local()) {
            Some((name, _)) => Err(Error::usage(
                format!("{name} needs a store, and `{location}` is a local path"),
                "check the alias",
            )),
            None => Ok(()),
        }
    }

    /// `mc` counts the slash after the target as a level, and takes 0 for no limit.
    fn levels(&self, session: &Session, location: &Location) -> Option<usize> {
        let counts_slash =
            session.program == Program::Mc && !location.is_local() && !self.target.ends_with('/');
        Some(self.maxdepth?.checked_sub(1)? + usize::from(!counts_slash))
    }

    /// The path that patterns are matched against. Scripts for `mc` expect the same one as in `mc`: the whole
    /// path, for most ways to write the target.
    fn compared_path<'a>(&self, session: &Session, found: &'a Found) -> &'a str {
        if session.program != Program::Mc {
            return found.relative();
        }
        let slash = if self.target.starts_with('/') { "" } else { "/" };
        let rest = found.path.strip_prefix(&self.target).and_then(|it| it.strip_prefix(slash));
        rest.unwrap_or(&found.path)
    }

    /// The JSON members for the metadata and the tags, or `None` if they do not match. Each object is
    /// asked, because only some stores can list them.
    fn matching_attributes(&self, session: &Session, found: &Found) -> Result<Option<Value>> {
        let (mut metadata, mut tags) = (BTreeMap::new(), BTreeMap::new());
        let (of_metadata, of_tags) = (!self.metadata.is_empty(), !self.tags.is_empty());
        let shows_both = session.output.is_json && (of_metadata || of_tags);
        let object = found.object.as_ref();
        let version = found.entry.version.as_deref();
        if let Some(object) = object.filter(|_| of_metadata || shows_both) {
            let head = object.head(version).context(|| format!("cannot read `{object}`"))?;
            let Some(head) = head else { return Ok(None) };
            let headers = head.headers().filter(|(name, _)| is_metadata(&name.to_lowercase()));
            metadata.extend(headers.map(|(name, value)| (listed_name(name), value.to_owned())));
        }
        let header = |key: &str| {
            let of_user = || metadata.get(&listed_name(&format!("x-amz-meta-{key}")));
            metadata.get(&listed_name(key)).or_else(of_user)
        };
        if !self.metadata.iter().all(|it| it.matches(header(&it.key))) {
            return Ok(None);
        }
        if let Some(object) = object.filter(|_| of_tags || shows_both) {
            tags = tag::read(object, version)?;
        }
        let is_match = self.tags.iter().all(|it| it.matches(tags.get(&it.key)));
        Ok(is_match.then(|| json!({ "metadata": metadata, "tags": tags })))
    }

    fn print(&self, session: &Session, found: &Found, mut fields: Value) {
        let key = self.print.as_ref().map_or_else(|| found.path.clone(), |it| it.fill(found));
        let version = found.version();
        let text = version.map_or_else(|| key.clone(), |id| format!("{key} ({id})"));
        fields["lastModified"] = timestamp(found.entry.modified_ms).into();
        fields["size"] = found.entry.size.into();
        fields["versionId"] = version.into();
        fields["isDeleteMarker"] = found.entry.is_delete_marker.then_some(true).into();
        let mut fields = without_empty(fields);
        // `mc` leaves the last two empty.
        (fields["key"], fields["type"], fields["etag"]) = (key.into(), "".into(), "".into());
        session.output.success(fields, text);
    }
}

/// A header's name as `mc` shows it: `content-type`, but `X-Amz-Meta-Owner`.
fn listed_name(name: &str) -> String {
    let name = name.to_ascii_lowercase();
    if !name.starts_with("x-amz-meta-") {
        return name;
    }
    let before = ['-'].into_iter().chain(name.chars());
    let letters = name.chars().zip(before);
    letters.map(|(it, before)| if before == '-' { it.to_ascii_uppercase() } else { it }).collect()
}
