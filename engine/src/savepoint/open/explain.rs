//! Turns the errors of an object store's client into error kinds and short messages.
//!
//! The client's own messages contain URLs and whole responses, which can contain credentials. Only the status and the
//! error code of a response are passed on.

use std::error::Error;
use std::io::{self, ErrorKind};

use object_store::client::{HttpError, HttpErrorKind};

use crate::archive::ArchivedObject;

const MAX_QUOTED_CHARS: usize = 200;

/// Parts of the URLs from which a machine gets the credentials of its role.
const METADATA_PATHS: [&str; 4] =
    ["/latest/api/token", "/latest/meta-data/", "/computeMetadata/", "/metadata/identity/"];

/// An error response of a store.
pub(super) struct StoreResponse {
    pub(super) status: u16,
    /// Such as `NoSuchKey`. It is empty if the response has none.
    pub(super) code: String,
}

impl StoreResponse {
    /// The client has these details only in the text of its errors.
    pub(super) fn of(error: &object_store::Error) -> Option<Self> {
        let text = innermost(error).to_string();
        let rest = text.strip_prefix("Server returned non-2xx status code: ")?;
        let status = rest.get(..3)?.parse().ok()?;
        let code = rest.split_once("<Code>").map_or("", |(_, code)| code);
        Some(Self::new(status, code))
    }

    /// `text` starts with the code.
    pub(super) fn new(status: u16, text: &str) -> Self {
        Self { status, code: text.chars().take_while(char::is_ascii_alphanumeric).take(64).collect() }
    }

    /// A missing bucket, and any web server that is not a store, also answer with the status 404.
    pub(super) fn is_missing_object(&self) -> bool {
        self.status == 404 && matches!(self.code.as_str(), "NoSuchKey" | "BlobNotFound")
    }

    /// Amazon S3 answers 409 while another write is in flight, which may still fail.
    pub(super) fn is_existing_object(&self) -> bool {
        matches!((self.status, self.code.as_str()), (304 | 412, _) | (409, "BlobAlreadyExists"))
    }

    /// Amazon S3 and MinIO answer a write to a bucket with Object Lock like this. The first code has other causes too.
    pub(super) fn may_need_checksum(&self) -> bool {
        self.status == 400 && matches!(self.code.as_str(), "InvalidRequest" | "MissingContentMD5")
    }

    pub(super) fn explain(&self) -> io::Error {
        let code = self.code.as_str();
        if matches!(code, "InvalidObjectState" | "BlobArchived" | "BlobBeingRehydrated") {
            let why = format!(
                "the store has archived the file (HTTP {} {code}): restore it to a readable storage class, and exclude \
                 the location from lifecycle rules",
                self.status
            );
            return io::Error::new(ErrorKind::PermissionDenied, ArchivedObject(why));
        }
        let is_full = code.ends_with("QuotaExceeded") || code.ends_with("StorageFull") || self.status == 507;
        let (kind, problem, remedy) = match (self.status, code) {
            _ if is_full => {
                (ErrorKind::StorageFull, "the store is full", "free some space or raise the quota")
            }
            (_, "NoSuchBucket" | "ContainerNotFound" | "InvalidBucketName") => {
                (ErrorKind::NotFound, "the bucket does not exist", "create it, or correct its name")
            }
            (_, "AuthorizationHeaderMalformed") => (
                ErrorKind::PermissionDenied,
                "the store rejected the signature",
                "check the credentials and AWS_REGION",
            ),
            (_, "RequestTimeTooSkewed") => {
                (ErrorKind::Other, "the store rejected the time of the request", "set this machine's clock")
            }
            (_, "ExpiredToken") => {
                (ErrorKind::PermissionDenied, "the store denied access", "renew the expired credentials")
            }
            (401 | 403, _) | (_, "InvalidToken") => (
                ErrorKind::PermissionDenied,
                "the store denied access",
                "check that the credentials are valid, and may list, read, write and delete objects",
            ),
            (501, _) | (_, "NotImplemented") => (
                ErrorKind::Unsupported,
                "the store does not support the request",
                "use a store with conditional writes (If-None-Match)",
            ),
            (429, _) | (_, "SlowDown" | "ServerBusy") => {
                (ErrorKind::WouldBlock, "the store is busy or unavailable", "try again later")
            }
            (408 | 409 | 503, _) | (_, "RequestTimeout") => {
                (ErrorKind::ResourceBusy, "the store is busy or unavailable", "try again later")
            }
            (500.., _) => (
                ErrorKind::ResourceBusy,
                "the store failed",
                "check whether it is full or overloaded, and read its log",
            ),
            _ => (ErrorKind::Other, "the store gave an unexpected answer", "check the endpoint"),
        };
        let answer = format!("HTTP {} {code}", self.status);
        io::Error::new(kind, format!("{problem} ({}): {remedy}", answer.trim_end()))
    }
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

pub(super) fn innermost<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    causes(error).last().unwrap_or(error)
}

/// Shortens a text from outside, and makes it one line.
pub(super) fn printable(text: &str) -> String {
    text.chars()
        .take(MAX_QUOTED_CHARS)
        .map(|c| if standin_core::util::text::needs_escape(c) { ' ' } else { c })
        .collect()
}

pub(super) fn explain(error: &object_store::Error) -> io::Error {
    let (whole, cause) = (error.to_string(), printable(&innermost(error).to_string()));
    if METADATA_PATHS.iter().any(|path| whole.contains(path)) {
        return io::Error::other(
            "no credentials are set, and the machine's metadata service provided none: set them in environment \
             variables, or give the machine a role",
        );
    }
    if let Some(response) = StoreResponse::of(error) {
        return response.explain();
    }
    let transport = causes(error).find_map(|cause| cause.downcast_ref::<HttpError>()).map(HttpError::kind);
    let (kind, reason) = match (error, transport) {
        (object_store::Error::NotImplemented { .. }, _) => (
            ErrorKind::Unsupported,
            "conditional writes are turned off: unset AWS_CONDITIONAL_PUT".to_owned(),
        ),
        (_, None) if cause.starts_with("Received redirect") => {
            (ErrorKind::NotFound, "the bucket is in another region: set AWS_REGION".to_owned())
        }
        (_, None) => {
            (ErrorKind::Other, format!("the request to the store failed ({cause}): check its settings"))
        }
        (_, Some(_)) if cause.contains("certificate") => (
            ErrorKind::Other,
            format!("the store is not trusted ({cause}): install CA certificates, or set SSL_CERT_FILE"),
        ),
        (_, Some(transport)) => (
            if transport == HttpErrorKind::Timeout { ErrorKind::TimedOut } else { ErrorKind::NotConnected },
            format!("the store cannot be reached ({cause}): check the endpoint and the network"),
        ),
    };
    io::Error::new(kind, reason)
}
