//! The web console: a single-page application and the JSON API that it calls.
//!
//! - [`guard`]: host, write and cross-site checks for every request, and security headers;
//! - [`live`]: streams a route's response as server-sent events;
//! - [`assets`]: the embedded HTML, CSS and JavaScript;
//! - [`asking`]: the caller's identity, query parsing and error responses; [`logins`]: password logins;
//! - [`cluster`] and [`samples`]: the Cluster page and its charts;
//! - [`tree`], [`changes`] and [`history`]: a node's contents, writes and recent changes;
//! - [`walk`]: subtree traversal, used by [`search`] and by the export in [`copies`];
//! - [`services`] with [`rings`], [`locks`], [`sessions`] and [`configuration`]: the other pages.
//!
//! As in the gRPC frontend, a caller is identified by its address, certificate and login, and ACLs and roles
//! authorize every read and write. Values are sent as JSON or plain text, and the page inserts them as text,
//! never as HTML.

pub mod asking;
pub mod assets;
pub mod changes;
pub mod cluster;
pub mod configuration;
pub mod copies;
pub mod guard;
pub mod history;
pub mod live;
pub mod locks;
pub mod logins;
pub mod rings;
pub mod samples;
pub mod search;
pub mod services;
pub mod sessions;
pub mod tree;
pub mod walk;

use std::sync::{Arc, OnceLock};

use axum::body::to_bytes;
use axum::extract::connect_info::Connected;
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::serve::IncomingStream;
use axum::{Router, middleware};

use self::asking::{Call, Nothing};
use self::guard::Guard;
use self::logins::Logins;
use self::samples::Samples;
use crate::Backend;
use crate::administration::Administration;
use crate::hosts::Hosts;
use quorate_coordination::auth::Authenticator;
use quorate_transport::listener::Arrivals;
use quorate_transport::peer::PeerSwitch;
use quorate_transport::security::socket::Caller;

/// The maximum size of a request body. It must fit a subtree import, which is a single request.
const BODY_BYTES_MAX: usize = 8 << 20;

/// The state shared by all console requests.
#[derive(Clone, Debug)]
pub struct Door {
    /// The member's components. Unset until the member has joined its cluster.
    pub inside: Arc<OnceLock<Inside>>,
    /// Reports what the member is waiting for before it has joined its cluster.
    pub switch: PeerSwitch,
    /// The active password logins.
    pub logins: Logins,
    /// Whether `console_writes` is set.
    pub may_write: bool,
    /// Recent throughput and latency samples for the charts.
    pub samples: Samples,
}

/// The components that become available once the member has joined its cluster.
#[derive(Clone, Debug)]
pub struct Inside {
    /// Serves reads, writes and administrative requests.
    pub backend: Backend,
    /// Derives a caller's identities from its connection and credentials.
    pub authenticator: Authenticator,
    /// Checks roles for administrative requests, such as listing members or sessions.
    pub administration: Administration,
}

/// The client's address and TLS details for one connection.
#[derive(Clone, Debug, Default)]
pub struct Arrival {
    caller: Caller,
    /// Whether the connection is encrypted or comes from a loopback address.
    is_private: bool,
}

impl Connected<IncomingStream<'_, Arrivals>> for Arrival {
    fn connect_info(stream: IncomingStream<'_, Arrivals>) -> Arrival {
        let caller = stream.io().caller().clone();
        let is_local = caller.address.is_some_and(|address| address.ip().to_canonical().is_loopback());
        Arrival { is_private: is_local || stream.io().is_encrypted(), caller }
    }
}

/// Serves the console until the future is dropped.
pub async fn serve(arrivals: Arrivals, hosts: Hosts, door: Door) {
    let guard = Guard { hosts, may_write: door.may_write };
    let sampling = door.samples.clone().run(door.inside.clone());
    let router = Router::new()
        .fallback(answer)
        .with_state(door)
        .layer(middleware::from_fn(live::live))
        .layer(middleware::from_fn_with_state(guard, guard::guard));
    let service = router.into_make_service_with_connect_info::<Arrival>();
    tokio::select! {
        served = axum::serve(arrivals, service) => {
            if let Err(error) = served {
                tracing::error!(%error, "console listener failed");
            }
        }
        () = sampling => {}
    }
}

async fn answer(State(door): State<Door>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let Ok(body) = to_bytes(body, BODY_BYTES_MAX).await else {
        let why = format!("request body exceeds {} MiB: use the quorate CLI instead\n", BODY_BYTES_MAX >> 20);
        return (StatusCode::PAYLOAD_TOO_LARGE, why).into_response();
    };
    let call = Call { door, head, body };
    let method = if call.head.method == Method::HEAD { Method::GET } else { call.head.method.clone() };
    let place = call.head.uri.path().to_owned();
    let answering = match (method.as_str(), place.as_str()) {
        ("GET", "/api/me") => {
            let door = call.door.clone();
            call.look(|visitor, _: Nothing| logins::me(visitor, door))
        }
        ("POST", logins::PLACE) => {
            let door = call.door.clone();
            call.change(|visitor, _: Nothing, credential| logins::enter(visitor, door, credential))
        }
        ("DELETE", logins::PLACE) => return logins::leave(&call.door, &call.head.headers).into_response(),
        ("GET", "/api/cluster") => call.look(cluster::cluster),
        ("GET", "/api/samples") => {
            let samples = call.door.samples.clone();
            call.look(|visitor, _: Nothing| samples::samples(visitor, samples))
        }
        ("POST", "/api/leader") => call.look(cluster::transfer),
        ("GET", "/api/upgrade") => call.look(cluster::look_at_upgrade),
        ("POST", "/api/upgrade") => call.look(cluster::upgrade),
        ("GET", "/api/children") => call.look(tree::children),
        ("GET", "/api/node") => call.look(tree::node),
        ("POST", "/api/node") => call.change(changes::create),
        ("DELETE", "/api/node") => call.look(changes::delete),
        ("GET", "/api/value") => call.look(tree::value),
        ("PUT", "/api/value") => call.change(changes::set),
        ("GET", "/api/watchers") => call.look(tree::watchers),
        ("GET", "/api/history") => call.look(history::history),
        ("GET", "/api/search") => call.look(search::search),
        ("GET", "/api/subtree") => call.look(copies::export),
        ("POST", "/api/subtree") => call.change(copies::import),
        ("GET", "/api/services") => call.look(services::services),
        ("GET", "/api/service") => call.look(services::service),
        ("PUT", "/api/mode") => call.look(services::set_mode),
        ("PUT", "/api/weight") => call.look(services::set_weight),
        ("PUT", "/api/policy") => call.change(services::set_policy),
        ("GET", "/api/ring") => call.look(rings::picture),
        ("GET", "/api/owner") => call.look(rings::owner),
        ("GET", "/api/moves") => call.look(rings::moves),
        ("GET", "/api/locks") => call.look(locks::locks),
        ("GET", "/api/lock") => call.look(locks::lock),
        ("GET", "/api/sessions") => call.look(sessions::sessions),
        ("GET", "/api/session") => call.look(sessions::session),
        ("DELETE", "/api/session") => call.look(sessions::end),
        ("GET", "/api/settings") => call.look(configuration::settings),
        ("GET", "/api/setting") => call.look(configuration::setting),
        ("PUT", "/api/setting") => call.change(configuration::put),
        ("POST", "/api/rollback") => call.look(configuration::roll_back),
        _ => return assets::asset(&call.head.uri),
    };
    answering.await
}
