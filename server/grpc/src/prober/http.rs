//! HTTP/1.1 health checks.
//!
//! They do not use hyper's client, which rejects responses and paths that checks have always accepted. See
//! docs/internals/decisions/0037-own-http-prober.md.

use std::time::Duration;

use quorate_core::registry::instance::TEXT_BYTES_MAX;
use quorate_core::registry::{HttpProbe, ProbeTls};
use quorate_discovery::checks::ProbeResult;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use url::{Position, Url};

use super::{Host, NetworkProber, host_of};

/// Maximum size of a response's head.
const HEAD_BYTES_MAX: usize = 32 * 1024;
/// Maximum number of redirects that one check follows.
const REDIRECTS_MAX: usize = 10;
/// How much of a failed response is read to find the start of its body.
const EXCERPT_BYTES: u64 = 4096;
/// How long a probe waits for that.
const EXCERPT_TIMEOUT: Duration = Duration::from_millis(100);
/// The headers that are not sent to another host after a redirect.
const CREDENTIALS: [&str; 2] = ["authorization", "cookie"];

/// The target of a health check's HTTP request.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Location {
    /// The host to connect to.
    host: String,
    is_tls: bool,
    port: u16,
    /// The value of the `Host` header.
    authority: String,
    path: String,
}

/// Sends the probe's request, and follows redirects if the probe allows that.
pub(super) async fn probe(
    prober: &NetworkProber,
    mut host: Host<'_>,
    http: &HttpProbe,
    tls: Option<&ProbeTls>,
    permit_timeout: Duration,
) -> Result<ProbeResult, String> {
    let authority = http.header("host").unwrap_or(host.address).to_owned();
    let mut at = Location {
        host: host_of(host.address).into(),
        is_tls: tls.is_some(),
        port: host.port,
        authority,
        path: http.path.clone(),
    };
    let (mut http, mut settings) = (http.clone(), tls.cloned().unwrap_or_default());
    for _ in 0..=REDIRECTS_MAX {
        let mut stream =
            host.connect(at.port, at.is_tls.then_some(&settings), &at.authority, b"http/1.1").await?;
        stream.write_all(request(&http, &at).as_bytes()).await.map_err(|error| error.to_string())?;
        stream.flush().await.map_err(|error| error.to_string())?;
        let mut received = Vec::with_capacity(1024);
        let (status, location) = read_head(&mut stream, &mut received).await?;
        let mut response = format!("HTTP {status}");
        match (status, location) {
            _ if http.accepts(status) => return Ok(ProbeResult::Healthy(response)),
            (301..=303 | 307 | 308, Some(location)) if http.follows_redirects => {
                if status <= 303 && http.method != "HEAD" {
                    (http.method, http.body) = (String::new(), String::new());
                }
                let may_leave = http.emulates_consul && prober.targets.allow_anywhere(&http);
                let Some(next) = follow(&at, &location).filter(|next| next.host == at.host || may_leave)
                else {
                    return Ok(ProbeResult::Unhealthy(format!(
                        "{response} redirects to another host: {location}"
                    )));
                };
                if next.host != at.host {
                    let address = if next.host.contains(':') {
                        format!("[{}]:0", next.host)
                    } else {
                        format!("{}:0", next.host)
                    };
                    let Some(found) = prober.resolve(&address, permit_timeout).await else {
                        return Ok(ProbeResult::Skipped);
                    };
                    host.allowed = prober.filter_allowed(found)?;
                    http.headers
                        .retain(|(name, _)| !CREDENTIALS.contains(&name.to_ascii_lowercase().as_str()));
                    settings.server_name.clear();
                }
                at = next;
            }
            _ => {
                if http.emulates_consul {
                    // The status decides the result, even if the body is slow or broken.
                    let _ =
                        timeout(EXCERPT_TIMEOUT, stream.take(EXCERPT_BYTES).read_to_end(&mut received)).await;
                    response.extend(body_excerpt(&received).map(|body| format!(": {body}")));
                }
                return Ok(if status == 429 {
                    ProbeResult::Degraded(response)
                } else {
                    ProbeResult::Unhealthy(response)
                });
            }
        }
    }
    Ok(ProbeResult::Unhealthy(format!("more than {REDIRECTS_MAX} redirects")))
}

/// Returns the start of a response's body, unless it is empty. Of a chunked body, it returns the first chunk.
fn body_excerpt(response: &[u8]) -> Option<String> {
    let mut headers = [httparse::EMPTY_HEADER; 128];
    let mut head = httparse::Response::new(&mut headers);
    let Ok(httparse::Status::Complete(length)) = head.parse(response) else { return None };
    let mut body = &response[length..];
    if head.headers.iter().any(|header| header.name.eq_ignore_ascii_case("transfer-encoding")) {
        let Ok(httparse::Status::Complete((start, size))) = httparse::parse_chunk_size(body) else {
            return None;
        };
        body = &body[start..];
        body = body.get(..usize::try_from(size).ok()?).unwrap_or(body);
    }
    (!body.is_empty()).then(|| String::from_utf8_lossy(&body[..body.len().min(TEXT_BYTES_MAX)]).into_owned())
}

