//! S3: reads, writes and deletes whole objects, with the bucket in the path.

mod transfer;

use std::time::Duration;

use bytes::Bytes;
use protocol::Space;

use super::client::{AwsClient, Request, RequestError, Response, TRANSFER_TIMEOUT};
use super::{DEFAULT_REGION, percent_encode};

/// The pauses before the retries of a request. All operations can be repeated.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(500)];

/// Bytes of the response to a write.
const RECEIPT_BYTES_MAX: usize = 64 * 1024;

/// A client of the S3 endpoint in the settings, with the node's credentials.
#[derive(Debug, Clone)]
pub struct S3 {
    client: AwsClient,
}

impl S3 {
    /// Makes the client.
    pub fn new(client: AwsClient) -> Self {
        Self { client }
    }

    /// Reads an object, or a version of it. `named_by` is the space of the user who chose the object; `None` for the node's own.
    ///
    /// # Errors
    /// [`RequestError`]: among others, when that space is not in `aws.spaces`, or the object is longer than `bytes_max`.
    pub async fn get(
        &self,
        named_by: Option<&Space>,
        bucket: &str,
        key: &str,
        version: Option<&str>,
        bytes_max: usize,
    ) -> Result<Bytes, RequestError> {
        if let Some(space) = named_by {
            self.client.credentials.check_space(space)?;
        }
        let mut path = object_path(bucket, key)?;
        if let Some(version) = version {
            path = format!("{path}?versionId={}", percent_encode(version));
        }
        self.send("GET", &path, Bytes::new(), bytes_max).await
    }

    /// Creates or replaces an object.
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn put(&self, bucket: &str, key: &str, body: Bytes) -> Result<(), RequestError> {
        let path = object_path(bucket, key)?;
        self.send("PUT", &path, body, RECEIPT_BYTES_MAX)
            .await
            .map(drop)
    }

    /// Deletes an object, if it exists.
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn delete(&self, bucket: &str, key: &str) -> Result<(), RequestError> {
        let path = object_path(bucket, key)?;
        let deletion = self.send("DELETE", &path, Bytes::new(), RECEIPT_BYTES_MAX);
        match deletion.await {
            // Google Cloud Storage's answer for a missing object. With a wrong bucket, the object may still exist in the right one.
            Err(RequestError::Service {
                status: 404, code, ..
            }) if code != "NoSuchBucket" => Ok(()),
            outcome => outcome.map(drop),
        }
    }

    /// The URL of a key, and the environment with which another program reaches it.
    ///
    /// # Errors
    /// When the node has no credentials, or the bucket or the key is invalid.
    pub async fn external_access(
        &self,
        bucket: &str,
        key: &str,
    ) -> Result<(String, Vec<(&'static str, String)>), RequestError> {
        let region = self.client.region().await;
        let path = object_path(bucket, key)?;
        let region = region.as_deref().unwrap_or(DEFAULT_REGION);
        let url = self.client.url(&Request {
            endpoint: self.client.settings.s3_endpoint.as_deref(),
            ..Request::get("s3", region, &path)
        })?;
        let credentials = Box::pin(self.client.credentials.current()).await?;
        let mut variables = vec![
            ("AWS_DEFAULT_REGION", region.to_owned()),
            ("AWS_ACCESS_KEY_ID", credentials.access_key_id().to_owned()),
            (
                "AWS_SECRET_ACCESS_KEY",
                credentials.secret_access_key().to_owned(),
            ),
        ];
        variables.extend(
            credentials
                .session_token()
                .map(|token| ("AWS_SESSION_TOKEN", token.to_owned())),
        );
        Ok((url.into(), variables))
    }

    async fn send(
        &self,
        method: &str,
        path: &str,
        body: Bytes,
        response_bytes_max: usize,
    ) -> Result<Bytes, RequestError> {
        let response = self.exchange(method, path, &[], body, response_bytes_max);
        Ok(response.await?.body)
    }

    async fn exchange(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Bytes,
        response_bytes_max: usize,
    ) -> Result<Response, RequestError> {
        let region = self.client.region().await;
        let request = Request {
            endpoint: self.client.settings.s3_endpoint.as_deref(),
            method,
            headers,
            body,
            response_bytes_max,
            timeout: TRANSFER_TIMEOUT,
            ..Request::get("s3", region.as_deref().unwrap_or(DEFAULT_REGION), path)
        };
        for pause in RETRY_PAUSES {
            match self.client.send(request.clone()).await {
                Err(error) if error.is_transient() => tokio::time::sleep(pause).await,
                outcome => return outcome,
            }
        }
        self.client.send(request).await
    }
}

fn bucket_path(bucket: &str) -> Result<String, RequestError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    if !(3..=63).contains(&bucket.len()) || !bucket.bytes().all(is_allowed) {
        let expected = "3 to 63 letters, digits, '.', '-' and '_'";
        return Err(RequestError::invalid("the bucket", bucket, expected));
    }
    Ok(format!("/{bucket}"))
}

fn object_path(bucket: &str, key: &str) -> Result<String, RequestError> {
    let bucket = bucket_path(bucket)?;
    // A URL resolves such segments, which would lead to another bucket.
    let has_dot_segment = key.split('/').any(|segment| matches!(segment, "." | ".."));
    if !(1..=1024).contains(&key.len()) || has_dot_segment {
        let expected = "1 to 1024 bytes without the segments '.' and '..'";
        return Err(RequestError::invalid("the key", key, expected));
    }
    let segments: Vec<_> = key.split('/').map(percent_encode).collect();
    Ok(format!("{bucket}/{}", segments.join("/")))
}

#[cfg(test)]
mod tests;
