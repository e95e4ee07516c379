//! Validates schemas, compares them and numbers their columns.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::Value;

use super::json::Verbatim;
use super::next_id;
use crate::error::{Result, invalid};

/// Keeps a stored schema well within the nesting that JSON parsers accept.
const DEPTH_MAX: usize = 30;
const NAME_BYTES_MAX: usize = 1024;
const PLAIN_TYPES: [&str; 12] = [
    "binary",
    "boolean",
    "date",
    "double",
    "float",
    "int",
    "long",
    "string",
    "time",
    "timestamp",
    "timestamptz",
    "uuid",
];
const TYPES_OF_FORMAT_3: [&str; 6] =
    ["geography", "geometry", "timestamp_ns", "timestamptz_ns", "unknown", "variant"];

pub(super) type Schema = Verbatim<SchemaId>;

#[derive(Clone, Debug, Deserialize)]
pub(super) struct SchemaId {
    #[serde(default, rename = "schema-id")]
    pub(super) id: i32,
}

/// The fields of a schema at all levels, by ID.
pub(super) struct Columns(BTreeMap<i32, Column>);

struct Column {
    /// Without parameters, such as `decimal`. `None` for a struct, list or map.
    primitive: Option<String>,
    place: Place,
}

/// What a column inherits from its parents.
#[derive(Clone, Default)]
struct Place {
    /// The full name, such as `buyer.city`.
    name: String,
    depth: usize,
    may_be_null: bool,
    is_in_collection: bool,
}

impl Columns {
    /// Fails unless the schema is valid in a table of that format version.
    pub(super) fn of(schema: &Value, format: u8) -> Result<Self> {
        let mut columns = Self(BTreeMap::new());
        if schema["type"] != "struct" {
            return Err(invalid("The schema is not valid: its type must be struct."));
        }
        columns.add_children(schema, format, &Place::default())?;
        for id in identifier_ids(schema)? {
            if matches!(columns.primitive(id), None | Some("double" | "float"))
                || columns.0[&id].place.may_be_null
            {
                return Err(invalid(format!(
                    "The identifier field {id} must be a required column of a primitive type other than float and double."
                )));
            }
        }
        Ok(columns)
    }

    pub(super) fn highest_id(&self) -> i32 {
        self.0.keys().next_back().copied().unwrap_or(0)
    }

    pub(super) fn has(&self, id: i32) -> bool {
        self.0.contains_key(&id)
    }

    pub(super) fn id_of(&self, name: &str) -> Option<i32> {
        self.0.iter().find(|(_, column)| column.place.name == name).map(|(id, _)| *id)
    }

    /// The type of a column that has one primitive value in each row.
    pub(super) fn primitive(&self, id: i32) -> Option<&str> {
        self.0.get(&id).filter(|column| !column.place.is_in_collection)?.primitive.as_deref()
    }

    fn add_children(&mut self, parent: &Value, format: u8, above: &Place) -> Result<()> {
        if above.depth > DEPTH_MAX {
            return Err(invalid(format!(
                "The schema is nested more than {DEPTH_MAX} levels deep."
            )));
        }
        let mut add = |name: &str, id: &Value, of_type: &Value, required: &Value| {
            let wrong =
                |why: &str| invalid(format!("The schema is not valid: the field {name:?} {why}."));
            let id = as_id(id).ok_or_else(|| wrong("needs an ID"))?;
            let is_required =
                required.as_bool().ok_or_else(|| wrong("must say whether it is required"))?;
            let primitive = of_type
                .as_str()
                .map(|it| primitive(it, format).map_err(|why| wrong(&why)))
                .transpose()?;
            if above.name.len() + name.len() > NAME_BYTES_MAX {
                return Err(invalid(format!(
                    "The full name of the field {id} has more than {NAME_BYTES_MAX} bytes."
                )));
            }
            let place = Place {
                name: if above.depth == 0 {
                    name.to_owned()
                } else {
                    format!("{}.{name}", above.name)
                },
                depth: above.depth + 1,
                may_be_null: above.may_be_null || !is_required,
                is_in_collection: above.is_in_collection || parent["type"] != "struct",
            };
            if self.0.insert(id, Column { primitive, place: place.clone() }).is_some() {
                return Err(wrong(&format!("repeats the ID {id}")));
            }
            if of_type.is_string() { Ok(()) } else { self.add_children(of_type, format, &place) }
        };
        match (parent["type"].as_str(), parent["fields"].as_array()) {
            (Some("struct"), Some(fields)) => {
                let mut names = BTreeSet::new();
                fields.iter().try_for_each(|field| {
                    let name = field["name"].as_str().filter(|name| names.insert(*name));
                    let name = name.ok_or_else(|| {
                        invalid("The schema is not valid: each field needs its own name.")
                    })?;
                    if format < 3 && !field["initial-default"].is_null() {
                        return Err(invalid(format!(
                            "The initial default of {name:?} is not supported until v3."
                        )));
                    }
                    if !(field["doc"].is_null() || field["doc"].is_string()) {
                        return Err(invalid(format!("The doc of {name:?} must be a string.")));
                    }
                    add(name, &field["id"], &field["type"], &field["required"])
                })
            }
            (Some("list"), _) => add(
                "element",
                &parent["element-id"],
                &parent["element"],
                &parent["element-required"],
            ),
            (Some("map"), _) => {
                add("key", &parent["key-id"], &parent["key"], &Value::Bool(true))?;
                add("value", &parent["value-id"], &parent["value"], &parent["value-required"])
            }
            _ => Err(invalid(
                "The schema is not valid: a type must be a name, a struct, a list or a map.",
            )),
        }
    }
}

