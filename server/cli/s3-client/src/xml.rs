//! Extracts single elements from S3 responses.

/// The texts of all elements of this name, in order. A body that is not XML has none.
pub fn text_of(body: &[u8], name: &str) -> Vec<String> {
    let body = String::from_utf8_lossy(body);
    // A server may send white space first, to keep the connection alive.
    let Ok(document) = roxmltree::Document::parse(body.trim_start()) else { return Vec::new() };
    let named = document.descendants().filter(|node| node.tag_name().name() == name);
    named.map(|node| node.text().unwrap_or_default().to_owned()).collect()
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
    }
}
