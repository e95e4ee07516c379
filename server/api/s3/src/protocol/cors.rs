//! Parses and evaluates a bucket's CORS rules. A bucket without rules uses the server's allowed
//! origins.

use basalt_encoding::allowed_origins::matches_wildcard;
use basalt_encoding::xml::Writer;
use http::Response;
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, VARY,
};

use super::response;
use crate::error::{Code, S3Error};
use crate::xml::{self, Element, malformed};

const RULES_MAX: usize = 100;
const DOCUMENT_BYTES_MAX: usize = 64 << 10;
const ID_CHARACTERS_MAX: usize = 255;
pub const METHODS: [&str; 5] = ["GET", "HEAD", "PUT", "POST", "DELETE"];
/// The `Vary` header: the request headers that a response depends on.
const VARIES: &str = "Origin, Access-Control-Request-Headers, Access-Control-Request-Method";

/// CORS rules in order. The first match applies.
#[derive(Debug, PartialEq, Eq)]
pub struct Rules(Vec<Rule>);

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Rule {
    id: Option<String>,
    /// Patterns in which one `*` matches any text. The allowed headers are such patterns too.
    origins: Vec<String>,
    methods: Vec<String>,
    headers: Vec<String>,
    exposed: Vec<String>,
    /// In seconds. A negative value disables caching.
    max_age: Option<i64>,
}

/// The origin, method and headers to match against the rules.
#[derive(Debug, Clone, Copy)]
pub struct CorsQuery<'a> {
    pub origin: &'a str,
    pub method: &'a str,
    /// The headers that a preflight asks for.
    pub headers: Option<&'a str>,
}

impl Rules {
    pub fn parse(document: &[u8]) -> Result<Self, S3Error> {
        if document.len() > DOCUMENT_BYTES_MAX {
            return Err(malformed("a CORS configuration may have at most 64 KiB").about_limit());
        }
        let root = xml::parse(document, "CORSConfiguration")?;
        root.allow(&["CORSRule"])?;
        if root.children.is_empty() || root.children.len() > RULES_MAX {
            return Err(malformed("it must hold 1 to 100 rules").about_limit());
        }
        Ok(Self(root.children.iter().map(Rule::parse).collect::<Result<_, _>>()?))
    }

    pub fn document(&self) -> String {
        let mut xml = Writer::s3("CORSConfiguration");
        for rule in &self.0 {
            xml.element("CORSRule", |xml| rule.write(xml));
        }
        xml.finish()
    }

    pub fn find(&self, wish: CorsQuery<'_>) -> Option<&Rule> {
        self.0.iter().find(|rule| rule.allows(wish))
    }
}

impl Rule {
    fn parse(rule: &Element) -> Result<Self, S3Error> {
        let mut parsed = Self::default();
        for child in &rule.children {
            let value = child.text.trim().to_owned();
            match child.name.as_str() {
                "ID" if parsed.id.is_none() => parsed.id = Some(value),
                "AllowedOrigin" => parsed.origins.push(value),
                "AllowedMethod" => parsed.methods.push(value),
                "AllowedHeader" => parsed.headers.push(value),
                "ExposeHeader" => parsed.exposed.push(value),
                "MaxAgeSeconds" if value.is_empty() => {}
                "MaxAgeSeconds" if parsed.max_age.is_none() => {
                    let text = "MaxAgeSeconds must be a whole number";
                    parsed.max_age = Some(value.parse().map_err(|_| malformed(text))?);
                }
                other => return Err(malformed(&format!("{other} in CORSRule"))),
            }
        }
        parsed.check().map(|()| parsed)
    }

