//! S3: lists objects, and transfers those that do not fit into memory.

use std::io;

use aws_smithy_xml::decode::{Document, ScopedDecoder, try_data};
use bytes::{Bytes, BytesMut};
use futures_util::stream::{BoxStream, TryStreamExt};

use super::{RECEIPT_BYTES_MAX, S3, bucket_path, object_path};
use crate::aws::client::RequestError;
use crate::aws::percent_encode;

/// The least size of each part of an upload but the last. S3 takes 10,000 parts, so an object may have 80 GB.
const PART_BYTES: usize = 8 << 20;
/// A page has up to 1,000 keys of up to 1,024 bytes.
const PAGE_BYTES_MAX: usize = 4 << 20;
const PAGES_MAX: usize = 1000;

type Pieces = BoxStream<'static, io::Result<Bytes>>;

impl S3 {
    /// Lists what is directly below a prefix, which is empty or ends with a slash: the name of each object with its size, and the
    /// name of each further prefix with `None`.
    ///
    /// # Errors
    /// [`RequestError`], also for more than a million names.
    pub async fn list(
        &self,
        bucket: &str,
        prefix: &str,
    ) -> Result<Vec<(String, Option<u64>)>, RequestError> {
        let bucket_path = bucket_path(bucket)?;
        let encoded = percent_encode(prefix);
        let first = format!("{bucket_path}?list-type=2&delimiter=%2F&prefix={encoded}");
        let mut path = first.clone();
        let mut names = Vec::new();
        for _ in 0..PAGES_MAX {
            let page = self.send("GET", &path, Bytes::new(), PAGE_BYTES_MAX);
            let page = String::from_utf8_lossy(&page.await?).into_owned();
            let listed = listed_names(&page, prefix);
            names.extend(listed.ok_or_else(|| malformed("ListBucketResult"))?);
            let Some(token) =
                text(&page, "NextContinuationToken").filter(|token| !token.is_empty())
            else {
                return Ok(names);
            };
            path = format!("{first}&continuation-token={}", percent_encode(&token));
        }
        let expected = "one with at most a million objects";
        Err(RequestError::invalid("the prefix", prefix, expected))
    }

    /// Reads up to `len` bytes of an object; `len` must be positive. Returns fewer bytes, or none, at the end of the
    /// object.
    ///
    /// # Errors
    /// Returns a [`RequestError`] if the request fails.
    pub async fn get_range(
        &self,
        bucket: &str,
        key: &str,
        offset: u64,
        len: u64,
    ) -> Result<Bytes, RequestError> {
        let path = object_path(bucket, key)?;
        let range = format!("bytes={offset}-{}", (offset + len).saturating_sub(1));
        let headers = [("range", range.as_str())];
        let bytes_max = usize::try_from(len).unwrap_or(usize::MAX);
        let response = self.exchange("GET", &path, &headers, Bytes::new(), bytes_max);
        match response.await {
            Ok(response) => Ok(response.body),
            Err(RequestError::Service { status: 416, .. }) => Ok(Bytes::new()),
            Err(error) => Err(error),
        }
    }

    /// Creates or replaces an object, holding one part in memory at a time. The object appears only if the stream
    /// finishes without an error.
    ///
    /// # Errors
    /// Returns the stream's error or a [`RequestError`].
    pub async fn put_stream(&self, bucket: &str, key: &str, content: Pieces) -> io::Result<()> {
        let parts = Parts {
            content: Some(content),
            part_bytes: PART_BYTES,
        };
        self.put_parts(bucket, key, parts).await
    }

    async fn put_parts(&self, bucket: &str, key: &str, mut parts: Parts) -> io::Result<()> {
        let first = parts.read().await?;
        if parts.content.is_none() {
            return self.put(bucket, key, first).await.map_err(io::Error::other);
        }
        let path = object_path(bucket, key).map_err(io::Error::other)?;
        let upload = self.begin_upload(&path).await.map_err(io::Error::other)?;
        let outcome = Box::pin(self.upload_parts(&upload, first, parts)).await;
        if outcome.is_err() {
            // If this fails too, the parts stay until a lifecycle rule of the bucket removes them.
            let abort = self.send("DELETE", &upload, Bytes::new(), RECEIPT_BYTES_MAX);
            let _ = abort.await;
        }
        outcome
    }

    /// Returns the path and query of the upload.
    async fn begin_upload(&self, path: &str) -> Result<String, RequestError> {
        // The library omits the length of an empty body.
        let start = format!("{path}?uploads=");
        let headers = [("content-length", "0")];
        let response = self.exchange("POST", &start, &headers, Bytes::new(), RECEIPT_BYTES_MAX);
        let body = response.await?.body;
        let id = text(&String::from_utf8_lossy(&body), "UploadId");
        let id = id.ok_or_else(|| malformed("UploadId"))?;
        Ok(format!("{path}?uploadId={}", percent_encode(&id)))
    }

