//! The web console: a single-page application and the JSON API that it calls.
//!
//! - [`guard`]: host, write and cross-site checks for every request, and security headers;
//! - [`assets`]: the embedded HTML, CSS and JavaScript;
//! - [`request`]: the caller's identity, query parsing and error responses; [`logins`]: password logins;
//! - [`cluster`] and [`samples`]: the Cluster page and its charts;
//! - [`tree`], [`decoded`], [`writes`] and [`history`]: a node's contents, writes and recent changes;
//! - [`search`], [`sizes`] and [`subtree`]: what reads or writes a whole subtree;
//! - [`services`] with [`rings`], [`locks`], [`sessions`], [`activity`] and [`configuration`]: the other pages.
//!
//! As in the gRPC frontend, a caller is identified by its address, certificate and login, and ACLs and roles
//! authorize every read and write. Values are sent as JSON or plain text, and the page inserts them as text,
//! never as HTML.
//!
//! The page polls what it shows. A response that a dialog shows has a field `seen`, which the write sends back, and
//! which is derived from zxids. The write fails if it no longer holds.

pub mod activity;
pub mod assets;
pub mod cluster;
pub mod configuration;
pub mod decoded;
pub mod guard;
pub mod history;
pub mod locks;
pub mod logins;
pub mod request;
pub mod rings;
pub mod samples;
pub mod search;
pub mod services;
pub mod sessions;
pub mod sizes;
pub mod subtree;
pub mod tree;
pub mod writes;

use std::sync::{Arc, OnceLock};

use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::{Router, middleware};
use quorate_coordination::auth::Authenticator;
use quorate_frontends::Backend;
use quorate_frontends::administration::Administration;
use quorate_frontends::hosts::AllowedHosts;
use quorate_transport::http_server::{self, HEADERS_TIMEOUT, HeaderCase};
use quorate_transport::listener::Listener;
use quorate_transport::peer::PeerSwitch;
use quorate_transport::security::socket::{Caller, Socket};

use self::activity::Polls;
use self::guard::Guard;
use self::logins::Logins;
use self::request::{ApiRequest, NoQuery};
use self::samples::Samples;

/// The maximum size of a request body, in bytes. It is large because a subtree import sends the whole file in
/// one request.
const BODY_BYTES_MAX: usize = 8 << 20;

/// The state shared by all console requests.
#[derive(Clone, Debug)]
pub struct ConsoleFrontend {
    /// The member's components. Unset until the member has joined its cluster.
    pub components: Arc<OnceLock<ConsoleComponents>>,
    /// Provides the startup status text, which says what this member is still waiting for in order to join
    /// its cluster.
    pub switch: PeerSwitch,
    /// The active password logins.
    pub logins: Logins,
    /// The `cluster_name` setting.
    pub cluster_name: Arc<str>,
    /// Whether `console_writes` is set.
    pub may_write: bool,
    /// Recent throughput and latency samples for the charts.
    pub samples: Samples,
    /// What the polls of all open pages share.
    pub polls: Polls,
}

/// The components that become available once the member has joined its cluster.
#[derive(Clone, Debug)]
pub struct ConsoleComponents {
    /// Serves reads, writes and administrative requests.
    pub backend: Backend,
    /// Derives a caller's identities from its connection and credentials.
    pub authenticator: Authenticator,
    /// Checks roles for administrative requests, such as listing members or sessions.
    pub administration: Administration,
}

/// Serves the console until the future is dropped.
pub async fn serve(listener: Listener, hosts: AllowedHosts, frontend: ConsoleFrontend) {
    let guard = Guard { hosts, may_write: frontend.may_write };
    let sampling = frontend.samples.clone().run(frontend.components.clone());
    let router = Router::new()
        .fallback(route)
        .with_state(frontend)
        .layer(middleware::from_fn_with_state(guard, guard::guard));
    let caller = |socket: &Socket| socket.caller().clone();
    tokio::select! {
        () = http_server::serve(listener, router, HEADERS_TIMEOUT, HeaderCase::Lower, caller) => {}
        () = sampling => {}
    }
}

