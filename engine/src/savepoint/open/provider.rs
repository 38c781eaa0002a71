//! Configures the client of an object store from environment variables or explicit options.

use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::client::HttpConnector;
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{ClientConfigKey, ClientOptions, RetryConfig};

use super::azure::AzureDeleter;
use super::client::{ChecksumFallback, ProviderClient};
use super::connector::StoreConnector;
use super::explain::{innermost, printable};

/// The canonical names of the options that hold the URL of a store.
const ENDPOINTS: [&str; 4] =
    ["aws_endpoint", "aws_endpoint_url_s3", "google_base_url", "azure_storage_endpoint"];

/// The only option whose value has several lines.
const SERVICE_ACCOUNT_KEY: &str = "google_service_account_key";

/// Shorter values are no secrets, and could occur in a message by chance.
const MIN_REDACTED_LENGTH: usize = 8;

pub(super) enum OptionSource {
    Environment,
    Explicit(Vec<(String, String)>),
}

#[derive(Clone, Copy)]
pub(super) enum Provider {
    Amazon,
    Google,
    Azure,
}

/// A validated option. `K` is the provider's type of keys.
struct StoreOption<K> {
    /// The name as the user wrote it.
    name: String,
    key: K,
    value: String,
}

/// All that is needed to build a client.
pub(super) struct StoreSettings {
    provider: Provider,
    bucket: String,
    pairs: Vec<(String, String)>,
    is_from_environment: bool,
    needs_checksums: Arc<AtomicBool>,
}

impl Provider {
    fn reads_variable(self, name: &str) -> bool {
        match self {
            Self::Amazon => name.starts_with("AWS_"),
            Self::Google => name.starts_with("GOOGLE_"),
            Self::Azure => name.starts_with("AZURE_") || name == "IDENTITY_ENDPOINT",
        }
    }
}

impl StoreSettings {
    pub(super) fn new(provider: Provider, bucket: &str, source: &OptionSource) -> Self {
        let pairs = match source {
            OptionSource::Explicit(pairs) => pairs.clone(),
            OptionSource::Environment => std::env::vars_os()
                .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
                .filter(|(name, value)| provider.reads_variable(name) && !value.is_empty())
                .collect(),
        };
        let is_from_environment = matches!(source, OptionSource::Environment);
        Self {
            provider,
            bucket: bucket.to_owned(),
            pairs,
            is_from_environment,
            needs_checksums: Arc::default(),
        }
    }

    pub(super) fn remove(&mut self, name: &str) -> Option<String> {
        self.pairs
            .extract_if(.., |(other, _)| other.eq_ignore_ascii_case(name))
            .last()
            .map(|(_, value)| value)
    }

    /// The value of the first of these keys that is set, under any of its names.
    pub(super) fn find<K: FromStr + PartialEq>(&mut self, keys: &[K]) -> Option<&mut String> {
        let position = |key: &K| {
            self.pairs
                .iter()
                .rposition(|(name, _)| name.to_ascii_lowercase().parse().is_ok_and(|it: K| it == *key))
        };
        let at = keys.iter().find_map(position)?;
        self.pairs.get_mut(at).map(|(_, value)| value)
    }

    /// `credentials` are additional options.
    pub(super) fn client(&self, credentials: &[(String, String)]) -> Result<Arc<ProviderClient>, String> {
        let connector = StoreConnector::new(self.is_from_environment)
            .map_err(|e| format!("cannot configure TLS: {e}"))?;
        // The client would also repeat a conditional write, and then mistake its own object for another writer's.
        let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
        macro_rules! build {
            ($builder:expr, $key:ty, $set_bucket:ident, |$ready:ident, $http:pat_param| $finish:expr) => {{
                let options = self.options::<$key>(credentials)?;
                let builder = options.iter().fold($builder, |b, o| b.with_config(o.key, &o.value));
                let client = ClientOptions::new().with_allow_http(options.iter().any(StoreOption::is_http));
                let builder =
                    builder.with_client_options(client.clone()).with_http_connector(connector.clone());
                let ($ready, $http) = (builder.with_retry(retry).$set_bucket(&self.bucket), client);
                $finish.map(Arc::new).map_err(|e| redacted(&e, &options))
            }};
        }
        match self.provider {
            // Not every compatible server has bulk deletion.
            Provider::Amazon => build!(
                AmazonS3Builder::new().with_config(AmazonS3ConfigKey::DisableBulkDelete, "true"),
                AmazonS3ConfigKey,
                with_bucket_name,
                |builder, _| self.amazon_client(builder)
            ),
            Provider::Google => {
                build!(GoogleCloudStorageBuilder::new(), GoogleConfigKey, with_bucket_name, |builder, _| {
                    builder.build().map(ProviderClient::new)
                })
            }
            Provider::Azure => {
                build!(MicrosoftAzureBuilder::new(), AzureConfigKey, with_container_name, |builder, http| {
                    azure_client(&builder, &connector, &http)
                })
            }
        }
    }