    pub(crate) fn check(&self) -> Result<(), S3Error> {
        if self.origins.is_empty() || self.methods.is_empty() {
            return Err(malformed("a rule needs an AllowedOrigin and an AllowedMethod"));
        }
        let invalid = |text: String| Err(S3Error::new(Code::InvalidRequest, text));
        if self.id.as_ref().is_some_and(|id| id.chars().count() > ID_CHARACTERS_MAX) {
            return invalid("The ID of a CORS rule may have at most 255 characters.".to_owned());
        }
        if let Some(method) = self.methods.iter().find(|name| !METHODS.contains(&name.as_str())) {
            return invalid(format!(
                "Found unsupported HTTP method in CORS config. Unsupported method is {method}"
            ));
        }
        let stars = |pattern: &&String| pattern.matches('*').count() > 1;
        for (what, patterns) in [("AllowedOrigin", &self.origins), ("AllowedHeader", &self.headers)]
        {
            if let Some(pattern) = patterns.iter().find(stars) {
                return invalid(format!(
                    "{what} \"{pattern}\" can not have more than one wildcard."
                ));
            }
        }
        if let Some(name) = self.exposed.iter().find(|name| name.contains('*')) {
            return invalid(format!(
                "ExposeHeader \"{name}\" contains wildcard. We currently do not support wildcard for \
                 ExposeHeader."
            ));
        }
        let is_text = |value: &String| http::HeaderValue::from_bytes(value.as_bytes()).is_ok();
        if !self.origins.iter().chain(&self.headers).chain(&self.exposed).all(is_text) {
            return invalid(
                "A CORS rule contains a value that is not valid in an HTTP header.".to_owned(),
            );
        }
        Ok(())
    }

    fn write(&self, xml: &mut Writer) {
        if let Some(id) = &self.id {
            xml.text("ID", id);
        }
        let lists = [
            ("AllowedOrigin", &self.origins),
            ("AllowedMethod", &self.methods),
            ("AllowedHeader", &self.headers),
            ("ExposeHeader", &self.exposed),
        ];
        for (name, values) in lists {
            for value in values {
                xml.text(name, value);
            }
        }
        if let Some(seconds) = self.max_age {
            xml.text("MaxAgeSeconds", &seconds.to_string());
        }
    }

    fn allows(&self, wish: CorsQuery<'_>) -> bool {
        let headers = wish.headers.unwrap_or_default().split(',').map(str::trim);
        let is_allowed = |name: &str| {
            let name = name.to_ascii_lowercase();
            self.headers
                .iter()
                .any(|pattern| matches_wildcard(&pattern.to_ascii_lowercase(), &name))
        };
        self.methods.iter().any(|method| method == wish.method)
            && self.origins.iter().any(|pattern| matches_wildcard(pattern, wish.origin))
            && headers.filter(|name| !name.is_empty()).all(is_allowed)
    }

