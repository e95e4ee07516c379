//! `tag`: the tags of buckets, objects and versions.

use std::collections::BTreeMap;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde_json::json;

use crate::error::{Context, Error, Result};
use crate::listing::Listing;
use crate::location::{Location, RemotePath};
use crate::output::{Field, table, without_empty};
use crate::remote::call::Call;
use crate::remote::xml;
use crate::session::Session;
use crate::transfer::attributes::tag_pairs;

pub(super) type Tags = BTreeMap<String, String>;

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Replace all tags
    Set {
        #[command(flatten)]
        selection: Selection,
        /// KEY=VALUE, with & between several
        #[arg(value_parser = parse_tags)]
        tags: Tags,
        /// Leave out keys that contain a slash
        #[arg(long, requires = "recursive")]
        exclude_folders: bool,
    },
    /// Show the tags
    #[command(alias = "ls")]
    List(Selection),
    /// Remove all tags
    #[command(alias = "rm")]
    Remove(Selection),
}

#[derive(Args, Debug)]
pub(crate) struct Selection {
    /// ALIAS/BUCKET or ALIAS/BUCKET/KEY
    target: String,
    /// All objects below the target, and not the bucket itself
    #[arg(long, short)]
    recursive: bool,
    /// All versions, and not only the current one
    #[arg(long)]
    versions: bool,
    /// Only this version
    #[arg(long, alias = "vid", value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    #[arg(conflicts_with_all = ["recursive", "versions"])]
    version_id: Option<String>,
}

/// An empty variable in a script must not remove all tags.
fn parse_tags(text: &str) -> std::result::Result<Tags, &'static str> {
    let pairs = tag_pairs(text)?;
    let tags = Tags::from_iter(pairs.iter().cloned().map(<(String, String)>::from));
    match tags.len() {
        0 => Err("expected KEY=VALUE; `tag remove` removes all tags"),
        count if count < pairs.len() => Err("expected each key only once"),
        _ => Ok(tags),
    }
}

impl Command {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let (Self::Set { selection, .. } | Self::List(selection) | Self::Remove(selection)) = &self;
        let Selection { target, recursive, versions, version_id } = selection;
        let path = session.in_bucket(target)?;
        if path.key().is_empty() && !recursive && (*versions || version_id.is_some()) {
            let remedy = "name an object, or use --recursive --versions for all objects";
            return Err(Error::usage("the tags of a bucket have no versions", remedy));
        }
        if !recursive && !versions {
            return self.apply(session, &path, version_id.as_deref());
        }
        let (listing, mut location) =
            (Listing::new(*recursive, *versions, false), Location::Remote(path.clone()));
        if *recursive {
            location = location.folder_or_prefix(listing)?;
        }
        let skips_folders = matches!(self, Self::Set { exclude_folders: true, .. });
        let mut is_found = false;
        for entry in listing.of(&location) {
            let entry = entry?;
            let object = path.with_path(location.parent().join(&entry.name).path().to_owned());
            let is_selected = match recursive {
                true => !(skips_folders && object.key().contains('/')),
                false => object.path() == path.path(),
            };
            if is_selected && !entry.is_delete_marker {
                is_found = true;
                session.output.check(self.apply(session, &object, entry.version.as_deref()));
            }
        }
        (is_found || *recursive)
            .then_some(())
            .ok_or_else(Error::not_found)
            .context(|| format!("cannot find a version of `{target}`"))
    }

    fn apply(&self, session: &Session, path: &RemotePath, version: Option<&str>) -> Result<()> {
        let (url, id) = (path.url(), version.unwrap_or_default());
        let name = version.map_or_else(|| path.to_string(), |id| format!("{path} ({id})"));
        let (mut fields, text) = match self {
            Self::Set { tags, .. } => {
                let tags = tags.iter().map(|(key, value)| json!({ "Key": key, "Value": value }));
                let tagging = json!({ "TagSet": { "Tag": Vec::from_iter(tags) } });
                let call = call("PUT", path, version).document(xml::write("Tagging", &tagging));
                path.remote.send(&call).context(|| format!("cannot set the tags of `{name}`"))?;
                (json!({ "name": url }), format!("Tags set for {name}."))
            }
            Self::List(_) => {
                let tags = read(path, version)?;
                let rows = tags.iter().map(|(key, value)| [key.clone(), format!(": {value}")]);
                let heading = ["Name".to_owned(), format!(": {name}")];
                let text = table(&Vec::from_iter([heading].into_iter().chain(rows)));
                let end = if tags.is_empty() { "\nNo tags found" } else { "" };
                (without_empty(json!({ "url": url, "tagset": tags })), text + end)
            }
            Self::Remove(_) => {
                let removed = path.remote.send(&call("DELETE", path, version));
                removed.context(|| format!("cannot remove the tags of `{name}`"))?;
                (json!({ "name": url }), format!("Tags removed for {name}."))
            }
        };
        fields["versionID"] = id.into();
        session.output.success(fields, text);
        Ok(())
    }
}

fn call(method: &'static str, path: &RemotePath, version: Option<&str>) -> Call<'static> {
    path.call(method).query("tagging", "").queries("versionId", version)
}

/// A bucket without tags is an error in S3, and an object without tags is not.
pub(super) fn read(path: &RemotePath, version: Option<&str>) -> Result<Tags> {
    let document = path.remote.document(&call("GET", path, version));
    let document = document
        .map_err(|error| match error.code() {
            "NoSuchTagSet" => Error { remedy: "give it tags with `tag set`", ..error },
            _ => error,
        })
        .context(|| format!("cannot read the tags of `{path}`"))?;
    let tags = document["TagSet"]["Tag"].items().iter();
    Ok(tags.map(|tag| (tag["Key"].text().to_owned(), tag["Value"].text().to_owned())).collect())
}
