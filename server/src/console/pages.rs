//! The pages, as files in the program. There is one document; its scripts show the page that the address
//! names, and ask for data.

use axum::Router;
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY};
use axum::http::{HeaderName, HeaderValue};
use axum::response::IntoResponse;
use axum::routing::get;

/// Rules for browsers: load nothing from elsewhere, run no script or style that is inside a document, and let
/// no other site show the pages in a frame.
const POLICY: &str = "default-src 'self'; object-src 'none'; base-uri 'none'; frame-ancestors 'none'; \
                      form-action 'self'";

/// Addresses of the pages. The document is the same for all of them.
const PAGES: [&str; 10] = [
    "/",
    "/region/{name}",
    "/streams",
    "/groups",
    "/timers",
    "/aggregates",
    "/conflicts",
    "/proof",
    "/access",
    "/runbook/{name}",
];

const SCRIPT: &str = "text/javascript; charset=utf-8";
const TEXT: &str = "text/markdown; charset=utf-8";

macro_rules! files {
    ($($path:literal, $kind:expr, $file:literal;)*) => {
        [$(($path, $kind, include_str!($file))),*]
    };
}

static FILES: [(&str, &str, &str); 37] = files! {
    "/console.css", "text/css; charset=utf-8", "pages/console.css";
    "/icon.svg", "image/svg+xml", "pages/icon.svg";
    "/app.js", SCRIPT, "pages/app.js";
    "/dom.js", SCRIPT, "pages/dom.js";
    "/say.js", SCRIPT, "pages/say.js";
    "/json.js", SCRIPT, "pages/json.js";
    "/map.js", SCRIPT, "pages/map.js";
    "/events.js", SCRIPT, "pages/events.js";
    "/regions.js", SCRIPT, "pages/regions.js";
    "/region.js", SCRIPT, "pages/region.js";
    "/streams.js", SCRIPT, "pages/streams.js";
    "/aggregates.js", SCRIPT, "pages/aggregates.js";
    "/conflicts.js", SCRIPT, "pages/conflicts.js";
    "/groups.js", SCRIPT, "pages/groups.js";
    "/timers.js", SCRIPT, "pages/timers.js";
    "/proof.js", SCRIPT, "pages/proof.js";
    "/access.js", SCRIPT, "pages/access.js";
    "/runbook.js", SCRIPT, "pages/runbook.js";
    "/runbooks/backups.md", TEXT, "../../../docs/runbooks/backups.md";
    "/runbooks/calls-fail.md", TEXT, "../../../docs/runbooks/calls-fail.md";
    "/runbooks/certificates.md", TEXT, "../../../docs/runbooks/certificates.md";
    "/runbooks/clock.md", TEXT, "../../../docs/runbooks/clock.md";
    "/runbooks/damaged-record.md", TEXT, "../../../docs/runbooks/damaged-record.md";
    "/runbooks/timers.md", TEXT, "../../../docs/runbooks/timers.md";
    "/runbooks/disk-full.md", TEXT, "../../../docs/runbooks/disk-full.md";
    "/runbooks/does-not-start.md", TEXT, "../../../docs/runbooks/does-not-start.md";
    "/runbooks/groups.md", TEXT, "../../../docs/runbooks/groups.md";
    "/runbooks/last-region.md", TEXT, "../../../docs/runbooks/last-region.md";
    "/runbooks/lost-disk.md", TEXT, "../../../docs/runbooks/lost-disk.md";
    "/runbooks/lost-majority.md", TEXT, "../../../docs/runbooks/lost-majority.md";
    "/runbooks/node-hangs.md", TEXT, "../../../docs/runbooks/node-hangs.md";
    "/runbooks/open-files.md", TEXT, "../../../docs/runbooks/open-files.md";
    "/runbooks/payloads-missing.md", TEXT, "../../../docs/runbooks/payloads-missing.md";
    "/runbooks/region-set-back.md", TEXT, "../../../docs/runbooks/region-set-back.md";
    "/runbooks/region-silent.md", TEXT, "../../../docs/runbooks/region-silent.md";
    "/runbooks/signatures.md", TEXT, "../../../docs/runbooks/signatures.md";
    "/runbooks/slow.md", TEXT, "../../../docs/runbooks/slow.md";
};

pub(super) fn router() -> Router {
    let document = || async { file("text/html; charset=utf-8", include_str!("pages/index.html")) };
    let pages = PAGES.iter().fold(Router::new(), |router, path| router.route(path, get(document)));
    FILES.iter().fold(pages, |router, (path, kind, text)| {
        router.route(path, get(move || async move { file(kind, text) }))
    })
}

fn file(kind: &'static str, text: &'static str) -> impl IntoResponse {
    let headers: [(HeaderName, HeaderValue); 5] = [
        (CONTENT_TYPE, HeaderValue::from_static(kind)),
        (CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY)),
        // After an update of the node, the old files would not fit the new data.
        (CACHE_CONTROL, HeaderValue::from_static("no-cache")),
        (REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
        (HeaderName::from_static("x-content-type-options"), HeaderValue::from_static("nosniff")),
    ];
    (headers, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_runbook_can_be_read_in_the_console() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/runbooks");
        for file in std::fs::read_dir(folder).unwrap() {
            let name = file.unwrap().file_name().into_string().unwrap();
            let path = format!("/runbooks/{name}");
            let is_served = FILES.iter().any(|(served, ..)| *served == path);
            assert!(is_served || name == "README.md", "add {name} to the files of the console");
        }
    }

    #[test]
    fn no_file_needs_what_the_policy_forbids() {
        let document = include_str!("pages/index.html");
        assert!(!document.contains("style=") && !document.contains("<style"));
        assert!(!document.contains("onclick") && !document.contains("<script>"));
        for (path, ..) in FILES.iter().filter(|(path, ..)| path.ends_with(".css")) {
            assert!(document.contains(path), "{path}");
        }
    }
}
