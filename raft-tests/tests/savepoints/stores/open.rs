//! Names and options of locations, and what the answers of a store mean. These tests need no server.

use standin::savepoint::{Location, SavepointError};
use std::fs;

use super::proxy::{Action, Proxy};
use super::server::{SECRET_KEY, location_at, options};

/// Opening a location sends no request, so nothing needs to listen here.
const UNUSED_ENDPOINT: &str = "http://127.0.0.1:1";

fn refusal(opened: Result<Location, SavepointError>) -> String {
    match opened {
        Err(SavepointError::Refused(reason)) if !reason.contains(SECRET_KEY) => reason,
        other => panic!("{other:?}"),
    }
}

#[test]
fn every_spelling_of_a_location_has_the_same_name() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().canonicalize().unwrap().join("a b");
    fs::create_dir(&path).unwrap();
    let path = path.to_str().unwrap();
    let url = format!("file://{}", path.replace(' ', "%20"));
    for text in [path.to_owned(), format!("{path}/"), format!("{path}/./"), format!("{path}/../a b"), url] {
        assert_eq!(Location::open(&text).unwrap().to_string(), path);
    }
    assert_eq!(Location::open(".").unwrap().to_string(), std::env::current_dir().unwrap().to_str().unwrap());
    assert_eq!(fs::read_dir(path).unwrap().count(), 0);

    for (text, name) in [("S3://bucket/a/b//", "s3://bucket/a/b"), ("s3://bucket/", "s3://bucket")] {
        assert_eq!(
            Location::open_with(text, options(UNUSED_ENDPOINT, SECRET_KEY)).unwrap().to_string(),
            name
        );
    }
}

#[test]
fn a_directory_must_exist() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("missing");
    assert!(refusal(Location::open(path.to_str().unwrap())).contains("does not exist: create or mount it"));
    assert!(refusal(Location::open("s3:/bucket")).contains("must start with s3://"));
    fs::write(&path, "").unwrap();
    assert!(refusal(Location::open(path.to_str().unwrap())).contains("not a directory"));
    assert!(refusal(Location::open("")).contains("is empty"));
    assert!(refusal(Location::open("file://relative/path")).contains("file:///ABSOLUTE/PATH"));
}

#[test]
fn a_malformed_url_or_option_is_refused_without_quoting_a_secret() {
    let open = |text: &str| refusal(Location::open_with(text, options(UNUSED_ENDPOINT, SECRET_KEY)));
    for text in [format!("s3://job:{SECRET_KEY}@bucket/a"), format!("s3://bucket/a?key={SECRET_KEY}")] {
        assert!(open(&text).contains("s3://BUCKET/FOLDER; set credentials"));
    }
    assert!(open("s3:///a").contains("s3://BUCKET/FOLDER"));
    assert!(open("s3://bucket/a/../b").contains("must not contain"));
    assert!(open(&format!("ftp://job:{SECRET_KEY}@127.0.0.1")).contains("not supported"));

    for (name, value, expected) in [
        ("AWS_SECRET_ACCESS_KEY", format!("{SECRET_KEY}\n"), "AWS_SECRET_ACCESS_KEY contains a line break"),
        ("AWS_ENDPOINT_URL", "127.0.0.1:1".to_owned(), "AWS_ENDPOINT_URL must have the form"),
        ("AWS_ENDPOINT_URL", format!("http://job:{SECRET_KEY}@127.0.0.1:1"), "must have the form"),
        ("AWS_REGION", "eu west".to_owned(), "AWS_REGION must be the name of a region"),
        ("AWS_S3_EXPRESS", SECRET_KEY.to_owned(), "settings are invalid"),
        ("AWS_SECRET", SECRET_KEY.to_owned(), "\"AWS_SECRET\" is not an option"),
    ] {
        let options = options(UNUSED_ENDPOINT, SECRET_KEY).into_iter().chain([(name, value)]);
        let reason = refusal(Location::open_with("s3://bucket/a", options));
        assert!(reason.contains(expected), "{reason}");
    }
}

#[tokio::test]
async fn each_kind_of_store_explains_its_errors_without_quoting_a_secret() {
    let mock = Proxy::start(None).await;
    let endpoint = format!("http://{}", mock.address);
    let google = [("GOOGLE_BASE_URL", &*endpoint), ("GOOGLE_BEARER_TOKEN", SECRET_KEY)];
    let azure = [
        ("AZURE_STORAGE_ENDPOINT", &*endpoint),
        ("AZURE_STORAGE_ACCOUNT_NAME", "account"),
        ("AZURE_STORAGE_SAS_TOKEN", &format!("sig={SECRET_KEY}")),
    ];
    let locations = [
        location_at(mock.address, "job"),
        Location::open_with("gs://bucket/job", google).unwrap(),
        Location::open_with("az://bucket/job", azure).unwrap(),
    ];
    for (status, code, expected) in [
        (
            403,
            "InvalidAccessKeyId",
            "denied access (HTTP 403 InvalidAccessKeyId): check that the credentials",
        ),
        (400, "ExpiredToken", "denied access"),
        (403, "QuotaExceeded", "the store is full"),
        (404, "NoSuchBucket", "the bucket does not exist"),
        (404, "ContainerNotFound", "the bucket does not exist"),
        (404, "", "unexpected answer (HTTP 404): check the endpoint"),
        (301, "PermanentRedirect", "another region"),
    ] {
        mock.set(move |_| Action::Refuse(status, code));
        for location in &locations {
            let error = location.list().await.unwrap_err().to_string();
            assert!(error.starts_with(&location.to_string()) && error.contains(expected), "{error}");
            assert!(!error.contains(SECRET_KEY), "{error}");
        }
    }
}
