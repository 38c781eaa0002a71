//! Credentials in files, which can be renewed while the process runs.
//!
//! The client renews the credentials of a cloud role by itself, and environment variables cannot change.

use std::fs::{self, File};
use std::io::Read;
use std::path::{self, Path, PathBuf};
use std::sync::{Arc, Mutex};

use object_store::aws::AmazonS3ConfigKey;
use object_store::gcp::GoogleConfigKey;

use super::background::{RESPONSE_TIMEOUT, within};
use super::client::ProviderClient;
use super::provider::{OptionSource, Provider, StoreSettings};
use crate::task::run_blocking;
use crate::util::lock::lock;

const MAX_FILE_BYTES: u64 = 1 << 20;
const AMAZON_FILE: &str = "AWS_SHARED_CREDENTIALS_FILE";
const AMAZON_KEYS: [&str; 2] = ["aws_access_key_id", "aws_secret_access_key"];
const AMAZON_TOKEN: &str = "aws_session_token";
/// Relative to the home directory.
const GOOGLE_DEFAULT_FILE: &str = ".config/gcloud/application_default_credentials.json";

pub(super) type StoreClient = Arc<ProviderClient>;

struct CredentialsFile {
    path: PathBuf,
    /// The section of an AWS file. Google's client parses its file by itself.
    profile: Option<String>,
}

impl CredentialsFile {
    /// Removes the options that the client does not know. Credentials in other options take precedence over the file.
    fn of_amazon(settings: &mut StoreSettings) -> Option<Self> {
        use AmazonS3ConfigKey::{AccessKeyId, WebIdentityTokenFile};
        let (path, profile) = (settings.remove(AMAZON_FILE), settings.remove("AWS_PROFILE"));
        if settings.find(&[AccessKeyId, WebIdentityTokenFile]).is_some() {
            return None;
        }
        Some(Self {
            path: path::absolute(path?).ok()?,
            profile: profile.or_else(|| Some("default".to_owned())),
        })
    }

    fn of_google(settings: &mut StoreSettings) -> Option<Self> {
        use GoogleConfigKey::{ApplicationCredentials, ServiceAccount};
        let Some(value) = settings.find(&[ServiceAccount, ApplicationCredentials]) else {
            let is_default =
                settings.find(&[GoogleConfigKey::BearerToken, GoogleConfigKey::ServiceAccountKey]).is_none();
            let home = std::env::var_os("HOME").filter(|_| is_default)?;
            return Some(Self { path: Path::new(&home).join(GOOGLE_DEFAULT_FILE), profile: None });
        };
        // The program may change its working directory.
        let path = path::absolute(&*value).ok()?;
        path.to_str()?.clone_into(value);
        Some(Self { path, profile: None })
    }

    /// Returns `None` if the file is unreadable or incomplete, as it may be while it is being replaced.
    fn read(&self) -> Option<FileCredentials> {
        // A pipe can only be read once.
        fs::metadata(&self.path).ok().filter(fs::Metadata::is_file)?;
        let mut text = String::new();
        File::open(&self.path).ok()?.take(MAX_FILE_BYTES).read_to_string(&mut text).ok()?;
        let options = match &self.profile {
            Some(profile) => profile_keys(&text, profile)?,
            None => vec![],
        };
        Some(FileCredentials { digest: blake3::hash(text.as_bytes()), options })
    }
}

struct FileCredentials {
    digest: blake3::Hash,
    options: Vec<(String, String)>,
}

/// The keys of one profile in an AWS credentials file, if it has both.
fn profile_keys(text: &str, profile: &str) -> Option<Vec<(String, String)>> {
    let (mut is_in_profile, mut keys) = (false, vec![]);
    for line in text.lines().map(str::trim) {
        if let Some(header) = line.strip_prefix('[') {
            is_in_profile = header.split_once(']').is_some_and(|(name, _)| name.trim() == profile);
        } else if let Some((name, value)) = line.split_once('=').filter(|_| is_in_profile) {
            let name = name.trim().to_ascii_lowercase();
            let is_key = AMAZON_KEYS.contains(&name.as_str()) || name == AMAZON_TOKEN;
            // A comment may follow the value.
            keys.extend(
                value.split_whitespace().next().filter(|_| is_key).map(|value| (name, value.to_owned())),
            );
        }
    }
    AMAZON_KEYS.iter().all(|key| keys.iter().any(|(name, _)| name == key)).then_some(keys)
}

struct CurrentClient {
    client: StoreClient,
    /// The contents of the file from which it was built.
    digest: Option<blake3::Hash>,
}

/// The client of an object store, which is replaced when its credentials file has changed.
pub(super) struct RenewableClient {
    settings: StoreSettings,
    file: Option<CredentialsFile>,
    current: Mutex<CurrentClient>,
    /// Held while the file is read, so that a hung file system occupies only one thread.
    renewal: Arc<tokio::sync::Mutex<()>>,
}

impl RenewableClient {
    pub(super) fn new(provider: Provider, bucket: &str, source: &OptionSource) -> Result<Self, String> {
        let mut settings = StoreSettings::new(provider, bucket, source);
        let file = match provider {
            Provider::Amazon => CredentialsFile::of_amazon(&mut settings),
            Provider::Google => CredentialsFile::of_google(&mut settings),
            Provider::Azure => None,
        };
        let credentials = file.as_ref().and_then(CredentialsFile::read);
        // The environment's file may be meant for other programs, on a machine that has a role.
        let is_required = matches!((provider, source), (Provider::Amazon, OptionSource::Explicit(_)));
        if is_required && file.is_some() && credentials.is_none() {
            return Err(format!("{AMAZON_FILE} must name a readable file that has both keys of the profile"));
        }
        let client = settings.client(credentials.as_ref().map_or(&[], |it| &it.options))?;
        let current = Mutex::new(CurrentClient { client, digest: credentials.map(|it| it.digest) });
        Ok(Self { settings, file, current, renewal: Arc::default() })
    }

    pub(super) fn current(&self) -> StoreClient {
        lock(&self.current).client.clone()
    }

    /// Reads the file again after a request has failed. Returns whether there is a newer client than that request's.
    pub(super) async fn renew(self: &Arc<Self>, failed: &StoreClient) -> bool {
        if self.file.is_some() {
            let renew = async {
                let (this, turn) = (self.clone(), self.renewal.clone().lock_owned().await);
                run_blocking(move || (this.rebuild(), turn)).await
            };
            drop(within(RESPONSE_TIMEOUT, renew).await);
        }
        !Arc::ptr_eq(failed, &self.current())
    }

    fn rebuild(&self) -> Option<()> {
        let credentials =
            self.file.as_ref()?.read().filter(|it| Some(it.digest) != lock(&self.current).digest)?;
        let client = self.settings.client(&credentials.options).ok()?;
        *lock(&self.current) = CurrentClient { client, digest: Some(credentials.digest) };
        crate::info!("read new credentials for the savepoint location");
        Some(())
    }
}
