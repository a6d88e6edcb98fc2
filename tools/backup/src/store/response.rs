//! Interprets a failed S3 request: whether a retry can help, and what the operator must change.
//!
//! `object_store` has typed errors for only some statuses of some requests: a denied listing, for example, is a
//! generic error. The status and S3's error code are therefore taken from the message.

use quorate_core::text::human::root_cause;

use crate::{Cause, Error};

/// What is known about a failed request.
pub struct Response {
    /// The HTTP status, if the store responded.
    status: Option<u16>,
    text: String,
}

impl Response {
    pub fn of(error: &object_store::Error) -> Response {
        let text = root_cause(error);
        let status = text.split_once("status code: ").and_then(|(_, rest)| rest.get(..3)?.parse().ok());
        Response { status: status.or(text.contains("redirect").then_some(301)), text }
    }

    /// Returns whether a conditional write failed because the store does not support the condition.
    pub fn rejects_condition(&self) -> bool {
        let text = self.text.to_ascii_lowercase();
        self.status == Some(501)
            || self.status == Some(400)
                && ["notimplemented", "if-none-match", "conditional"].iter().any(|word| text.contains(word))
    }

    /// Returns whether the bucket does not exist. A missing object has the same status.
    pub fn lacks_bucket(&self) -> bool {
        self.element("Code") == Some("NoSuchBucket")
    }

    /// Returns the error to report, whose message starts with `action`.
    pub fn into_error(self, action: &str) -> Error {
        let code = self.element("Code");
        let detail = match (code, self.element("Message")) {
            (Some(code), Some(message)) => format!("{code}: {message}"),
            (Some(code), None) => code.into(),
            // A proxy may send a whole HTML page.
            (None, _) => self.text.lines().next().unwrap_or_default().into(),
        };
        let message = format!("{action}: {detail}");
        let concerns_checksum =
            ["checksum", "content-md5"].iter().any(|word| detail.to_lowercase().contains(word));
        match (self.status, code.unwrap_or_default()) {
            (_, "NoSuchBucket") => Error::other(format!("{action}: the bucket does not exist")),
            (_, "RequestTimeout" | "IncompleteBody" | "NoSuchUpload") => Error::unavailable(message),
            (_, "RequestTimeTooSkewed") => Error::other(message).with_hint("correct this machine's clock"),
            (_, "InvalidObjectState") => Error::other(message)
                .with_hint("restore the backup's objects from their archive storage class"),
            (Some(400 | 501), _) if concerns_checksum => Error::other(message).with_hint(
                "set AWS_CHECKSUM_ALGORITHM=sha256 for a bucket with Object Lock, and unset it for a store that \
                 rejects checksums",
            ),
            (Some(301), _) | (_, "AuthorizationHeaderMalformed") => {
                Error::other(message).with_hint("set AWS_REGION to the bucket's region")
            }
            (Some(401 | 403), _) | (_, "ExpiredToken" | "InvalidToken") => {
                let message =
                    format!("{action}: credentials are missing, invalid or not authorized for this bucket ({detail})");
                // A right may be restored while the job runs.
                let lacks_right = self.status == Some(403) && !matches!(code, Some("InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken" | "InvalidToken"));
                Error::from(if lacks_right { Cause::Other(message) } else { Cause::Credentials(message) }).with_hint(
                    "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or attach an IAM role to the instance",
                )
            }
            (None | Some(408 | 409 | 412 | 429 | 500 | 502..), _) => Error::unavailable(message),
            (Some(_), _) => Error::other(message),
        }
    }

    /// Returns the text of an element of S3's error document.
    fn element(&self, name: &str) -> Option<&str> {
        self.text.split_once(&format!("<{name}>"))?.1.split('<').next()
    }
}