fn request(http: &HttpProbe, at: &Location) -> String {
    let method = if http.method.is_empty() { "GET" } else { &http.method };
    let mut head = format!("{method} {} HTTP/1.1\r\nHost: {}\r\n", at.path, at.authority);
    let defaults: &[_] = match http.emulates_consul {
        true => &[("User-Agent", "Consul Health Check"), ("Accept", "text/plain, text/*, */*")],
        false => &[("User-Agent", "quorate")],
    };
    for (name, value) in
        [("Connection", "close")].iter().chain(defaults).filter(|(name, _)| http.header(name).is_none())
    {
        head += &format!("{name}: {value}\r\n");
    }
    for (name, value) in http.headers.iter().filter(|(name, _)| !name.eq_ignore_ascii_case("host")) {
        head += &format!("{name}: {value}\r\n");
    }
    if ["POST", "PUT", "PATCH"].contains(&method) || !http.body.is_empty() {
        head += &format!("Content-Length: {}\r\n", http.body.len());
    }
    format!("{head}\r\n{}", http.body)
}

/// Returns the status of the first final response, and the `Location` header of a redirect.
async fn read_head(
    stream: &mut (impl AsyncRead + Unpin),
    received: &mut Vec<u8>,
) -> Result<(u16, Option<String>), String> {
    let mut stream = stream.take(HEAD_BYTES_MAX as u64);
    loop {
        let is_over = stream.read_buf(received).await.map_err(|error| error.to_string())? == 0;
        let mut rest = &received[..];
        loop {
            let mut headers = [httparse::EMPTY_HEADER; 128];
            let mut response = httparse::Response::new(&mut headers);
            let parsed = response.parse(rest);
            match (response.code, parsed) {
                (Some(100..=199), Ok(httparse::Status::Complete(length))) => rest = &rest[length..],
                (Some(status @ 300..=399), Ok(httparse::Status::Complete(_))) => {
                    let location =
                        response.headers.iter().find(|header| header.name.eq_ignore_ascii_case("location"));
                    return Ok((
                        status,
                        location.map(|header| String::from_utf8_lossy(header.value).into_owned()),
                    ));
                }
                (Some(300..=399), Ok(httparse::Status::Partial)) if !is_over => break,
                // Once the status line is complete, missing or malformed headers do not matter.
                (Some(status @ 200..), _) if response.reason.is_some() => return Ok((status, None)),
                (_, Ok(httparse::Status::Partial)) if !is_over => break,
                _ => return Err("not an HTTP response".into()),
            }
        }
    }
}

/// Resolves the `Location` header of a redirect against the previous target, `from`. Returns `None` if it is
/// not a valid HTTP URL.
fn follow(from: &Location, location: &str) -> Option<Location> {
    let scheme = if from.is_tls { "https" } else { "http" };
    let base = Url::parse(&format!("{scheme}://{}{}", from.authority, from.path)).ok()?;
    let url = base.join(location).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
    let path = url[Position::BeforePath..Position::AfterQuery].to_owned();
    // With a `Host` header of its own, a check's authority need not have the port that the instance listens on.
    if url.origin() == base.origin() {
        return Some(Location { path, ..from.clone() });
    }
    let host = url.host_str()?.trim_matches(['[', ']']);
    let is_same = [host_of(&from.authority), &from.host].iter().any(|known| known.eq_ignore_ascii_case(host));
    Some(Location {
        host: if is_same { from.host.clone() } else { host.into() },
        is_tls: url.scheme() == "https",
        port: url.port_or_known_default()?,
        authority: url[Position::BeforeHost..Position::AfterPort].into(),
        path,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_first_final_status_is_read() {
        let read = async |response: &str| read_head(&mut response.as_bytes(), &mut Vec::new()).await;
        assert_eq!(read("HTTP/1.0 204\r\n").await, Ok((204, None)));
        assert_eq!(read("HTTP/1.1 200 OK\r\nbad header\r\n\r\n").await, Ok((200, None)));
        let redirect = "HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 302 Found\r\nlocation: /a\r\n\r\n";
        assert_eq!(read(redirect).await, Ok((302, Some("/a".into()))));
        for bad in
            ["", "SSH-2.0-x 200", "HTTP/1.1 2000 x\r\n", "HTTP/1.1", &"HTTP/1.1 100 x\r\n\r\n".repeat(2000)]
        {
            assert_eq!(read(bad).await, Err("not an HTTP response".into()), "{bad}");
        }
    }

    #[test]
    fn redirects_within_the_instance_are_recognized() {
        let from = Location {
            host: "10.0.0.1".into(),
            is_tls: false,
            port: 8080,
            authority: "shop.example".into(),
            path: "/a/b?c".into(),
        };
        let to = |location| {
            follow(&from, location).filter(|to| to.host == from.host).map(|to| (to.is_tls, to.port, to.path))
        };
        assert_eq!(to("/x?u=http://y"), Some((false, 8080, "/x?u=http://y".into())));
        assert_eq!(to("x#y"), Some((false, 8080, "/a/x".into())));
        assert_eq!(to("http://shop.example/x"), Some((false, 8080, "/x".into())));
        assert_eq!(to("https://SHOP.example"), Some((true, 443, "/".into())));
        assert_eq!(to("//10.0.0.1:81/x"), Some((false, 81, "/x".into())));
        assert_eq!(to("../x y"), Some((false, 8080, "/x%20y".into())));
        for other in ["http://10.0.0.2/", "//other.example/", "ftp://shop.example/"] {
            assert_eq!(to(other), None, "{other}");
        }
    }
}
