//! Password logins. A user with a client certificate does not need to log in.
//!
//! Logins are stored in this member's memory, and end after an idle timeout or when the member stops. The
//! browser keeps the login's key in an `HttpOnly` cookie.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use parking_lot::Mutex;
use quorate_coordination::serving::Serving;
use quorate_core::access::acl::Identity;
use quorate_core::access::roles::Role;
use quorate_core::error::{Error, ErrorKind};
use quorate_runtime::environment::Environment;
use serde_json::json;
use tokio::time::Instant;

use crate::ConsoleFrontend;
use crate::request::{ApiError, JsonResult, NoQuery, Principal};

/// The route for logging in (`POST`) and out (`DELETE`).
pub const ROUTE: &str = "/api/login";
const COOKIE: &str = "quorate-console";
/// The maximum number of active logins. At the limit, a new login evicts the least recently used one.
const LOGINS_MAX: usize = 1000;
/// A login expires after being unused for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(12 * 3600);
/// Pages say that they are not current if the member's data may be older than this.
const DATA_AGE_MAX: Duration = Duration::from_secs(2);

/// The active logins on this member, by cookie key.
#[derive(Clone, Debug)]
pub struct Logins {
    environment: Environment,
    by_key: Arc<Mutex<HashMap<String, Login>>>,
}

#[derive(Debug)]
struct Login {
    identities: Vec<Identity>,
    used: Instant,
}

impl Logins {
    /// Creates an empty login table.
    pub fn new(environment: Environment) -> Logins {
        Logins { environment, by_key: Arc::default() }
    }

    /// Returns the identities of the login in the request's cookie, and resets its idle timeout. Returns `None`
    /// without a cookie, and `Some(None)` if the login has ended.
    pub fn of(&self, headers: &HeaderMap) -> Option<Option<Vec<Identity>>> {
        let mut by_key = self.by_key.lock();
        let login = by_key.get_mut(key_in(headers)?).filter(|login| login.used.elapsed() < IDLE_TIMEOUT);
        Some(login.map(|login| {
            login.used = Instant::now();
            login.identities.clone()
        }))
    }

    fn add(&self, identities: Vec<Identity>) -> String {
        let now = Instant::now();
        let mut by_key = self.by_key.lock();
        by_key.retain(|_, login| now.duration_since(login.used) < IDLE_TIMEOUT);
        if by_key.len() >= LOGINS_MAX
            && let Some(oldest) =
                by_key.iter().min_by_key(|(_, login)| login.used).map(|(key, _)| key.clone())
        {
            by_key.remove(&oldest);
        }
        let key = format!("{:032x}", u128::from_be_bytes(self.environment.entropy()));
        by_key.insert(key.clone(), Login { identities, used: now });
        key
    }

    fn remove(&self, headers: &HeaderMap) {
        if let Some(key) = key_in(headers) {
            self.by_key.lock().remove(key);
        }
    }
}

/// Returns the cookie's name. It has the port, because a browser shares cookies among all ports of a host.
fn cookie_name(headers: &HeaderMap) -> String {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let port = host.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    port.map_or(COOKIE.into(), |port| format!("{COOKIE}-{port}"))
}

fn key_in(headers: &HeaderMap) -> Option<&str> {
    let name = cookie_name(headers);
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|cookies| cookies.to_str().ok());
    cookies
        .flat_map(|cookies| cookies.split("; "))
        .find_map(|cookie| cookie.strip_prefix(&name)?.strip_prefix('='))
}

/// Returns the caller's identities and rights, and why this member's data may be out of date.
pub async fn me(principal: Principal, _: NoQuery) -> JsonResult {
    let availability = principal.coordinator().availability();
    let stale = match availability.serving() {
        Serving::Stale(reason) => Some(reason.to_string()),
        Serving::Current => availability
            .data_age()
            .filter(|age| *age > DATA_AGE_MAX)
            .map(|age| format!("no quorum has confirmed the member's data for {} s", age.as_secs())),
    };
    let acts_as = |role| principal.coordinator().authorizer().acts_as(role, &principal.identities);
    Ok(Json(json!({
        "names": principal.names(),
        "is_logged_in": principal.login == Some(Ok(())),
        "login_ended": principal.login.clone().and_then(Result::err),
        "is_reader": acts_as(Role::Reader),
        "is_operator": acts_as(Role::Operator),
        "may_write": principal.frontend.may_write,
        "may_log_in": principal.is_secure,
        "cluster_name": *principal.frontend.cluster_name,
        "stale": stale,
    })))
}

/// An empty response that sets a cookie.
type CookieResponse = (StatusCode, [(HeaderName, String); 1]);

/// Logs in with the credential in the request body, and sets the login cookie. The credential is a token or
/// `name:password`.
///
/// A `name:password` whose name is not a user's is a ZooKeeper `digest` credential, which is never verified.
pub async fn log_in(
    principal: Principal,
    headers: HeaderMap,
    credential: Bytes,
) -> Result<CookieResponse, ApiError> {
    if !principal.is_secure {
        let message =
            "password login requires HTTPS or a connection from localhost; see docs/operate/console.md";
        return Err(Error::new(ErrorKind::AuthFailed, message).into());
    }
    let key = principal.frontend.logins.add(principal.authenticate(&credential).await?);
    Ok(set_cookie(&format!("{}={key}", cookie_name(&headers))))
}

/// Ends the request's login and clears its cookie.
pub fn log_out(frontend: &ConsoleFrontend, headers: &HeaderMap) -> CookieResponse {
    frontend.logins.remove(headers);
    set_cookie(&format!("{}=; Max-Age=0", cookie_name(headers)))
}

fn set_cookie(cookie: &str) -> CookieResponse {
    (StatusCode::NO_CONTENT, [(header::SET_COOKIE, format!("{cookie}; Path=/; HttpOnly; SameSite=Strict"))])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(cookie: &str) -> HeaderMap {
        [(header::COOKIE, cookie.parse().expect("the cookie is a valid header value"))].into_iter().collect()
    }

    #[tokio::test(start_paused = true)]
    async fn logins_expire_when_idle_and_are_limited_in_number() {
        let logins = Logins::new(Environment::system());
        let ann = Identity { scheme: "digest".into(), id: "ann".into() };
        let key = logins.add(vec![ann.clone()]);
        let cookies = with(&format!("theme=dark; {COOKIE}={key}"));
        assert_eq!(logins.of(&cookies), Some(Some(vec![ann])));
        assert_eq!(logins.of(&with(&format!("{COOKIE}={}", "0".repeat(32)))), Some(None));
        tokio::time::advance(IDLE_TIMEOUT - Duration::from_secs(1)).await;
        assert!(logins.of(&cookies).flatten().is_some(), "the login is valid until the idle timeout");
        for _ in 1..LOGINS_MAX {
            logins.add(Vec::new());
        }
        assert!(logins.of(&cookies).flatten().is_some());
        tokio::time::advance(Duration::from_secs(1)).await;
        logins.of(&cookies);
        logins.add(Vec::new());
        assert_eq!(logins.by_key.lock().len(), LOGINS_MAX);
        assert!(logins.of(&cookies).flatten().is_some(), "a recently used login is not evicted");
        tokio::time::advance(IDLE_TIMEOUT).await;
        assert_eq!(logins.of(&cookies), Some(None));
    }
}
