//! A zip function that needs no runtime, for tests of where code is kept.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use reqwest::Method;
use serde_json::{Value, json};

use crate::node::Node;

const BASE64: &str = "UEsDBBQAAAAAAAAAIQCWkhoOBQAAAAUAAAAGAAAAYXBwLnB5cGFzcwpQSwECFAMUAAAAAAAAACEAlpIaDgUAAAAFAAAABgAAAAAAAAAAAAAApIEAAAAAYXBwLnB5UEsFBgAAAAABAAEANAAAACkAAAAAAA==";

/// The digest of [`content`].
pub const SHA256: &str = "0ed6747c942a14cd20e49b54eed164a358420d4ba804a47478a00dd287c91532";

/// A zip archive with one file.
pub fn content() -> Vec<u8> {
    STANDARD.decode(BASE64).expect("the constant is Base64")
}

/// The URL for uploading and downloading the archive.
pub fn url(node: &Node) -> String {
    node.config_url(&format!("/v1/spaces/default/archives/{SHA256}"))
}

/// Imports the function `zipped` into an empty cluster, since a registration needs a runtime to resolve its image.
///
/// # Panics
/// When a request fails.
pub async fn deploy(node: &Node) {
    let upload = node.request(Method::PUT, &url(node)).body(content());
    let uploaded = upload.send().await;
    let archive: Value = uploaded.expect("it answers").json().await.expect("JSON");
    let package = json!({"runtime": "python3.12", "code": archive});
    let provider = json!({"image": "base", "contract": "lambda", "package": package});
    let function = json!({"space": "default", "functionId": "zipped", "type": "container", "provider": provider});
    let document = json!({"format": 1, "records": {"functions/default/zipped": function}});
    let imported = node.config(Method::POST, "/v1/import", Some(&document));
    let imported = imported.await;
    assert_eq!(imported.status, 200, "{imported:?}");
}
