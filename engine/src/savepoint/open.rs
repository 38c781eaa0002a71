//! Opens a location by its name: a directory, or a folder in an object store.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use object_store::path::Path as ObjectPath;

use super::{Location, SavepointError};
use cloud::CloudBucket;
use credentials::RenewableClient;
use directory::DirectoryBucket;
use provider::{OptionSource, Provider};

mod azure;
mod background;
mod client;
mod cloud;
mod connector;
mod credentials;
mod directory;
mod explain;
mod pack_upload;
mod provider;
#[cfg(test)]
mod tests;

/// The most objects that a listing returns. Three savepoints of a terabyte each have a fifth as many.
const MAX_LISTED: usize = 1 << 20;

const FORMS: &str =
    "use an existing directory, s3://BUCKET/FOLDER, gs://BUCKET/FOLDER or az://CONTAINER/FOLDER";

impl Location {
    /// Opens a directory, or a prefix in an object store. Requires the feature `savepoints`.
    ///
    /// - `/shared/job` or `file:///shared/job` is an existing directory that all machines share.
    /// - `s3://bucket/job` is in Amazon S3 or a compatible server. It is configured by the environment variables
    ///   `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_SESSION_TOKEN`, `AWS_REGION` and `AWS_ENDPOINT_URL`.
    /// - `gs://bucket/job` is in Google Cloud Storage, configured by `GOOGLE_APPLICATION_CREDENTIALS`.
    /// - `az://container/job` is in Azure Blob Storage, configured by `AZURE_STORAGE_ACCOUNT_NAME` and
    ///   `AZURE_STORAGE_ACCOUNT_KEY` or `AZURE_STORAGE_SAS_TOKEN`.
    ///
    /// `AWS_SHARED_CREDENTIALS_FILE` and `AWS_PROFILE` can name a file with the AWS keys instead. That file and
    /// Google's are read again when a request fails, so they can be renewed while the program runs.
    ///
    /// Without credentials, requests use the machine's cloud role, obtained from the instance metadata service.
    /// `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` apply. On Linux, `SSL_CERT_FILE` names
    /// the certificate authorities to trust instead of the system's.
    ///
    /// This function sends no request and writes nothing. Wrong credentials and a missing bucket are reported when the
    /// location is first used.
    ///
    /// # Errors
    /// Returns [`SavepointError::Refused`] if the text has none of these forms, the directory does not exist, or a
    /// variable has an invalid value.
    pub fn open(text: &str) -> Result<Self, SavepointError> {
        open(text, &OptionSource::Environment).map_err(SavepointError::Refused)
    }

    /// Like [`open`](Self::open), but takes the store's settings from `options` and uses no proxy.
    ///
    /// An option is named like its environment variable, in upper or lower case. The environment is not consulted for
    /// options that are omitted, except that `gs://` without credentials uses the application default credentials. A
    /// directory has no options.
    ///
    /// ```
    /// # use standin_engine as standin;
    /// use standin::savepoint::Location;
    ///
    /// let options = [
    ///     ("AWS_ENDPOINT_URL", "http://127.0.0.1:8333"),
    ///     ("AWS_ACCESS_KEY_ID", "job"),
    ///     ("AWS_SECRET_ACCESS_KEY", "a secret"),
    /// ];
    /// let location = Location::open_with("s3://bucket/job/", options)?;
    /// assert_eq!(location.to_string(), "s3://bucket/job");
    /// # Ok::<(), standin::savepoint::SavepointError>(())
    /// ```
    ///
    /// # Errors
    /// Fails for the same reasons as [`open`](Self::open), or if an option is unknown.
    pub fn open_with(
        text: &str,
        options: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> Result<Self, SavepointError> {
        let options = options.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        open(text, &OptionSource::Explicit(options)).map_err(SavepointError::Refused)
    }
}

/// An error does not quote a malformed URL, because it may contain a secret.
fn open(text: &str, options: &OptionSource) -> Result<Location, String> {
    let Some((scheme, rest)) = text.split_once("://") else {
        let scheme = text.split_once(':').map(|(scheme, _)| scheme.to_ascii_lowercase());
        return open_directory(Path::new(text), options).map_err(|why| match scheme.as_deref() {
            Some(scheme @ ("s3" | "gs" | "az" | "file")) => format!("the URL must start with {scheme}://"),
            _ => why,
        });
    };
    let scheme = scheme.to_ascii_lowercase();
    let provider = match scheme.as_str() {
        "file" => return open_directory(&path_of_url(text)?, options),
        "s3" => Provider::Amazon,
        "gs" => Provider::Google,
        "az" => Provider::Azure,
        _ => return Err(format!("this kind of location is not supported: {FORMS}")),
    };
    let (bucket, folder) = rest.split_once('/').unwrap_or((rest, ""));
    let is_plain = bucket.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    if !is_plain || !bucket.starts_with(|c: char| c.is_ascii_alphanumeric()) || folder.contains(['?', '#']) {
        return Err(format!(
            "the location must have the form {scheme}://BUCKET/FOLDER; set credentials and the endpoint in environment \
             variables"
        ));
    }
    let folder = ObjectPath::parse(folder.trim_end_matches('/'))
        .map_err(|_| "the path in the URL must not contain `//`, `.`, `..` or a control character")?;
    let name = format!("{scheme}://{bucket}/{folder}").trim_end_matches('/').to_owned();
    let store =
        RenewableClient::new(provider, bucket, options).map_err(|reason| format!("{name}: {reason}"))?;
    Ok(Location::new(name, Arc::new(CloudBucket::new(store, folder, provider))))
}

fn path_of_url(text: &str) -> Result<PathBuf, String> {
    let url = url::Url::parse(text).ok().filter(|url| url.query().is_none() && url.fragment().is_none());
    url.and_then(|url| url.to_file_path().ok())
        .ok_or_else(|| "a file URL must have the form file:///ABSOLUTE/PATH".to_owned())
}

fn open_directory(path: &Path, options: &OptionSource) -> Result<Location, String> {
    if path.as_os_str().is_empty() {
        return Err(format!("the location is empty: {FORMS}"));
    }
    if matches!(options, OptionSource::Explicit(options) if !options.is_empty()) {
        return Err("a directory has no options".to_owned());
    }
    let bucket = DirectoryBucket::open(path).map_err(|e| match e.kind() {
        io::ErrorKind::NotFound => format!("the directory {path:?} does not exist: create or mount it"),
        _ => format!("the directory {path:?} cannot be used: {e}"),
    })?;
    Ok(Location::new(bucket.root().display().to_string(), Arc::new(bucket)))
}

/// Checks a path within a location. Paths can come from stored data, and must not lead out of the location.
fn checked_path(path: &str) -> io::Result<ObjectPath> {
    ObjectPath::parse(path).map_err(|_| {
        io::Error::new(io::ErrorKind::InvalidInput, format!("{path:?} is not a valid name for an object"))
    })
}

fn push_listed(listed: &mut Vec<(String, u64)>, path: String, size: u64) -> io::Result<()> {
    if listed.len() == MAX_LISTED {
        let reason = format!(
            "the location has more than {MAX_LISTED} objects: give the cluster its own directory or prefix"
        );
        return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
    }
    listed.push((path, size));
    Ok(())
}