async fn route(State(frontend): State<ConsoleFrontend>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    // Charge the body to its client before receiving it. A body of unknown length may have the maximum.
    let length = axum::body::HttpBody::size_hint(&body).upper().and_then(|bytes| usize::try_from(bytes).ok());
    let connection = head.extensions.get::<axum::extract::ConnectInfo<Caller>>();
    let client = connection.and_then(|connection| connection.payer());
    let budget = frontend.components.get().map(|components| components.backend.coordinator.request_budget());
    let mut charge = budget.map(|budget| budget.charge(client));
    if let Some(charge) = &mut charge
        && let Err(error) = charge.add(length.unwrap_or(usize::MAX).min(BODY_BYTES_MAX))
    {
        return request::ApiError::from(error).into_response();
    }
    let Ok(body) = to_bytes(body, BODY_BYTES_MAX).await else {
        let message =
            format!("request body exceeds {} MiB: use the quorate CLI instead\n", BODY_BYTES_MAX >> 20);
        return (StatusCode::PAYLOAD_TOO_LARGE, message).into_response();
    };
    let call = ApiRequest { frontend, head, body };
    let method = if call.head.method == Method::HEAD { Method::GET } else { call.head.method.clone() };
    let path = call.head.uri.path().to_owned();
    let response = match (method.as_str(), path.as_str()) {
        ("GET", "/api/me") => call.handle(logins::me),
        ("POST", logins::ROUTE) => {
            let headers = call.head.headers.clone();
            call.handle_with_body(|principal, _: NoQuery, body| logins::log_in(principal, headers, body))
        }
        ("DELETE", logins::ROUTE) => {
            return logins::log_out(&call.frontend, &call.head.headers).into_response();
        }
        ("GET", "/api/cluster") => call.handle(cluster::cluster),
        ("GET", "/api/samples") => call.handle(samples::samples),
        ("POST", "/api/leader") => call.handle(cluster::transfer),
        ("GET", "/api/upgrade") => call.handle(cluster::check_upgrade),
        ("POST", "/api/upgrade") => call.handle(cluster::upgrade),
        ("GET", "/api/children") => call.handle(tree::children),
        ("GET", "/api/node") => call.handle(tree::node),
        ("POST", "/api/node") => call.handle_with_body(writes::create),
        ("GET", "/api/deletion") => call.handle(writes::preview_deletion),
        ("DELETE", "/api/node") => call.handle(writes::delete),
        ("GET", "/api/value") => call.handle(tree::value),
        ("PUT", "/api/value") => call.handle_with_body(writes::set),
        ("GET", "/api/decoded") => call.handle(decoded::decoded),
        ("GET", "/api/watchers") => call.handle(tree::watchers),
        ("GET", "/api/history") => call.handle(history::history),
        ("GET", "/api/search") => call.handle(search::search),
        ("GET", "/api/sizes") => call.handle(sizes::sizes),
        ("GET", "/api/subtree") => call.handle(subtree::export),
        ("POST", "/api/subtree") => call.handle_with_body(subtree::import),
        ("GET", "/api/services") => call.handle(services::services),
        ("GET", "/api/service") => call.handle(services::service),
        ("PUT", "/api/mode") => call.handle(services::set_mode),
        ("PUT", "/api/weight") => call.handle(services::set_weight),
        ("PUT", "/api/policy") => call.handle_with_body(services::set_policy),
        ("GET", "/api/ring") => call.handle(rings::picture),
        ("GET", "/api/owner") => call.handle(rings::owner),
        ("GET", "/api/moves") => call.handle(rings::moves),
        ("GET", "/api/locks") => call.handle(locks::locks),
        ("GET", "/api/lock") => call.handle(locks::lock),
        ("GET", "/api/sessions") => call.handle(sessions::sessions),
        ("GET", "/api/session") => call.handle(sessions::session),
        ("DELETE", "/api/session") => call.handle(sessions::close),
        ("GET", "/api/events") => call.handle(activity::events),
        ("GET", "/api/top") => call.handle(activity::top),
        ("GET", "/api/settings") => call.handle(configuration::settings),
        ("GET", "/api/setting") => call.handle(configuration::setting),
        ("PUT", "/api/setting") => call.handle_with_body(configuration::put),
        ("POST", "/api/rollback") => call.handle(configuration::roll_back),
        _ => return assets::asset(&call.head.uri),
    };
    response.await
}