    fn amazon_client(&self, builder: AmazonS3Builder) -> object_store::Result<ProviderClient> {
        let plain = builder.clone().build()?;
        let store = Box::new(builder.with_checksum_algorithm(Checksum::SHA256).build()?);
        let checksums = Some(ChecksumFallback { store, is_required: self.needs_checksums.clone() });
        Ok(ProviderClient { checksums, ..ProviderClient::new(plain) })
    }

    fn options<K: FromStr + AsRef<str>>(
        &self,
        more: &[(String, String)],
    ) -> Result<Vec<StoreOption<K>>, String> {
        let mut options = vec![];
        for (name, value) in self.pairs.iter().chain(more).cloned() {
            // The HTTP client has fixed settings.
            let key = name.to_ascii_lowercase().parse::<K>().ok();
            match key.filter(|key| key.as_ref().parse::<ClientConfigKey>().is_err()) {
                Some(key) => options.push(StoreOption { name, key, value }.validated()?),
                None if self.is_from_environment => {}
                None if name.to_ascii_lowercase().ends_with("allow_http") => {}
                None => return Err(format!("{name:?} is not an option of this kind of store")),
            }
        }
        Ok(options)
    }
}

fn azure_client(
    builder: &MicrosoftAzureBuilder,
    connector: &StoreConnector,
    http: &ClientOptions,
) -> object_store::Result<ProviderClient> {
    let store = builder.clone().build()?;
    let deleter = AzureDeleter::new(builder, &store, connector.connect(http)?);
    Ok(ProviderClient { deleter, ..ProviderClient::new(store) })
}

impl<K: AsRef<str>> StoreOption<K> {
    fn is_endpoint(&self) -> bool {
        ENDPOINTS.contains(&self.key.as_ref())
    }

    /// Unencrypted requests are allowed only if the user names such an endpoint.
    fn is_http(&self) -> bool {
        self.is_endpoint() && self.value.starts_with("http://")
    }

    /// The client panics on values that do not fit into a URL or a header.
    fn validated(self) -> Result<Self, String> {
        let Self { name, key, value } = &self;
        if key.as_ref() != SERVICE_ACCOUNT_KEY && value.contains(char::is_control) {
            return Err(format!("{name} contains a line break or another control character: remove it"));
        }
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._~:/[]%".contains(c);
        let has_scheme = value.starts_with("http://") || value.starts_with("https://");
        if self.is_endpoint()
            && !(has_scheme && value.chars().all(is_plain) && url::Url::parse(value).is_ok())
        {
            return Err(format!("{name} must have the form https://HOST:PORT or http://HOST:PORT"));
        }
        if key.as_ref().ends_with("region")
            && !value.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
        {
            return Err(format!("{name} must be the name of a region, such as eu-west-1"));
        }
        Ok(self)
    }
}

/// The client's messages quote values, and a user may have put a secret into any option.
fn redacted<K>(error: &object_store::Error, options: &[StoreOption<K>]) -> String {
    let mut text = match error {
        object_store::Error::Generic { source, .. } => source.to_string(),
        other => innermost(other).to_string(),
    };
    for option in options.iter().filter(|option| option.value.len() >= MIN_REDACTED_LENGTH) {
        text = text.replace(&option.value, &format!("${}", option.name));
    }
    format!("the store's settings are invalid: {}", printable(&text))
}
