//! Deletes blobs with plain requests. The store's client always sends a Blob Batch request, which OneLake rejects.

use std::io;

use object_store::azure::{
    AzureAuthorizer, AzureConfigKey, AzureCredentialProvider, MicrosoftAzure, MicrosoftAzureBuilder,
};
use object_store::client::{HttpClient, HttpRequest, HttpRequestBody};
use object_store::path::Path as ObjectPath;
use url::Url;

use super::explain::{StoreResponse, explain};

pub(super) struct AzureDeleter {
    http: HttpClient,
    credentials: AzureCredentialProvider,
    account: String,
    container: Url,
}

impl AzureDeleter {
    /// Returns `None` for the emulator and for anonymous access, whose requests the client builds differently.
    pub(super) fn new(
        builder: &MicrosoftAzureBuilder,
        store: &MicrosoftAzure,
        http: HttpClient,
    ) -> Option<Self> {
        let value = |key| builder.get_config_value(&key);
        let is_true = |key| {
            value(key).is_some_and(|it| ["1", "true", "on", "yes", "y"].contains(&&*it.to_ascii_lowercase()))
        };
        if is_true(AzureConfigKey::UseEmulator) || is_true(AzureConfigKey::SkipSignature) {
            return None;
        }
        let account = value(AzureConfigKey::AccountName)?;
        let domain = if is_true(AzureConfigKey::UseFabricEndpoint) {
            "fabric.microsoft.com"
        } else {
            "core.windows.net"
        };
        let endpoint = value(AzureConfigKey::Endpoint).unwrap_or(format!("https://{account}.blob.{domain}"));
        let mut container = Url::parse(&endpoint).ok()?;
        container.path_segments_mut().ok()?.push(&value(AzureConfigKey::ContainerName)?);
        Some(Self { http, credentials: store.credentials().clone(), account, container })
    }

    pub(super) async fn delete(&self, path: &ObjectPath) -> io::Result<()> {
        let mut url = self.container.clone();
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.extend(path.parts());
        }
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = reqwest::Method::DELETE;
        *request.uri_mut() = url.as_str().parse().map_err(io::Error::other)?;
        let credential = self.credentials.get_credential().await.map_err(|e| explain(&e))?;
        AzureAuthorizer::new(&credential, &self.account)
            .try_authorize(&mut request)
            .map_err(|e| explain(&e))?;
        let failure = |e| explain(&object_store::Error::Generic { store: "Azure", source: Box::new(e) });
        let response = self.http.execute(request).await.map_err(failure)?;
        let code = response.headers().get("x-ms-error-code").and_then(|code| code.to_str().ok());
        let answer = StoreResponse::new(response.status().as_u16(), code.unwrap_or_default());
        if response.status().is_success() || answer.is_missing_object() {
            Ok(())
        } else {
            Err(answer.explain())
        }
    }
}
