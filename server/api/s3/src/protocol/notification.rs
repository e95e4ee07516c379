//! Which events of a bucket go to which targets: the document `NotificationConfiguration`.
//!
//! As with MinIO, rules may overlap as long as no two are the same. A target gets an event once, however many match.

use std::collections::BTreeSet;

use basalt_encoding::xml::Writer;
use basalt_notify::events::{Filter, Kind, Kinds, arn, is_broker, parse_arn};

use crate::error::{Code, S3Error};
use crate::xml::{self, Element, malformed};

/// The bucket setting that holds the rules.
pub(crate) const SETTING: &str = "notification";
const ROOT: &str = "NotificationConfiguration";
const RULE: &str = "QueueConfiguration";
const UNSUPPORTED: [&str; 3] =
    ["CloudFunctionConfiguration", "EventBridgeConfiguration", "TopicConfiguration"];
const RULES_MAX: usize = 1000;
const FILTER_BYTES_MAX: usize = 1024;

#[derive(Default)]
pub struct Rules(Vec<Rule>);

#[derive(PartialEq)]
struct Rule {
    id: String,
    /// Of the kinds, as they were written.
    names: Vec<String>,
    kinds: Kinds,
    filter: Filter,
    target: String,
}

impl Rules {
    pub(crate) fn parse(
        document: &[u8],
        region: Option<&str>,
        is_target: &dyn Fn(&str) -> bool,
    ) -> Result<Self, S3Error> {
        let root = xml::parse(document, ROOT)?;
        if let Some(name) = UNSUPPORTED.iter().find(|name| root.child(name).is_some()) {
            let text = format!("{name} is not supported: name a webhook in a {RULE}.");
            return Err(S3Error::new(Code::UnsupportedNotification, text));
        }
        root.allow(&[RULE])?;
        if root.children.len() > RULES_MAX {
            return Err(malformed(&format!("it may hold at most {RULES_MAX} rules")).about_limit());
        }
        let mut rules = Vec::new();
        for element in &root.children {
            let rule = Rule::parse(element, region, is_target)?;
            if rules.contains(&rule) {
                let text = "An object key name filtering rule defined with overlapping prefixes, overlapping \
                            suffixes, or overlapping combinations of prefixes and suffixes for the same event types.";
                return Err(S3Error::argument("Id", rule.id, text));
            }
            rules.push(rule);
        }
        Ok(Self(rules))
    }

    /// Keeps the rules that can be served, and returns the destination and error of each other rule.
    pub(crate) fn parse_supported(
        document: &[u8],
        is_target: &dyn Fn(&str) -> bool,
    ) -> Result<(Self, Vec<(String, S3Error)>), S3Error> {
        let (mut rules, mut dropped) = (Self::default(), Vec::new());
        for element in &xml::parse(document, ROOT)?.children {
            match Rule::parse(element, None, is_target) {
                Ok(rule) if rules.0.contains(&rule) => {}
                Ok(rule) => rules.0.push(rule),
                Err(error) => {
                    let destination = element.child_text("Queue").unwrap_or(&element.name);
                    dropped.push((destination.to_owned(), error));
                }
            }
        }
        // Applies the limits of a whole document.
        Ok((Self::parse(rules.document("").as_bytes(), None, is_target)?, dropped))
    }