/// The name of a primitive type without its parameters. The error says what is wrong with its field.
fn primitive(text: &str, format: u8) -> std::result::Result<String, String> {
    let text = text.to_ascii_lowercase();
    let (name, parameters) = text.split_at(text.find(['(', '[']).unwrap_or(text.len()));
    let within = |open, close| parameters.strip_prefix(open)?.strip_suffix(close);
    let number = |text: &str| {
        text.trim().parse::<u32>().ok().filter(|number| i32::try_from(*number).is_ok())
    };
    let is_valid = match name {
        "fixed" => within('[', ']').and_then(number).is_some(),
        "decimal" => within('(', ')')
            .and_then(|both| both.split_once(','))
            .and_then(|(precision, scale)| number(precision).zip(number(scale)))
            .is_some_and(|(precision, _)| precision <= 38),
        "geography" | "geometry" => parameters.is_empty() || within('(', ')').is_some(),
        _ => {
            parameters.is_empty()
                && (PLAIN_TYPES.contains(&name) || TYPES_OF_FORMAT_3.contains(&name))
        }
    };
    match is_valid {
        false => Err(format!("has the unknown type {text:?}")),
        true if format < 3 && TYPES_OF_FORMAT_3.contains(&name) => {
            Err(format!("needs a later format-version: {name} is not supported until v3"))
        }
        true => Ok(name.to_owned()),
    }
}

pub(super) fn as_id(value: &Value) -> Option<i32> {
    i32::try_from(value.as_u64()?).ok()
}

fn identifier_ids(schema: &Value) -> Result<BTreeSet<i32>> {
    let ids = match &schema["identifier-field-ids"] {
        Value::Null => Some(BTreeSet::new()),
        listed => listed.as_array().and_then(|ids| ids.iter().map(as_id).collect()),
    };
    ids.ok_or_else(|| invalid("The field identifier-field-ids must be a list of IDs."))
}

/// Adds a valid schema, unless an equal one exists. Returns the ID.
pub(super) fn add(schemas: &mut Vec<Schema>, schema: Value) -> Result<i32> {
    for other in schemas.iter().rev() {
        let existing: Value = other.read("A schema")?;
        if existing["fields"] == schema["fields"]
            && identifier_ids(&existing)? == identifier_ids(&schema)?
        {
            return Ok(other.id);
        }
    }
    let id = next_id(schemas.iter().map(|other| other.id), 0)?;
    schemas.push(Schema::with_id(schema, ("schema-id", id), "The schema")?);
    Ok(id)
}

/// Numbers the columns of a valid schema from 1, in the order that all Iceberg libraries use: the
/// fields of a type before their own children. Returns the new ID of each old one.
pub(super) fn renumber(schema: &mut Value) -> Result<BTreeMap<i32, i32>> {
    let (identifiers, mut ids) = (identifier_ids(schema)?, BTreeMap::new());
    renumber_children(schema, &mut ids);
    if !identifiers.is_empty() {
        schema["identifier-field-ids"] = identifiers.iter().map(|old| ids[old]).collect();
    }
    Ok(ids)
}

fn renumber_children(parent: &mut Value, ids: &mut BTreeMap<i32, i32>) {
    let mut assign = |id: &mut Value| {
        let new = ids.len() as i32 + 1;
        ids.insert(as_id(id).expect("the schema was validated"), new);
        *id = new.into();
    };
    let children: &[&str] = match parent["type"].as_str() {
        Some("list") => &["element"],
        Some("map") => &["key", "value"],
        Some("struct") => {
            let fields = parent["fields"].as_array_mut().expect("the schema was validated");
            fields.iter_mut().for_each(|field| assign(&mut field["id"]));
            return fields.iter_mut().for_each(|field| renumber_children(&mut field["type"], ids));
        }
        _ => &[],
    };
    children.iter().for_each(|child| assign(&mut parent[format!("{child}-id")]));
    children.iter().for_each(|child| renumber_children(&mut parent[child], ids));
}
