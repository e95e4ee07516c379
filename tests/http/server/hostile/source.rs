//! Collects the names that the server's source mentions: of routes, parameters, headers and fields.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// Those that the source names through the constants of the `http` crate.
const STANDARD_HEADERS: &str = "accept accept-encoding access-control-request-headers authorization \
    access-control-request-method content-encoding content-length content-type cookie date expect \
    forwarded host origin range referer transfer-encoding user-agent x-amz-meta-a x-forwarded-for";

/// The code of the modules at these paths below `server/api/`, without tests.
fn code(modules: &[&str]) -> String {
    fn read(path: &Path, code: &mut String) {
        let name = path.file_name().expect("a name").to_string_lossy();
        if name.starts_with("test") || name.starts_with("fuzz") {
            return;
        }
        if path.is_dir() {
            let entries = fs::read_dir(path).expect("readable");
            let paths = BTreeSet::from_iter(entries.map(|entry| entry.expect("readable").path()));
            paths.iter().for_each(|path| read(path, code));
        } else if let Ok(text) = fs::read_to_string(path) {
            code.push_str(text.split("#[cfg(test)]\nmod tests {").next().expect("a first piece"));
        }
    }
    let mut code = String::new();
    for module in modules {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../server/api").join(module);
        let before = code.len();
        read(&path, &mut code);
        read(&path.with_extension("rs"), &mut code);
        assert!(code.len() > before, "there is no module {module}");
    }
    code
}

/// The string literals that look like names, each with the code before it.
fn literals(code: &str) -> impl Iterator<Item = (&str, &str)> {
    let pieces: Vec<&str> = code.split('"').collect();
    let is_name = |text: &str| {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_/".contains(&byte);
        !text.is_empty() && text.bytes().all(is_plain)
    };
    (1..pieces.len())
        .map(move |at| (pieces[at - 1], pieces[at]))
        .filter(move |(_, text)| is_name(text))
}

pub(super) fn words(modules: &[&str]) -> BTreeSet<String> {
    literals(&code(modules)).map(|(_, text)| text.to_owned()).collect()
}

pub(super) struct Names {
    pub(super) parameters: Vec<String>,
    pub(super) headers: Vec<String>,
    /// All names. Some are the valid values of a parameter.
    pub(super) words: Vec<String>,
}

impl Names {
    pub(super) fn of(modules: &[&str]) -> Self {
        let (code, words) = (code(modules), words(modules));
        let is_header = |text: &str| {
            ["x-", "if-", "content-"].iter().any(|start| text.starts_with(start))
                && !text.contains(|one: char| one == '/' || one.is_ascii_uppercase())
        };
        // A parameter is an argument of a call, or an item of a list.
        let is_argument = |before: &str| before.ends_with(['(', '[']) || before.ends_with(", ");
        let is_sts = modules.iter().any(|module| module.ends_with("sts"));
        let parameters = literals(&code).filter(|(before, text)| {
            is_argument(before)
                && !is_header(text)
                && !text.contains('/')
                && (is_sts || text.starts_with(|one: char| one.is_ascii_lowercase()))
        });
        let parameters = BTreeSet::from_iter(parameters.map(|(_, text)| text.to_owned()));
        let headers = words.iter().map(String::as_str).filter(|word| is_header(word));
        Self {
            parameters: Vec::from_iter(parameters),
            headers: headers.chain(STANDARD_HEADERS.split(' ')).map(str::to_owned).collect(),
            words: Vec::from_iter(words),
        }
    }
}
