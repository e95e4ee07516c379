//! Converts S3's XML documents to and from JSON values.
//!
//! An element with children is an object, any other a string, and a repeated element an array.
//! [`Field::items`] reads a member that may occur any number of times.

use basalt_encoding::xml::Writer;
use roxmltree::{Document, Node};
use serde_json::{Map, Value};

use crate::error::{Error, Result};
use crate::output::Field;

pub(crate) fn read(body: &[u8]) -> Result<Document<'_>> {
    // A slow operation sends spaces ahead of its document.
    let text = std::str::from_utf8(body).map_err(Error::unexpected)?.trim_start();
    Document::parse(text).map_err(Error::unexpected)
}

/// The name and the content of the root element.
pub(crate) fn parse(body: &[u8]) -> Result<(String, Value)> {
    let document = read(body)?;
    let root = document.root_element();
    Ok((root.tag_name().name().to_owned(), value_of(root)))
}

pub(crate) fn value_of(element: Node<'_, '_>) -> Value {
    let mut members = Map::new();
    for child in element.children().filter(Node::is_element) {
        let member = members.entry(child.tag_name().name()).or_insert(Value::Null);
        match member {
            Value::Null => *member = value_of(child),
            Value::Array(items) => items.push(value_of(child)),
            _ => *member = Value::Array(vec![member.take(), value_of(child)]),
        }
    }
    if members.is_empty() { element.text().unwrap_or_default().into() } else { members.into() }
}

/// Members that are `null` are left out.
pub(crate) fn write(root: &'static str, content: &Value) -> String {
    let mut writer = Writer::s3(root);
    write_content(&mut writer, content);
    writer.finish()
}

fn write_content(writer: &mut Writer, content: &Value) {
    match content {
        Value::Object(members) => {
            for (name, member) in members {
                for item in member.items() {
                    writer.element(name, |writer| write_content(writer, item));
                }
            }
        }
        Value::String(text) => writer.bare(text),
        other => writer.bare(&other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_document_round_trips_between_json_and_xml() {
        let content =
            json!({ "Rule": [{ "ID": " a<&\r" }, { "Filter": "" }], "One": { "N": "1" } });
        let parsed = parse(format!("  \n{}", write("Root", &content)).as_bytes()).unwrap();
        assert_eq!(parsed, ("Root".to_owned(), content));
    }
}
