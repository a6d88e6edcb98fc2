//! The console's static files, embedded in the binary from `assets/`. They have no build step and load
//! nothing from other hosts.

use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The URL path, content type and content of each file.
const ASSETS: [(&str, &str, &str); 31] = [
    ("/", HTML, include_str!("assets/index.html")),
    ("/console.css", CSS, include_str!("assets/console.css")),
    ("/console.js", SCRIPT, include_str!("assets/console.js")),
    ("/common.js", SCRIPT, include_str!("assets/common.js")),
    ("/view.js", SCRIPT, include_str!("assets/view.js")),
    ("/live.js", SCRIPT, include_str!("assets/live.js")),
    ("/dialog.js", SCRIPT, include_str!("assets/dialog.js")),
    ("/account.js", SCRIPT, include_str!("assets/account.js")),
    ("/cluster.js", SCRIPT, include_str!("assets/cluster.js")),
    ("/charts.js", SCRIPT, include_str!("assets/charts.js")),
    ("/tree.js", SCRIPT, include_str!("assets/tree.js")),
    ("/treeview.js", SCRIPT, include_str!("assets/treeview.js")),
    ("/outline.js", SCRIPT, include_str!("assets/outline.js")),
    ("/branch.js", SCRIPT, include_str!("assets/branch.js")),
    ("/previews.js", SCRIPT, include_str!("assets/previews.js")),
    ("/node.js", SCRIPT, include_str!("assets/node.js")),
    ("/json.js", SCRIPT, include_str!("assets/json.js")),
    ("/value.js", SCRIPT, include_str!("assets/value.js")),
    ("/yaml.js", SCRIPT, include_str!("assets/yaml.js")),
    ("/actions.js", SCRIPT, include_str!("assets/actions.js")),
    ("/editor.js", SCRIPT, include_str!("assets/editor.js")),
    ("/diff.js", SCRIPT, include_str!("assets/diff.js")),
    ("/search.js", SCRIPT, include_str!("assets/search.js")),
    ("/sizes.js", SCRIPT, include_str!("assets/sizes.js")),
    ("/history.js", SCRIPT, include_str!("assets/history.js")),
    ("/services.js", SCRIPT, include_str!("assets/services.js")),
    ("/balancing.js", SCRIPT, include_str!("assets/balancing.js")),
    ("/locks.js", SCRIPT, include_str!("assets/locks.js")),
    ("/sessions.js", SCRIPT, include_str!("assets/sessions.js")),
    ("/activity.js", SCRIPT, include_str!("assets/activity.js")),
    ("/configuration.js", SCRIPT, include_str!("assets/configuration.js")),
];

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