    async fn upload_parts(&self, upload: &str, first: Bytes, mut parts: Parts) -> io::Result<()> {
        let mut part = first;
        let mut receipts = Vec::<String>::new();
        while !part.is_empty() {
            let number = receipts.len() + 1;
            let path = format!("{upload}&partNumber={number}");
            let response = self.exchange("PUT", &path, &[], part, RECEIPT_BYTES_MAX);
            let headers = response.await.map_err(io::Error::other)?.headers;
            let etag = headers.get("etag").and_then(|etag| etag.to_str().ok());
            let etag = etag.ok_or_else(|| io::Error::other(malformed("ETag")))?;
            receipts.push(format!(
                "<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
            ));
            part = parts.read().await?;
        }
        let receipts = receipts.concat();
        let body = format!("<CompleteMultipartUpload>{receipts}</CompleteMultipartUpload>");
        let headers = [("content-type", "application/xml")];
        let response = self.exchange("POST", upload, &headers, body.into(), RECEIPT_BYTES_MAX);
        let body = response.await.map_err(io::Error::other)?.body;
        // S3 sends the status 200 before it knows the result.
        let result = String::from_utf8_lossy(&body);
        if result.contains("<Error>") {
            return Err(io::Error::other(RequestError::Service {
                status: 200,
                code: text(&result, "Code").unwrap_or_default(),
                message: text(&result, "Message").unwrap_or_default(),
            }));
        }
        Ok(())
    }
}

/// Joins the pieces of a stream to parts.
struct Parts {
    /// `None` after its end.
    content: Option<Pieces>,
    part_bytes: usize,
}

impl Parts {
    /// The next part; empty after the last.
    async fn read(&mut self) -> io::Result<Bytes> {
        let mut part = BytesMut::new();
        while part.len() < self.part_bytes {
            let Some(content) = &mut self.content else {
                break;
            };
            let piece = content.try_next().await?;
            match piece {
                Some(piece) => part.extend_from_slice(&piece),
                None => self.content = None,
            }
        }
        Ok(part.freeze())
    }
}

/// Returns the objects and prefixes of one page, or `None` if the page is not a valid listing.
fn listed_names(page: &str, prefix: &str) -> Option<Vec<(String, Option<u64>)>> {
    // The decoder stops silently at a syntax error, which would look like a shorter listing.
    if document(page).any(|token| token.is_err()) {
        return None;
    }
    let mut document = document(page);
    let mut root = document.root_element().ok()?;
    if !root.start_el().matches("ListBucketResult") {
        return None;
    }
    let mut names = Vec::new();
    while let Some(mut element) = root.next_tag() {
        names.extend(listed_name(&mut element, prefix));
    }
    Some(names)
}

/// Reads a `Contents` or `CommonPrefixes` element. Returns `None` for any other element.
fn listed_name(element: &mut ScopedDecoder<'_, '_>, prefix: &str) -> Option<(String, Option<u64>)> {
    let is_object = match element.start_el().local() {
        "Contents" => true,
        "CommonPrefixes" => false,
        _ => return None,
    };
    let mut key = None;
    let mut size = None;
    while let Some(mut field) = element.next_tag() {
        if matches!(field.start_el().local(), "Key" | "Prefix") {
            key = try_data(&mut field).ok();
        } else if field.start_el().matches("Size") {
            size = try_data(&mut field).ok()?.parse::<u64>().ok();
        }
    }
    let name = key?.strip_prefix(prefix)?.trim_end_matches('/').to_owned();
    let size = if is_object { Some(size?) } else { None };
    Some((name, size))
}

/// Returns the unescaped text of the first element named `tag`.
fn text(xml: &str, tag: &str) -> Option<String> {
    let mut document = document(xml);
    let start =
        std::iter::from_fn(|| document.next_start_element()).find(|start| start.matches(tag))?;
    let mut element = document.scoped_to(start);
    let text = try_data(&mut element).ok()?;
    Some(text.into_owned())
}

/// Skips leading whitespace, which servers may send as a keep-alive but XML forbids before the declaration.
fn document(xml: &str) -> Document<'_> {
    Document::new(xml.trim_start())
}

fn malformed(missing: &str) -> RequestError {
    let why = format!("the response of S3 has no {missing}");
    RequestError::Unreachable { why }
}

#[cfg(test)]
mod tests {
    use futures_util::stream::{self, StreamExt};
    use tokio::sync::mpsc::Receiver;