    /// Adds this rule's CORS response headers.
    pub fn open<B>(&self, answer: &mut Response<B>, wish: CorsQuery<'_>) {
        let is_anybodys = self.origins.iter().any(|pattern| pattern == "*");
        if is_anybodys {
            response::set(answer, ACCESS_CONTROL_ALLOW_ORIGIN, "*");
        } else {
            response::set(answer, ACCESS_CONTROL_ALLOW_ORIGIN, wish.origin);
            response::set(answer, ACCESS_CONTROL_ALLOW_CREDENTIALS, "true");
        }
        response::set(answer, ACCESS_CONTROL_ALLOW_METHODS, &self.methods.join(", "));
        if let Some(names) = wish.headers {
            // In lower case, as in S3.
            response::set(answer, ACCESS_CONTROL_ALLOW_HEADERS, &names.to_ascii_lowercase());
        }
        if !self.exposed.is_empty() {
            response::set(answer, ACCESS_CONTROL_EXPOSE_HEADERS, &self.exposed.join(", "));
        }
        if let Some(seconds) = self.max_age {
            response::set(answer, ACCESS_CONTROL_MAX_AGE, &seconds.to_string());
        }
        response::set(answer, VARY, VARIES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(inner: &str) -> Result<Rules, Code> {
        let document = format!("<CORSConfiguration>{inner}</CORSConfiguration>");
        Rules::parse(document.as_bytes()).map_err(|failure| failure.code)
    }

    const GET_ALL: &str = "<CORSRule><AllowedOrigin>*</AllowedOrigin>\
        <AllowedMethod>GET</AllowedMethod></CORSRule>";

    #[test]
    fn rules_are_understood_or_refused() {
        let full = "<CORSRule><ID>a</ID><AllowedOrigin>http://*.a</AllowedOrigin>\
            <AllowedMethod>PUT</AllowedMethod><AllowedMethod>GET</AllowedMethod>\
            <AllowedHeader>x-*</AllowedHeader><ExposeHeader>ETag</ExposeHeader>\
            <MaxAgeSeconds>-1</MaxAgeSeconds></CORSRule>";
        let parsed = rules(&[full, GET_ALL].concat()).expect("rules");
        assert_eq!(Rules::parse(parsed.document().as_bytes()).expect("rules"), parsed);
        let of = |inner: &str| rules(&format!("<CORSRule>{inner}</CORSRule>")).err();
        let origin = "<AllowedOrigin>a</AllowedOrigin>";
        let get = "<AllowedMethod>GET</AllowedMethod>";
        for (inner, code) in [
            (String::new(), Code::MalformedXml),
            (origin.to_owned(), Code::MalformedXml),
            (get.to_owned(), Code::MalformedXml),
            (format!("{origin}{get}<Other/>"), Code::MalformedXml),
            (format!("{origin}{get}<ID>a</ID><ID>b</ID>"), Code::MalformedXml),
            (format!("{origin}{get}<MaxAgeSeconds>soon</MaxAgeSeconds>"), Code::MalformedXml),
            (format!("{origin}{get}<AllowedMethod>PATCH</AllowedMethod>"), Code::InvalidRequest),
            (format!("{origin}{get}<AllowedMethod>get</AllowedMethod>"), Code::InvalidRequest),
            (format!("{get}<AllowedOrigin>*a*</AllowedOrigin>"), Code::InvalidRequest),
            (format!("{origin}{get}<AllowedHeader>*-*</AllowedHeader>"), Code::InvalidRequest),
            (format!("{origin}{get}<ExposeHeader>x-*</ExposeHeader>"), Code::InvalidRequest),
            (format!("{origin}{get}<ID>{}</ID>", "i".repeat(256)), Code::InvalidRequest),
        ] {
            assert_eq!(of(&inner), Some(code), "{inner}");
        }
        assert_eq!(rules(""), Err(Code::MalformedXml));
        assert!(rules(&GET_ALL.repeat(100)).is_ok());
        assert_eq!(rules(&GET_ALL.repeat(101)), Err(Code::MalformedXml));
        assert_eq!(rules(&" ".repeat(64 << 10)), Err(Code::MalformedXml));
    }

    #[test]
    fn the_first_rule_that_fits_counts() {
        let two = "<CORSRule><ID>a</ID><AllowedOrigin>http://*.a</AllowedOrigin>\
            <AllowedMethod>PUT</AllowedMethod><AllowedHeader>X-Amz-*</AllowedHeader></CORSRule>\
            <CORSRule><ID>b</ID><AllowedOrigin>*</AllowedOrigin><AllowedMethod>PUT</AllowedMethod>\
            <AllowedMethod>GET</AllowedMethod></CORSRule>";
        let rules = rules(two).expect("rules");
        let id = |origin, method, headers| {
            let rule = rules.find(CorsQuery { origin, method, headers })?;
            rule.id.as_deref()
        };
        assert_eq!(id("http://x.a", "PUT", None), Some("a"));
        assert_eq!(id("http://x.a", "PUT", Some("x-amz-date, X-AMZ-ACL")), Some("a"));
        assert_eq!(id("http://x.a", "PUT", Some("range")), None);
        assert_eq!(id("http://x.a", "GET", None), Some("b"));
        assert_eq!(id("http://b", "PUT", Some("")), Some("b"));
        assert_eq!(id("http://b", "DELETE", None), None);
        assert!(!matches_wildcard("ab*ba", "aba"), "the star stands for none of the ends");
    }
}
