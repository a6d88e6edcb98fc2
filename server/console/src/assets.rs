//! The console's static files, embedded in the binary from `assets/`. They have no build step and load
//! nothing from other hosts.

use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Lists the URL path, content type and content of the page, its styles and the named scripts.
macro_rules! assets {
    ($($name:literal)*) => {&[
        ("/", HTML, include_str!("assets/index.html")),
        ("/console.css", CSS, include_str!("assets/console.css")),
        $((concat!("/", $name, ".js"), SCRIPT, include_str!(concat!("assets/", $name, ".js")))),*
    ]};
}

const ASSETS: &[(&str, &str, &str)] = assets!(
    "console" "common" "view" "live" "dialog" "account" "cluster" "charts" "tree" "treeview"
    "outline" "branch" "previews" "node" "json" "value" "yaml" "actions" "editor" "diff"
    "search" "sizes" "history" "services" "balancing" "locks" "sessions" "activity" "configuration"
);

/// Serves the static file at `uri`, or responds with 404.
pub fn asset(uri: &Uri) -> Response {
    match ASSETS.iter().find(|(path, ..)| *path == uri.path()) {
        Some((_, kind, content)) => ([(header::CONTENT_TYPE, *kind)], *content).into_response(),
        None => (StatusCode::NOT_FOUND, "no such page; the console is at /\n").into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assets_are_small_and_reference_no_other_host() {
        let bytes: usize = ASSETS.iter().map(|(.., content)| content.len()).sum();
        assert!(bytes < 150_000, "the console's files are too large: {bytes} bytes");
        for (path, _, content) in ASSETS {
            // This URL is the SVG namespace; the browser does not fetch it.
            let content = content.replace("http://www.w3.org/2000/svg", "");
            assert!(
                !content.contains("http://") && !content.contains("https://"),
                "{path} contains an absolute URL"
            );
            assert!(
                !content.contains("innerHTML") && !content.contains("insertAdjacentHTML"),
                "{path} inserts raw HTML"
            );
        }
    }
}