    use super::*;
    use crate::aws::s3::tests::s3;
    use crate::http::tests::{answer, server};

    fn request_lines(requests: &mut Receiver<String>) -> Vec<String> {
        let all = std::iter::from_fn(|| requests.try_recv().ok());
        all.map(|request| request.split(" HTTP/").next().unwrap().to_owned())
            .collect()
    }

    #[tokio::test]
    async fn list_follows_pages_and_names_objects_and_prefixes() {
        let pages = [
            "<Prefix>p/</Prefix><NextContinuationToken>a+b</NextContinuationToken><Contents><Key>p/a&amp;b</Key><Size>3</Size></Contents>",
            "<Prefix>p/</Prefix><CommonPrefixes><Prefix>p/dir/</Prefix></CommonPrefixes>",
        ];
        let pages = pages.map(|page| format!("<ListBucketResult>{page}</ListBucketResult>"));
        let answers = pages.map(|page| answer("200 OK", "", &page));
        let (address, mut requests) = server(answers.to_vec()).await;
        let s3 = s3(format!("http://{address}"));
        assert_eq!(
            s3.list("bucket", "p/").await.unwrap(),
            [("a&b".to_owned(), Some(3)), ("dir".to_owned(), None)]
        );
        assert_eq!(
            request_lines(&mut requests)[1],
            "GET /bucket?list-type=2&delimiter=%2F&prefix=p%2F&continuation-token=a%2Bb"
        );
    }

    #[test]
    fn numeric_entities_are_decoded_once() {
        let page = r#"
            <?xml version="1.0" encoding="UTF-8"?>
            <ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">
                <StartAfter/>
                <Contents><Key>p/a&#39;b&#x26;lt;</Key><Owner><ID>1</ID></Owner><Size>3</Size></Contents>
                <CommonPrefixes><Prefix>p/a&#43;b/</Prefix></CommonPrefixes>
                <NextContinuationToken>a&#x3D;</NextContinuationToken>
            </ListBucketResult>"#;
        assert_eq!(
            listed_names(page, "p/").unwrap(),
            [("a'b&lt;".to_owned(), Some(3)), ("a+b".to_owned(), None)]
        );
        assert_eq!(text(page, "NextContinuationToken").unwrap(), "a=");
    }

    #[test]
    fn invalid_listing_is_rejected() {
        for page in ["", "<html/>", "<ListBucketResult><<</ListBucketResult>"] {
            assert_eq!(listed_names(page, ""), None, "{page}");
        }
    }

    #[tokio::test]
    async fn range_behind_the_end_is_empty() {
        let (address, mut requests) = server(vec![
            answer("206 Partial Content", "", "cd"),
            answer("416 Range Not Satisfiable", "", ""),
        ])
        .await;
        let s3 = s3(format!("http://{address}"));
        assert_eq!(s3.get_range("bucket", "k", 2, 4).await.unwrap(), "cd");
        assert!(requests.recv().await.unwrap().contains("range: bytes=2-5"));
        assert_eq!(s3.get_range("bucket", "k", 4, 4).await.unwrap(), "");
    }

    #[tokio::test]
    async fn upload_in_parts_is_completed_or_aborted() {
        let complete = "POST /bucket/k?uploadId=7";
        let abort = "DELETE /bucket/k?uploadId=7";
        let refusal = "<Error><Code>InternalError</Code></Error>";
        for (is_broken, result, last) in [
            (false, "<CompleteMultipartUploadResult/>", complete),
            (false, refusal, abort),
            (true, "", abort),
        ] {
            let (address, mut requests) = server(vec![
                answer("200 OK", "", "<UploadId>7</UploadId>"),
                answer("200 OK", "etag: \"1\"\r\n", ""),
                answer("200 OK", "etag: \"2\"\r\n", ""),
                answer("200 OK", "", result),
            ])
            .await;
            let mut pieces = Vec::from(["a", "b", "cd"].map(|piece| Ok(Bytes::from(piece))));
            if is_broken {
                pieces.push(Err(io::Error::other("broken")));
            }
            let parts = Parts {
                content: Some(stream::iter(pieces).boxed()),
                part_bytes: 2,
            };
            let s3 = s3(format!("http://{address}"));
            let outcome = s3.put_parts("bucket", "k", parts).await;
            assert_eq!(outcome.is_ok(), last == complete, "{outcome:?}");
            let lines = request_lines(&mut requests);
            assert_eq!(lines[2], "PUT /bucket/k?uploadId=7&partNumber=2");
            assert_eq!(lines.last().unwrap(), last);
        }
    }
}
