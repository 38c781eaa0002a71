//! Credentials that are renewed while a location is open. A mock that accepts a request reports a missing bucket.

use standin::savepoint::Location;
use std::fs;

use super::proxy::{Action, Proxy};

#[tokio::test]
async fn a_renewed_credentials_file_is_used_and_an_incomplete_one_is_ignored() {
    let (mock, dir) = (Proxy::start(None).await, tempfile::tempdir().unwrap());
    let (endpoint, path) = (format!("http://{}", mock.address), dir.path().join("credentials"));
    let options = [
        ("AWS_ENDPOINT_URL", &*endpoint),
        ("AWS_METADATA_ENDPOINT", &*endpoint),
        ("AWS_SHARED_CREDENTIALS_FILE", path.to_str().unwrap()),
        ("AWS_PROFILE", "job"),
    ];
    let write = |token: &str| {
        let keys = "aws_access_key_id = id\naws_secret_access_key=secret\naws_session_token";
        fs::write(&path, format!("[job]\n{keys} = {token} # temporary\n[default]\n{keys} = other\n"))
            .unwrap();
    };
    let accept = |token: &'static str| {
        mock.set(move |request| match request.contains(&format!("x-amz-security-token: {token}\r")) {
            true => Action::Refuse(404, "NoSuchBucket"),
            false => Action::Refuse(400, "ExpiredToken"),
        });
    };
    assert!(Location::open_with("s3://bucket/job", options).is_err(), "the file is missing");
    write("first==");
    let location = Location::open_with("s3://bucket/job", options).unwrap();
    let expect = async |expected: &str| {
        let error = location.list().await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    };
    accept("second==");
    expect("renew the expired credentials").await;
    write("second==");
    expect("NoSuchBucket").await;
    fs::write(&path, "[job]\naws_access_key_id = id\n").unwrap();
    for _ in 0..2 {
        expect("NoSuchBucket").await;
    }
}
