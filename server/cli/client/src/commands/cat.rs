//! `cat` and `pipe`.

use std::io;

use clap::Args;
use serde_json::json;

use crate::error::{Context, Error, Result};
use crate::location::Location;
use crate::output::write_bytes;
use crate::session::Session;
use crate::transfer::attributes::Attributes;
use crate::transfer::{self, Range};
use crate::units::parse_size;

#[derive(Args, Debug)]
pub(crate) struct Cat {
    /// Objects or local files
    #[arg(required = true, value_name = "SOURCE")]
    sources: Vec<String>,
    /// Read this version
    #[arg(long, alias = "vid", value_name = "ID")]
    version_id: Option<String>,
    /// Skip this many bytes
    #[arg(long, value_name = "BYTES")]
    offset: Option<u64>,
    /// Write only this many bytes from the end
    #[arg(long, value_name = "BYTES", conflicts_with = "offset")]
    tail: Option<u64>,
}

#[derive(Args, Debug)]
pub(crate) struct Pipe {
    /// ALIAS/BUCKET/KEY
    target: String,
    #[command(flatten)]
    attributes: Attributes,
    /// The size of all parts [default: 16MiB, and doubled after every 1,200 parts]
    #[arg(long, value_name = "SIZE", value_parser = part_size)]
    part_size: Option<u64>,
}

impl Cat {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        for source in &self.sources {
            self.write(&session.locate(source)?).context(|| format!("cannot read `{source}`"))?;
        }
        Ok(())
    }

    fn write(&self, source: &Location) -> Result<()> {
        if matches!(source, Location::Remote(path) if path.key().is_empty()) {
            return Err(Error::usage(format!("`{source}` is no object"), "write ALIAS/BUCKET/KEY"));
        }
        let (version, mut range) = (self.version_id.as_deref(), Range::All);
        if self.offset.or(self.tail).is_some() {
            let size = source.file(version)?.ok_or_else(Error::not_found)?.size;
            let start =
                self.offset.unwrap_or_else(|| size.saturating_sub(self.tail.unwrap_or(size)));
            if start > size {
                return Err(Error::new(format!("it has only {size} bytes"), "lower --offset"));
            } else if start == size {
                return Ok(());
            }
            range = Range::Of(start..size);
        }
        let mut is_empty = true;
        transfer::read(source, version, range, &mut |piece| {
            is_empty &= piece.is_empty();
            write_bytes(piece);
            Ok(())
        })?;
        // A store with real directories answers a GET of one with an empty body.
        if is_empty
            && source.is_in_tree_store()
            && (source.name().is_empty() || source.file(version)?.is_none())
        {
            return Err(Error::new("it is a folder", "name an object in it"));
        }
        Ok(())
    }
}

impl Pipe {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let (name, target) = (&self.target, session.in_bucket(&self.target)?);
        if target.key().is_empty() || target.key().ends_with('/') {
            return Err(Error::usage(format!("`{name}` is a folder"), "write ALIAS/BUCKET/KEY"));
        }
        self.attributes.encryption.check(&[&Location::Remote(target.clone())])?;
        crate::variables::warn();
        let sent =
            transfer::upload_stream(&mut io::stdin(), &target, &self.attributes, self.part_size);
        let bytes = sent.context(|| format!("cannot write `{name}`"))?;
        session.output.success(
            json!({ "target": name, "size": bytes }),
            format!("{bytes} bytes -> `{name}`"),
        );
        Ok(())
    }
}

fn part_size(text: &str) -> std::result::Result<u64, &'static str> {
    let bytes = parse_size(text)?;
    (5 << 20..=5 << 30).contains(&bytes).then_some(bytes).ok_or("expected a size from 5MiB to 5GiB")
}
