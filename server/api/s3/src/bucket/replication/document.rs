//! Parses and writes replication rules as XML. Unsupported elements are rejected by name, so that
//! users do not rely on a copy that is never made.

use basalt_encoding::xml::Writer;
use basalt_sets::rules::replication::{Rule, Rules, SITE_RULE_PREFIX, TargetId};
use basalt_store::Tags;

use crate::error::{Code, S3Error};
use crate::protocol::request::check_key;
use crate::xml::{self, Element, malformed};

const RULES_MAX: usize = 1000;
const ID_CHARACTERS_MAX: usize = 255;
/// What S3 knows in a destination or among the criteria, and is not done here.
const NOT_DONE: [&str; 6] = [
    "AccessControlTranslation",
    "Account",
    "EncryptionConfiguration",
    "Metrics",
    "ReplicationTime",
    "SseKmsEncryptedObjects",
];

fn invalid(text: String) -> S3Error {
    S3Error::new(Code::InvalidRequest, text)
}

pub(super) fn parse(document: &[u8]) -> Result<Rules, S3Error> {
    rules(&xml::parse(document, "ReplicationConfiguration")?)
}

/// Parses rules that MinIO stored. Its older releases name the only target in `Role`.
pub(crate) fn parse_from_minio(document: &[u8]) -> Result<Rules, S3Error> {
    let mut root = xml::parse(document, "ReplicationConfiguration")?;
    if let Some(arn) = root.word("Role")?.map(str::to_owned) {
        root.children.retain(|child| child.name != "Role");
        let members = root.children.iter_mut().flat_map(|rule| &mut rule.children);
        for destination in members.filter(|member| member.name == "Destination") {
            for bucket in destination.children.iter_mut().filter(|child| child.name == "Bucket") {
                bucket.text.clone_from(&arn);
            }
        }
    }
    rules(&root)
}

fn rules(root: &Element) -> Result<Rules, S3Error> {
    root.allow_only(&["Role"], &["Rule"])?;
    if root.word("Role")?.is_some() {
        let text = "Role is not implemented; leave it empty, and name the ARN of a target in each Destination.";
        return Err(S3Error::new(Code::NotImplemented, text));
    }
    let rules = root.all("Rule").map(rule).collect::<Result<Vec<_>, _>>()?;
    if rules.is_empty() || rules.len() > RULES_MAX {
        return Err(malformed("it must hold 1 to 1000 rules").about_limit());
    }
    for (place, rule) in rules.iter().enumerate() {
        if rules[..place].iter().any(|other| other.priority == rule.priority) {
            let priority = rule.priority;
            return Err(invalid(format!(
                "Two rules have the priority {priority}; give each its own."
            )));
        }
        if !rule.id.is_empty() && rules[..place].iter().any(|other| other.id == rule.id) {
            return Err(invalid(format!("Two rules have the ID {}; give each its own.", rule.id)));
        }
    }
    Ok(Rules(rules))
}

fn rule(rule: &Element) -> Result<Rule, S3Error> {
    let known = [
        "ID",
        "Status",
        "Priority",
        "Prefix",
        "Filter",
        "Destination",
        "DeleteMarkerReplication",
        "DeleteReplication",
        "ExistingObjectReplication",
        "SourceSelectionCriteria",
    ];
    rule.allow_only(&known, &[])?;
    let id = rule.leaf("ID")?.unwrap_or_default().to_owned();
    if id.chars().count() > ID_CHARACTERS_MAX {
        return Err(malformed("a rule ID may have 255 characters at most").about_limit());
    }
    if id.starts_with(SITE_RULE_PREFIX) {
        return Err(invalid(format!(
            "IDs that begin with {SITE_RULE_PREFIX} are reserved for site replication; choose \
             another."
        )));
    }
    let priority = rule.word("Priority")?.map_or(Ok(0), str::parse);
    let destination =
        rule.child("Destination").ok_or_else(|| malformed("a rule without a Destination"))?;
    allow_done(destination, &["Bucket", "StorageClass"])?;
    let arn = destination.word("Bucket")?.unwrap_or_default();
    let target = TargetId::of_arn(arn).ok_or_else(|| {
        invalid(format!("The destination '{arn}' is not the ARN of a remote target; `mc replicate add` sets one."))
    })?;
    let class = destination.word("StorageClass")?;
    if class.is_some_and(|class| !["STANDARD", "REDUCED_REDUNDANCY"].contains(&class)) {
        let text = "The StorageClass of a destination must be STANDARD or REDUCED_REDUNDANCY.";
        return Err(S3Error::new(Code::InvalidStorageClass, text));
    }
    let criteria = rule.child("SourceSelectionCriteria");
    criteria.map_or(Ok(()), |criteria| allow_done(criteria, &["ReplicaModifications"]))?;
    let (prefix, tags) = filter(rule)?;
    Ok(Rule {
        id,
        is_enabled: status(rule)?.ok_or_else(|| malformed("a rule without a Status"))?,
        priority: priority.map_err(|_| malformed("Priority must be a non-negative integer"))?,
        prefix,
        tags,
        arn: arn.to_owned(),
        target,
        class: class.map(str::to_owned),
        sends_markers: is_on(rule.child("DeleteMarkerReplication"))?,
        sends_removals: is_on(rule.child("DeleteReplication"))?,
        sends_existing: is_on(rule.child("ExistingObjectReplication"))?,
        hands_on_before_ms: None,
        recreations: None,
        sends_changes_of_replicas: is_on(
            criteria.and_then(|all| all.child("ReplicaModifications")),
        )?,
    })
}

