//! The HTTP client for object stores.
//!
//! The default client needs a process-wide cryptography provider, which is the program's to choose, and cannot be
//! built on a machine without CA certificates.

use std::sync::Arc;
use std::time::Duration;

use object_store::client::{HttpClient, HttpConnector};
use object_store::{ClientConfigKey, ClientOptions};
use rustls::{ClientConfig, RootCertStore};
use rustls_platform_verifier::BuilderVerifierExt;

use super::pack_upload::PackSender;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Amazon S3 closes idle connections after about 20 seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Clone)]
pub(super) struct StoreConnector {
    tls: ClientConfig,
    uses_system_proxy: bool,
}

impl StoreConnector {
    pub(super) fn new(uses_system_proxy: bool) -> Result<Self, rustls::Error> {
        #[allow(deprecated, reason = "ring is the only cryptography of this library")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        // Without CA certificates HTTP still works, and HTTPS trusts no server.
        let builder = builder
            .clone()
            .with_platform_verifier()
            .unwrap_or_else(|_| builder.with_root_certificates(RootCertStore::empty()));
        Ok(Self { tls: builder.with_no_client_auth(), uses_system_proxy })
    }
}

impl HttpConnector for StoreConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp).as_deref() == Some("true");
        let mut builder = reqwest::Client::builder()
            .tls_backend_preconfigured(self.tls.clone())
            .https_only(!allows_http)
            // Each request in flight has its own connection, so a small read never waits behind an upload.
            .http1_only()
            .connect_timeout(CONNECT_TIMEOUT)
            .pool_idle_timeout(IDLE_TIMEOUT)
            .user_agent(concat!("standin/", env!("CARGO_PKG_VERSION")))
            // Another crate of the program may enable these, and they would hide an object's size.
            .no_gzip()
            .no_brotli()
            .no_zstd()
            .no_deflate();
        if !self.uses_system_proxy {
            builder = builder.no_proxy();
        }
        match builder.build() {
            Ok(client) => Ok(HttpClient::new(PackSender(client))),
            Err(e) => Err(object_store::Error::Generic { store: "HTTP", source: Box::new(e) }),
        }
    }
}
