//! Streamed responses that start with a head: a response object without a body, then eight NUL bytes, then the body.

use bytes::Bytes;

use super::{Answer, MalformedResponse};

const MEDIA_TYPE: &str = "application/vnd.awslambda.http-integration-response";
const SEPARATOR: [u8; 8] = [0; 8];

/// Bounds the memory for a stream that never ends its head.
const HEAD_BYTES_MAX: usize = 64 * 1024;

/// Buffers the chunks of a streamed response until its head is complete.
#[derive(Debug, Default)]
pub struct HeadReader {
    head: Vec<u8>,
}

impl HeadReader {
    /// Returns a reader if responses of this media type have a head.
    pub fn for_type(content_type: Option<&str>) -> Option<Self> {
        content_type?
            .eq_ignore_ascii_case(MEDIA_TYPE)
            .then(Self::default)
    }

    /// Adds a chunk. Once the head is complete, returns it with the rest of the chunk as its body.
    ///
    /// # Errors
    /// Fails if the head is too long or is not a response object.
    pub fn push(&mut self, chunk: &Bytes) -> Result<Option<Answer>, MalformedResponse> {
        for (position, byte) in chunk.iter().enumerate() {
            self.head.push(*byte);
            if let Some(head) = self.head.strip_suffix(&SEPARATOR) {
                let body = chunk.slice(position + 1..);
                return Ok(Some(Answer {
                    body,
                    ..Answer::read(head)?
                }));
            }
            if self.head.len() >= HEAD_BYTES_MAX {
                return Err(self.incomplete());
            }
        }
        Ok(None)
    }

    /// The error for a response that ends before its head is complete.
    pub fn incomplete(&self) -> MalformedResponse {
        MalformedResponse(format!(
            "the streamed response's head is not terminated by eight NUL bytes within {} bytes",
            self.head.len()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn head_is_found_at_any_chunk_size() {
        let sent = b"{\"statusCode\":201}\0\0\0\0\0\0\0\0\0body";
        for size in 1..=sent.len() {
            let mut reader = HeadReader::default();
            let mut chunks = sent.chunks(size).map(Bytes::from_static);
            let answer = chunks
                .find_map(|chunk| reader.push(&chunk).unwrap())
                .unwrap();
            let body: Vec<u8> = answer.body.into_iter().chain(chunks.flatten()).collect();
            assert_eq!((answer.status, &body[..]), (201, &b"\0body"[..]));
        }
    }

    #[test]
    fn endless_head_is_refused() {
        let why = HeadReader::default().push(&vec![b' '; HEAD_BYTES_MAX].into());
        assert!(why.unwrap_err().to_string().contains("within 65536 bytes"));
    }
}
