//! Extracts single elements from S3 responses.

use quick_xml::escape::unescape;
use quick_xml::events::Event;

/// The texts of all elements of this name, in order. Of a body that is cut off, those that are whole.
pub fn text_of(body: &[u8], name: &str) -> Vec<String> {
    let body = String::from_utf8_lossy(body);
    let (mut reader, mut texts) = (quick_xml::Reader::from_str(&body), Vec::new());
    loop {
        match reader.read_event() {
            Ok(Event::Start(element)) if element.name().as_ref() == name => {
                let Ok(text) = reader.read_text(element.name()) else { return texts };
                texts.push(unescape(&text).map_or_else(|_| text.to_string(), String::from));
            }
            Ok(Event::Eof) | Err(_) => return texts,
            Ok(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_every_element_of_a_name() {
        let body = b"<R><Key>a&amp;lt;</Key><Size>1</Size><Key>b</Key></R>";
        assert_eq!(text_of(body, "Key"), ["a&lt;", "b"]);
        assert_eq!(text_of(body, "Size"), ["1"]);
        assert!(text_of(body, "Token").is_empty());
        assert_eq!(text_of(b" <?xml version='1.0'?><R><Key>&#x1;</Key><Key>cu", "Key"), ["\u{1}"]);
    }
}
