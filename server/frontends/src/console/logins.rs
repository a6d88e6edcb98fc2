//! Password logins. A user with a client certificate does not need to log in.
//!
//! Logins are stored in this member's memory, and end after an idle timeout or when the member stops. The
//! browser keeps the login's key in an `HttpOnly` cookie.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use quorate_core::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use serde::Serialize;
use tokio::time::Instant;

use super::Door;
use super::asking::{Answer, Refusal, Visitor};
use quorate_runtime::environment::Environment;

/// The route for logging in (`POST`) and out (`DELETE`).
pub const PLACE: &str = "/api/login";
const COOKIE: &str = "quorate-console";
/// The maximum number of logins. A further login evicts the least recently used one.
const LOGINS_MAX: usize = 1000;
/// A login expires after being unused for this long.
const UNUSED: Duration = Duration::from_secs(12 * 3600);

/// The active logins on this member, by cookie key.
#[derive(Clone, Debug)]
pub struct Logins {
    environment: Environment,
    known: Arc<Mutex<HashMap<String, Login>>>,
}

#[derive(Debug)]
struct Login {
    identities: Vec<Identity>,
    used: Instant,
}

impl Logins {
    /// Creates an empty login table.
    pub fn new(environment: Environment) -> Logins {
        Logins { environment, known: Arc::default() }
    }

    /// Returns the identities of the login in the request's cookie, if any, and resets its idle timeout.
    pub fn of(&self, headers: &HeaderMap) -> Vec<Identity> {
        let now = Instant::now();
        let mut known = self.lock();
        let login = key_in(headers).and_then(|key| known.get_mut(key));
        let Some(login) = login.filter(|login| now.duration_since(login.used) < UNUSED) else {
            return Vec::new();
        };
        login.used = now;
        login.identities.clone()
    }

    fn add(&self, identities: Vec<Identity>) -> String {
        let now = Instant::now();
        let mut known = self.lock();
        known.retain(|_, login| now.duration_since(login.used) < UNUSED);
        if known.len() >= LOGINS_MAX
            && let Some(oldest) = known.iter().min_by_key(|(_, login)| login.used).map(|(key, _)| key.clone())
        {
            known.remove(&oldest);
        }
        let key = format!("{:032x}", u128::from_be_bytes(self.environment.entropy()));
        known.insert(key.clone(), Login { identities, used: now });
        key
    }

    fn remove(&self, headers: &HeaderMap) {
        if let Some(key) = key_in(headers) {
            self.lock().remove(key);
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Login>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn key_in(headers: &HeaderMap) -> Option<&str> {
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|cookies| cookies.to_str().ok());
    cookies
        .flat_map(|cookies| cookies.split("; "))
        .find_map(|cookie| cookie.strip_prefix(COOKIE)?.strip_prefix('='))
}

/// The response of `GET /api/me`: the caller's identities and the features available to it.
#[derive(Debug, Serialize)]
pub struct MeJson {
    /// The caller's identities as `scheme:id`.
    names: Vec<String>,
    /// Whether this console allows writes.
    may_write: bool,
    /// Whether this connection is secure enough to send a password.
    may_log_in: bool,
}

/// Returns the caller's identities and whether it may write and log in.
pub async fn me(visitor: Visitor, door: Door) -> Answer<MeJson> {
    Ok(Json(MeJson { names: visitor.names(), may_write: door.may_write, may_log_in: visitor.is_private }))
}

/// An empty response that sets a cookie.
type Greeting = (StatusCode, [(HeaderName, String); 1]);

/// Logs in with a `name:password` body. As in ZooKeeper's `digest` scheme, there is no account list: a wrong
/// password yields a different identity, which has no permissions.
pub async fn enter(visitor: Visitor, door: Door, credential: Bytes) -> Result<Greeting, Refusal> {
    if !visitor.is_private {
        let why = "password login requires HTTPS or a connection from localhost; see docs/console.md";
        return Err(Error::new(ErrorKind::AuthFailed, why).into());
    }
    let key = door.logins.add(visitor.prove(&credential)?);
    Ok(greeting(&format!("{COOKIE}={key}")))
}

/// Ends the request's login and clears its cookie.
pub fn leave(door: &Door, headers: &HeaderMap) -> Greeting {
    door.logins.remove(headers);
    greeting(&format!("{COOKIE}=; Max-Age=0"))
}

fn greeting(cookie: &str) -> Greeting {
    (StatusCode::NO_CONTENT, [(header::SET_COOKIE, format!("{cookie}; Path=/; HttpOnly; SameSite=Strict"))])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(cookie: &str) -> HeaderMap {
        [(header::COOKIE, cookie.parse().expect("the cookie is a valid header value"))].into_iter().collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_login_ends_by_itself_and_there_are_not_too_many() {
        let logins = Logins::new(Environment::system());
        let ann = Identity { scheme: "digest".into(), id: "ann".into() };
        let key = logins.add(vec![ann.clone()]);
        let cookies = with(&format!("theme=dark; {COOKIE}={key}"));
        assert_eq!(logins.of(&cookies), [ann]);
        assert_eq!(logins.of(&with(&format!("{COOKIE}={}", "0".repeat(32)))), []);
        tokio::time::advance(UNUSED - Duration::from_secs(1)).await;
        assert_eq!(logins.of(&cookies).len(), 1, "the login is valid until the idle timeout");
        for _ in 1..LOGINS_MAX {
            logins.add(Vec::new());
        }
        assert_eq!(logins.of(&cookies).len(), 1);
        tokio::time::advance(Duration::from_secs(1)).await;
        logins.of(&cookies);
        logins.add(Vec::new());
        assert_eq!(logins.lock().len(), LOGINS_MAX);
        assert_eq!(logins.of(&cookies).len(), 1, "a recently used login is not evicted");
        tokio::time::advance(UNUSED).await;
        assert_eq!(logins.of(&cookies), []);
    }
}
