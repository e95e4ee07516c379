//! Parses XML into a small tree within limits. The parser rejects DTDs and entities, and ignores
//! processing instructions.

use quick_xml::Reader;
use quick_xml::events::Event;

use crate::error::{Code, S3Error};

/// Longest document that a request may carry, in bytes.
pub(crate) const DOCUMENT_BYTES_MAX: usize = 2 << 20;
const DEPTH_MAX: usize = 8;
/// Ten thousand parts with a number, an ETag and a checksum each, and room.
const ELEMENTS_MAX: usize = 64 << 10;

/// A parsed element: local name, text and children. Attributes are ignored.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Element {
    pub(crate) name: String,
    pub text: String,
    pub children: Vec<Element>,
}

impl Element {
    pub(crate) fn child(&self, name: &str) -> Option<&Element> {
        self.children.iter().find(|child| child.name == name)
    }
    pub fn child_text(&self, name: &str) -> Option<&str> {
        self.child(name).map(|child| child.text.as_str())
    }
    /// As [`Self::child_text`], and fails where the child holds elements.
    pub(crate) fn leaf(&self, name: &str) -> Result<Option<&str>, S3Error> {
        self.child(name).map(|child| child.allow(&[]).map(|()| child.text.as_str())).transpose()
    }
    /// As [`Self::leaf`], of a keyword or number: without the white space around it, and `None` if it is empty.
    pub(crate) fn word(&self, name: &str) -> Result<Option<&str>, S3Error> {
        Ok(self.leaf(name)?.map(str::trim).filter(|word| !word.is_empty()))
    }
    /// A boolean as XML Schema spells it, in any case; `None` if it is absent or empty.
    pub(crate) fn flag(&self, name: &str) -> Result<Option<bool>, S3Error> {
        match self.word(name)?.map(str::to_ascii_lowercase).as_deref() {
            None => Ok(None),
            Some("true" | "1") => Ok(Some(true)),
            Some("false" | "0") => Ok(Some(false)),
            Some(_) => Err(malformed(&format!("{name} must be true or false"))),
        }
    }
    /// The child of that name, which must occur exactly once.
    pub(crate) fn one(&self, name: &str) -> Result<&Element, S3Error> {
        let mut found = self.all(name);
        match (found.next(), found.next()) {
            (Some(child), None) => Ok(child),
            _ => Err(malformed(&format!("{} must hold one {name}", self.name))),
        }
    }
    /// Fails unless it holds nothing but children: each of `once` at most once, and any of `repeated`.
    pub(crate) fn allow_only(&self, once: &[&str], repeated: &[&str]) -> Result<(), S3Error> {
        if !self.text.trim().is_empty() {
            return Err(malformed(&format!("text in {}", self.name)));
        }
        match once.iter().find(|name| self.all(name).count() > 1) {
            Some(name) => Err(malformed(&format!("more than one {name} in {}", self.name))),
            None => self.allow(&[once, repeated].concat()),
        }
    }
    pub(crate) fn all<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Element> {
        self.children.iter().filter(move |child| child.name == name)
    }
    /// Fails unless every child is one of `known`.
    pub(crate) fn allow(&self, known: &[&str]) -> Result<(), S3Error> {
        match self.children.iter().find(|child| !known.contains(&child.name.as_str())) {
            Some(child) => Err(malformed(&format!("{} in {}", child.name, self.name))),
            None => Ok(()),
        }
    }
}

/// The root of `document`, which must be named `root`.
pub fn parse(document: &[u8], root: &str) -> Result<Element, S3Error> {
    parse_as(document, &[root])
}

/// The root of `document`, which must have one of these names.
pub(crate) fn parse_as(document: &[u8], roots: &[&str]) -> Result<Element, S3Error> {
    if document.len() > DOCUMENT_BYTES_MAX {
        return Err(too_long(DOCUMENT_BYTES_MAX));
    }
    let element = parse_any(document)?;
    if roots.contains(&element.name.as_str()) { Ok(element) } else { Err(malformed(&element.name)) }
}

/// The root of `document`, whatever its name. The caller has limited its length.
pub(crate) fn parse_any(document: &[u8]) -> Result<Element, S3Error> {
    let text = std::str::from_utf8(document).map_err(|_| malformed("it is not UTF-8"))?;
    // The reader lets it pass, though XML has no such character; neither has any name of a key.
    if text.contains('\0') {
        return Err(malformed("it holds a NUL"));
    }
    Tree::default().read(text)
}

pub(crate) fn too_long(bytes_max: usize) -> S3Error {
    let text = format!("The document of the request is longer than {bytes_max} bytes.");
    let failure = S3Error::new(Code::MaxMessageLengthExceeded, text).about_limit();
    failure.with("MaxMessageLengthBytes", bytes_max.to_string())
}

pub(crate) fn malformed(what: &str) -> S3Error {
    S3Error::new(Code::MalformedXml, format!("The XML of the request is not valid: {what}."))
}

/// The elements that are open, outermost first, below a root that holds the document element.
#[derive(Default)]
struct Tree {
    open: Vec<Element>,
    elements: usize,
}

