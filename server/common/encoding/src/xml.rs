//! Writes XML documents, escaping every value.

pub const DECLARATION: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";
pub const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

/// Writes one document.
pub struct Writer {
    out: String,
    root: &'static str,
}

impl Writer {
    pub fn document(root: &'static str, namespace: Option<&str>) -> Self {
        let mut out = String::with_capacity(512);
        out.push_str(DECLARATION);
        out.push('<');
        out.push_str(root);
        if let Some(namespace) = namespace {
            out.push_str(" xmlns=\"");
            out.push_str(namespace);
            out.push('"');
        }
        out.push('>');
        Self { out, root }
    }

    /// A document of S3's own namespace.
    pub fn s3(root: &'static str) -> Self {
        Self::document(root, Some(NAMESPACE))
    }

    pub fn text(&mut self, name: &str, value: &str) {
        self.open(name);
        escape_into(value, &mut self.out);
        self.close(name);
    }

    pub fn number(&mut self, name: &str, value: u64) {
        self.text(name, &value.to_string());
    }

    pub fn flag(&mut self, name: &str, value: bool) {
        self.text(name, if value { "true" } else { "false" });
    }

    pub fn element(&mut self, name: &str, content: impl FnOnce(&mut Self)) {
        self.open(name);
        content(self);
        self.close(name);
    }

    /// Opens an element with attributes, which the caller knows to need no escaping.
    pub fn element_with(
        &mut self,
        name: &str,
        attributes: &'static str,
        content: impl FnOnce(&mut Self),
    ) {
        self.out.push('<');
        self.out.push_str(name);
        self.out.push(' ');
        self.out.push_str(attributes);
        self.out.push('>');
        content(self);
        self.close(name);
    }

    /// Text of the element that is open.
    pub fn bare(&mut self, value: &str) {
        escape_into(value, &mut self.out);
    }

    pub fn finish(mut self) -> String {
        self.close(self.root);
        self.out
    }

    fn open(&mut self, name: &str) {
        self.out.push('<');
        self.out.push_str(name);
        self.out.push('>');
    }
    fn close(&mut self, name: &str) {
        self.out.push_str("</");
        self.out.push_str(name);
        self.out.push('>');
    }
}

fn escape_into(text: &str, out: &mut String) {
    let is_plain = |byte: u8| (b'('..=b'~').contains(&byte) & (byte != b'<') & (byte != b'>');
    // Without a branch for each byte: almost all texts are so.
    if text.bytes().fold(true, |all, byte| all & is_plain(byte)) {
        return out.push_str(text);
    }
    let mut plain_from = 0;
    for (at, character) in text.char_indices() {
        let reference = match character {
            '&' => "&amp;",
            '<' => "&lt;",
            '>' => "&gt;",
            '"' => "&quot;",
            '\'' => "&apos;",
            // Control characters are no XML 1.0, but keys may hold them, and this is how S3 shows
            // them; a raw line end would be normalised by the reader.
            '\0'..='\x1f' | '\x7f'..='\u{9f}' | '\u{fffe}' | '\u{ffff}' => "",
            _ => continue,
        };
        out.push_str(&text[plain_from..at]);
        plain_from = at + character.len_utf8();
        if reference.is_empty() {
            out.push_str(&format!("&#x{:X};", u32::from(character)));
        } else {
            out.push_str(reference);
        }
    }
    out.push_str(&text[plain_from..]);
}
