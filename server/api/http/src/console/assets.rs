//! The files of the console, as `cargo xtask console --write` has built and compressed them.

use std::io::Read;
use std::sync::OnceLock;

use flate2::read::GzDecoder;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) struct Asset {
    name: &'static str,
    pub(crate) media_type: &'static str,
    pub(crate) gzipped: &'static [u8],
    plain: OnceLock<Vec<u8>>,
}

macro_rules! asset {
    ($name:literal, $media_type:literal) => {
        Asset {
            name: $name,
            media_type: $media_type,
            gzipped: include_bytes!(concat!("../../../console/dist/", $name, ".gz")),
            plain: OnceLock::new(),
        }
    };
}

static ASSETS: [Asset; 15] = [
    asset!("index.html", "text/html; charset=utf-8"),
    asset!("console.css", "text/css; charset=utf-8"),
    asset!("console.js", "text/javascript; charset=utf-8"),
    asset!("frame.js", "text/javascript; charset=utf-8"),
    asset!("text.js", "text/javascript; charset=utf-8"),
    asset!("parquet.js", "text/javascript; charset=utf-8"),
    asset!("brotli.js", "text/javascript; charset=utf-8"),
    asset!("pdf.js", "text/javascript; charset=utf-8"),
    asset!("pdf-worker.js", "text/javascript; charset=utf-8"),
    asset!("jbig2_nowasm_fallback.js", "text/javascript; charset=utf-8"),
    asset!("openjpeg_nowasm_fallback.js", "text/javascript; charset=utf-8"),
    asset!("runbooks.html", "text/html; charset=utf-8"),
    asset!("runbooks.js", "text/javascript; charset=utf-8"),
    asset!("icon.svg", "image/svg+xml"),
    asset!("licenses.txt", "text/plain; charset=utf-8"),
];

impl Asset {
    pub(crate) fn at(path: &str) -> Option<&'static Self> {
        let name = if path == "/" { "index.html" } else { path.strip_prefix('/')? };
        ASSETS.iter().find(|asset| asset.name == name)
    }

    /// A weak ETag, because it covers both encodings.
    pub(crate) fn etag(&self) -> String {
        format!("W/\"{:016x}\"", xxh3_64(self.gzipped))
    }

    pub(crate) fn plain(&self) -> &[u8] {
        self.plain.get_or_init(|| {
            let mut plain = Vec::new();
            GzDecoder::new(self.gzipped)
                .read_to_end(&mut plain)
                .expect("it was built with the server");
            plain
        })
    }
}