impl Tree {
    fn read(mut self, text: &str) -> Result<Element, S3Error> {
        let mut reader = Reader::from_str(text.trim_start_matches('\u{feff}'));
        let mut root = None;
        loop {
            let event = reader.read_event().map_err(|error| malformed(&error.to_string()))?;
            let ended = match event {
                Event::Start(start) => {
                    self.start(start.local_name().as_ref(), root.is_some())?;
                    None
                }
                Event::Empty(start) => {
                    self.start(start.local_name().as_ref(), root.is_some())?;
                    self.open.pop()
                }
                Event::End(_) => self.open.pop(),
                Event::Text(text) => {
                    self.append(&text.xml10_content())?;
                    None
                }
                Event::CData(text) => {
                    self.append(&text.xml10_content())?;
                    None
                }
                Event::GeneralRef(reference) => {
                    self.append(&resolve(&reference)?)?;
                    None
                }
                Event::Decl(_) | Event::Comment(_) | Event::PI(_) => None,
                Event::DocType(_) => return Err(malformed("it holds a DTD")),
                Event::Eof => break,
            };
            if let Some(element) = ended {
                match self.open.last_mut() {
                    Some(parent) => parent.children.push(element),
                    None => root = Some(element),
                }
            }
        }
        if self.open.is_empty() {
            root.ok_or_else(|| malformed("it is empty"))
        } else {
            Err(malformed("it ends early"))
        }
    }

    fn start(&mut self, name: &str, after_root: bool) -> Result<(), S3Error> {
        self.elements += 1;
        if after_root {
            return Err(malformed("it has more than one root element"));
        }
        if self.open.len() >= DEPTH_MAX {
            return Err(
                malformed(&format!("it is nested deeper than {DEPTH_MAX} levels")).about_limit()
            );
        }
        if self.elements > ELEMENTS_MAX {
            return Err(
                malformed(&format!("it has more than {ELEMENTS_MAX} elements")).about_limit()
            );
        }
        self.open.push(Element { name: name.to_owned(), ..Element::default() });
        Ok(())
    }

    fn append(&mut self, text: &str) -> Result<(), S3Error> {
        match self.open.last_mut() {
            Some(element) => {
                element.text.push_str(text);
                Ok(())
            }
            None if text.trim().is_empty() => Ok(()),
            None => Err(malformed("it holds text outside of its root")),
        }
    }
}

fn resolve(reference: &quick_xml::events::BytesRef<'_>) -> Result<String, S3Error> {
    let wrong = || malformed("it holds an unknown reference");
    if let Some(character) = reference.resolve_char_ref().map_err(|_| wrong())? {
        return Ok(character.to_string());
    }
    let character = match &**reference {
        "lt" => "<",
        "gt" => ">",
        "amp" => "&",
        "quot" => "\"",
        "apos" => "'",
        _ => return Err(wrong()),
    };
    Ok(character.to_owned())
}

#[cfg(test)]
mod tests {
    use basalt_encoding::xml::Writer;

    use super::*;

    #[test]
    fn written_xml_round_trips() {
        let value = "a<b>&\"c'\u{1}\t\r\n]]>é\u{7f}";
        let mut xml = Writer::s3("Root");
        xml.element("Outer", |xml| xml.text("Inner", value));
        let document = xml.finish();
        assert!(document.contains("&#x1;") && !document.contains('\u{1}'), "{document}");
        let root = parse(document.as_bytes(), "Root").expect("parses");
        let outer = root.child("Outer").expect("is there");
        assert_eq!(outer.child_text("Inner"), Some(value));
        assert!(root.allow(&["Outer"]).is_ok());
        assert!(root.allow(&["Other"]).is_err());
    }

    #[test]
    fn a_nul_is_refused_however_it_is_written() {
        for document in [&b"<R>a\0b</R>"[..], b"<R>a&#0;b</R>", b"<R>a&#x0;b</R>", b"<R a='\0'/>"] {
            assert!(parse(document, "R").is_err(), "{}", document.escape_ascii());
        }
    }

    #[test]
    fn prefixes_and_empty_elements_are_understood() {
        let root = parse(b"<x:R xmlns:x='u'><x:A/><!-- c --><B>1&#x32;&amp;</B></x:R>", "R");
        let root = root.expect("parses");
        assert_eq!(root.child_text("A"), Some(""));
        assert_eq!(root.child_text("B"), Some("12&"));
    }

    #[test]
    fn hostile_documents_are_refused() {
        let deep = "<R>".repeat(9) + &"</R>".repeat(9);
        let many = format!("<R>{}</R>", "<a/>".repeat(ELEMENTS_MAX));
        let long = format!("<R>{}</R>", " ".repeat(DOCUMENT_BYTES_MAX));
        let documents = [
            "",
            "text",
            "<R>",
            "<R></S>",
            "<S/>",
            "<R/><R/>",
            "<R/>text",
            "<!DOCTYPE R [<!ENTITY e \"x\">]><R>&e;</R>",
            "<R>&e;</R>",
            "<R>&#0;</R>",
            &deep,
            &many,
            &long,
        ];
        for document in documents {
            let start = &document[..document.len().min(40)];
            assert!(parse(document.as_bytes(), "R").is_err(), "{start}");
        }
        assert!(parse(b"<R>\xff</R>", "R").is_err());
    }
}