    pub(crate) fn document(&self, region: &str) -> String {
        let mut xml = Writer::s3(ROOT);
        for rule in &self.0 {
            xml.element(RULE, |xml| {
                xml.text("Id", &rule.id);
                if rule.filter != Filter::default() {
                    xml.element("Filter", |xml| {
                        xml.element("S3Key", |xml| write_filter(&rule.filter, xml))
                    });
                }
                rule.names.iter().for_each(|name| xml.text("Event", name));
                xml.text("Queue", &arn(region, &rule.target));
            });
        }
        xml.finish()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has_broker(&self) -> bool {
        self.0.iter().any(|rule| is_broker(&rule.target))
    }

    /// An event name for which a node of release 0.1.0 would ignore all of these rules.
    pub(crate) fn name_that_needs_upgrade(&self) -> Option<&str> {
        let mut names = self.0.iter().flat_map(|rule| &rule.names).map(String::as_str);
        names.find(|name| matches!(*name, "s3:LifecycleTransition" | "s3:ObjectRestore:Delete"))
    }

    pub(crate) fn retain(&mut self, is_target: impl Fn(&str) -> bool) {
        self.0.retain(|rule| is_target(&rule.target));
    }

    pub(crate) fn has_target(&self, target: &str) -> bool {
        self.0.iter().any(|rule| rule.target == target)
    }

    pub(crate) fn targets(&self, kind: Kind, key: &str) -> BTreeSet<&str> {
        let rules = self.0.iter().filter(|rule| rule.kinds.have(kind) && rule.filter.passes(key));
        rules.map(|rule| rule.target.as_str()).collect()
    }
}

impl Rule {
    fn parse(
        rule: &Element,
        region: Option<&str>,
        is_target: &dyn Fn(&str) -> bool,
    ) -> Result<Self, S3Error> {
        rule.allow(&["Id", "Event", "Filter", "Queue"])?;
        let (mut names, mut kinds) = (Vec::new(), Kinds::default());
        for event in rule.children.iter().filter(|child| child.name == "Event") {
            let name = event.text.trim().to_owned();
            kinds = with_kind(kinds, &name)?;
            if names.contains(&name) {
                let text = "Configurations overlap. Configurations on the same bucket cannot share a common \
                            event type.";
                return Err(S3Error::argument("Event", name, text));
            }
            names.push(name);
        }
        if names.is_empty() {
            return Err(malformed("a rule without an Event"));
        }
        let filter = rule.child("Filter").map(parse_filter).transpose()?.unwrap_or_default();
        let arn = rule.child_text("Queue").unwrap_or_default().trim();
        let Some((stated, target)) = parse_arn(arn).filter(|(_, target)| is_target(target)) else {
            let text = "A specified destination ARN does not exist or is not well-formed. Verify the \
                        destination ARN.";
            return Err(S3Error::argument("Queue", arn, text));
        };
        if !stated.is_empty() && region.is_some_and(|region| region != stated) {
            let text = "A specified destination is in a different region than the bucket.";
            return Err(S3Error::argument("Queue", arn, text));
        }
        let id = rule.child_text("Id").unwrap_or_default().to_owned();
        Ok(Self { id, names, kinds, filter, target })
    }
}

pub(crate) fn with_kind(kinds: Kinds, name: &str) -> Result<Kinds, S3Error> {
    let text = "A specified event is not supported for notifications.";
    kinds.with(name).ok_or_else(|| S3Error::argument("Event", name, text))
}

fn parse_filter(element: &Element) -> Result<Filter, S3Error> {
    element.allow(&["S3Key"])?;
    let mut filter = Filter::default();
    for rule in element.children.iter().flat_map(|key| &key.children) {
        let name = rule.child_text("Name").unwrap_or_default().trim().to_ascii_lowercase();
        let value = rule.child_text("Value").unwrap_or_default();
        let end = match name.as_str() {
            "prefix" => &mut filter.prefix,
            "suffix" => &mut filter.suffix,
            _ => {
                let text = "filter rule name must be either prefix or suffix";
                return Err(S3Error::argument("Name", name, text));
            }
        };
        if value.len() > FILTER_BYTES_MAX {
            let text = "Size of filter rule value cannot exceed 1024 bytes in UTF-8 representation";
            return Err(S3Error::argument("Name", name, text));
        }
        if end.replace(value.to_owned()).is_some() {
            let text = format!("Cannot specify more than one {name} rule in a filter.");
            return Err(S3Error::argument("Name", name, text));
        }
    }
    Ok(filter)
}

fn write_filter(filter: &Filter, xml: &mut Writer) {
    for (name, value) in [("prefix", &filter.prefix), ("suffix", &filter.suffix)] {
        let Some(value) = value else { continue };
        xml.element("FilterRule", |xml| {
            xml.text("Name", name);
            xml.text("Value", value);
        });
    }
}