/// A feature that is not implemented is accepted if its Status is Disabled.
fn allow_done(element: &Element, done: &[&str]) -> Result<(), S3Error> {
    let is_asked = |name: &&&str| element.all(name).any(|one| status(one) != Ok(Some(false)));
    match NOT_DONE.iter().find(is_asked) {
        Some(name) => Err(S3Error::not_implemented(&format!("{name} in a replication rule"))),
        None => element.allow_only(done, &NOT_DONE),
    }
}

fn status(element: &Element) -> Result<Option<bool>, S3Error> {
    match element.word("Status")? {
        None => Ok(None),
        Some("Enabled") => Ok(Some(true)),
        Some("Disabled") => Ok(Some(false)),
        Some(_) => {
            Err(malformed(&format!("the Status of {} must be Enabled or Disabled", element.name)))
        }
    }
}

fn is_on(switch: Option<&Element>) -> Result<bool, S3Error> {
    let Some(switch) = switch else { return Ok(false) };
    switch.allow_only(&["Status"], &[])?;
    Ok(status(switch)? == Some(true))
}

/// MinIO's clients write every form of a filter, all but one of them empty.
fn filter(rule: &Element) -> Result<(String, Tags), S3Error> {
    let filter = rule.child("Filter");
    let and = filter.and_then(|filter| filter.child("And"));
    filter.map_or(Ok(()), |filter| filter.allow_only(&["Prefix", "Tag", "And"], &[]))?;
    and.map_or(Ok(()), |and| and.allow_only(&["Prefix"], &["Tag"]))?;
    let (mut prefix, mut tags) = ("", Tags::new());
    for place in [Some(rule), filter, and].into_iter().flatten() {
        match place.leaf("Prefix")?.unwrap_or_default() {
            "" => {}
            said if prefix.is_empty() || prefix == said => prefix = said,
            _ => return Err(malformed("a rule with two prefixes")),
        }
        for tag in place.all("Tag") {
            tag.allow_only(&["Key", "Value"], &[])?;
            match (tag.leaf("Key")?.unwrap_or_default(), tag.leaf("Value")?.unwrap_or_default()) {
                ("", "") => {}
                (key, _) if key.is_empty() || tags.iter().any(|(other, _)| other == key) => {
                    return Err(malformed("each tag of a filter needs a unique key"));
                }
                (key, value) => tags.push((key.to_owned(), value.to_owned())),
            }
        }
    }
    check_key(prefix.as_bytes())?;
    Ok((prefix.to_owned(), tags))
}

pub(super) fn write(rules: &Rules) -> String {
    let mut xml = Writer::s3("ReplicationConfiguration");
    for rule in &rules.0 {
        xml.element("Rule", |xml| write_rule(rule, xml));
    }
    xml.text("Role", "");
    xml.finish()
}

fn write_rule(rule: &Rule, xml: &mut Writer) {
    let status =
        |xml: &mut Writer, is_on| xml.text("Status", if is_on { "Enabled" } else { "Disabled" });
    let switch = |xml: &mut Writer, name, is_on| xml.element(name, |xml| status(xml, is_on));
    let tags = |xml: &mut Writer| {
        for (key, value) in &rule.tags {
            xml.element("Tag", |xml| {
                xml.text("Key", key);
                xml.text("Value", value);
            });
        }
    };
    xml.text("ID", &rule.id);
    status(xml, rule.is_enabled);
    xml.number("Priority", rule.priority.into());
    xml.element("Filter", |xml| match (rule.prefix.as_str(), rule.tags.len()) {
        (prefix, 0) => xml.text("Prefix", prefix),
        ("", 1) => tags(xml),
        (prefix, _) => xml.element("And", |xml| {
            xml.text("Prefix", prefix);
            tags(xml);
        }),
    });
    xml.element("Destination", |xml| {
        xml.text("Bucket", &rule.arn);
        if let Some(class) = &rule.class {
            xml.text("StorageClass", class);
        }
    });
    switch(xml, "DeleteMarkerReplication", rule.sends_markers);
    switch(xml, "DeleteReplication", rule.sends_removals);
    switch(xml, "ExistingObjectReplication", rule.sends_existing);
    xml.element("SourceSelectionCriteria", |xml| {
        switch(xml, "ReplicaModifications", rule.sends_changes_of_replicas);
    });
}
