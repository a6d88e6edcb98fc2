//! The web console: pages for people, and the JSON that these ask for.
//!
//! - [`guard`]: what holds for every request: by which name it asks, whether it may change anything, and what a browser may
//!   do with the answer;
//! - [`live`]: answers that follow what they tell of;
//! - [`assets`]: page, styles and scripts, which are part of the program;
//! - [`asking`]: who asks, for what, and how a refusal looks; [`logins`]: by name and password;
//! - [`cluster`], with [`samples`]: the members;
//! - [`tree`]: a node; [`changes`]: its changes; [`history`]: its earlier values; [`walk`]: what is below it, for [`search`] and
//!   [`copies`];
//! - [`services`], with [`rings`]; [`locks`]; [`sessions`]; [`configuration`]: a page each.
//!
//! A caller is who its address, certificate and login prove, as at the gRPC door, and ACLs and roles judge each read and each
//! change. All values leave as JSON or plain text, and the page puts them in as text.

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

/// Bytes that a change may bring: the page sends a subtree in one piece.
const BODY_BYTES_MAX: usize = 8 << 20;

/// What the console shows.
#[derive(Clone, Debug)]
pub struct Door {
    /// Empty until the member is part of its cluster.
    pub inside: Arc<OnceLock<Inside>>,
    /// Says for whom the member waits until then.
    pub switch: PeerSwitch,
    /// Who has said name and password.
    pub logins: Logins,
    /// Whether people may change things here.
    pub may_write: bool,
    /// How busy the cluster was.
    pub samples: Samples,
}

/// A member that is part of its cluster.
#[derive(Clone, Debug)]
pub struct Inside {
    /// Serves the reads.
    pub backend: Backend,
    /// Says who a caller is.
    pub authenticator: Authenticator,
    /// Says who may see the members and the sessions.
    pub administration: Administration,
}

/// Who is at the other end of a connection.
#[derive(Clone, Debug, Default)]
pub struct Arrival {
    caller: Caller,
    /// Whether it is encrypted, or does not leave this machine.
    is_private: bool,
}

impl Connected<IncomingStream<'_, Arrivals>> for Arrival {
    fn connect_info(stream: IncomingStream<'_, Arrivals>) -> Arrival {
        let caller = stream.io().caller().clone();
        let is_local = caller.address.is_some_and(|address| address.ip().to_canonical().is_loopback());
        Arrival { is_private: is_local || stream.io().is_encrypted(), caller }
    }
}

/// Serves until the future is dropped.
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
                tracing::error!(%error, "the console's port has closed");
            }
        }
        () = sampling => {}
    }
}

async fn answer(State(door): State<Door>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let Ok(body) = to_bytes(body, BODY_BYTES_MAX).await else {
        let why = format!("more than {} MiB: take the command line\n", BODY_BYTES_MAX >> 20);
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
