//! The messages of a user's connection to a private port, and their encodings. See docs/adr/0097.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::one_off::{CommandExit, JsonLines, RunInput, RunOutput, json_line};

/// The value of the `Upgrade` header that selects [`Encoding::Frames`].
pub const UPGRADE_PROTOCOL: &str = "hearth-tunnel";

/// The most bytes in one message. Their base64 fits into a line.
pub const DATA_BYTES_MAX: usize = 64 * 1024;

const HEADER_BYTES: usize = 5;
const DATA: u8 = 0;
const EOF: u8 = 1;
const ERROR: u8 = 2;

/// What one side tells the other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// Bytes of the connection. An empty message only keeps proxies from closing it.
    Data(Bytes),
    /// The sender has closed its direction.
    Eof,
    /// The connection broke for this reason.
    Error(String),
}

/// How the messages of one direction are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    /// After an upgrade: `u8 kind | u32 length | bytes`, big endian.
    Frames,
    /// The lines of a request without an upgrade. They only carry data, and the end of the request stands for [`Message::Eof`].
    RequestLines,
    /// The lines of the response to such a request.
    ResponseLines,
}

/// Splits a stream into messages.
#[derive(Debug)]
pub struct Decoder {
    encoding: Encoding,
    frames: BytesMut,
    lines: JsonLines,
}

impl Encoding {
    /// Encodes a message, whose data or text must not exceed [`DATA_BYTES_MAX`].
    pub fn encode(self, message: Message) -> Bytes {
        match (self, message) {
            (Self::Frames, Message::Data(bytes)) => frame(DATA, &bytes),
            (Self::Frames, Message::Eof) => frame(EOF, &[]),
            (Self::Frames, Message::Error(why)) => frame(ERROR, why.as_bytes()),
            (_, Message::Data(bytes)) if bytes.is_empty() => Bytes::from_static(b"\n"),
            (Self::RequestLines, Message::Data(bytes)) => json_line(&RunInput::Stdin(bytes)),
            (Self::RequestLines, Message::Eof | Message::Error(_)) => Bytes::from_static(b"\n"),
            (Self::ResponseLines, Message::Data(bytes)) => json_line(&RunOutput::Stdout(bytes)),
            (Self::ResponseLines, Message::Eof) => json_line(&RunOutput::Exit(CommandExit {
                code: 0,
                reason: None,
            })),
            (Self::ResponseLines, Message::Error(why)) => json_line(&RunOutput::Error(why)),
        }
    }
}

impl Decoder {
    /// A decoder that has no bytes yet.
    pub fn new(encoding: Encoding) -> Self {
        Self {
            encoding,
            frames: BytesMut::new(),
            lines: JsonLines::default(),
        }
    }

    /// Adds the next piece of the stream.
    pub fn push(&mut self, piece: &[u8]) {
        match self.encoding {
            Encoding::Frames => self.frames.extend_from_slice(piece),
            Encoding::RequestLines | Encoding::ResponseLines => self.lines.push(piece),
        }
    }

    /// Takes the next message; `None` if none is complete.
    ///
    /// # Errors
    /// Fails if the message is too long or invalid.
    pub fn take(&mut self) -> Result<Option<Message>, String> {
        Ok(match self.encoding {
            Encoding::Frames => self.take_frame()?,
            Encoding::RequestLines => self.lines.take::<RunInput>()?.map(|line| match line {
                RunInput::Stdin(bytes) => Message::Data(bytes),
                RunInput::Resize(_) => Message::Data(Bytes::new()),
            }),
            Encoding::ResponseLines => self.lines.take::<RunOutput>()?.map(|line| match line {
                RunOutput::Stdout(bytes) | RunOutput::Stderr(bytes) => Message::Data(bytes),
                RunOutput::Exit(_) => Message::Eof,
                RunOutput::Error(why) => Message::Error(why),
            }),
        })
    }

    fn take_frame(&mut self) -> Result<Option<Message>, String> {
        let Some(mut header) = self.frames.get(..HEADER_BYTES) else {
            return Ok(None);
        };
        let kind = header.get_u8();
        let length = header.get_u32() as usize;
        if kind > ERROR || length > DATA_BYTES_MAX {
            return Err(format!(
                "a frame has kind {kind} and {length} bytes, expected a kind up to {ERROR} and at most {DATA_BYTES_MAX} bytes"
            ));
        }
        if self.frames.len() < HEADER_BYTES + length {
            return Ok(None);
        }
        self.frames.advance(HEADER_BYTES);
        let bytes = self.frames.split_to(length).freeze();
        Ok(Some(match kind {
            DATA => Message::Data(bytes),
            EOF => Message::Eof,
            _ => Message::Error(String::from_utf8_lossy(&bytes).into_owned()),
        }))
    }
}

fn frame(kind: u8, bytes: &[u8]) -> Bytes {
    let mut frame = Vec::with_capacity(HEADER_BYTES + bytes.len());
    frame.put_u8(kind);
    frame.put_u32(u32::try_from(bytes.len()).unwrap_or(u32::MAX));
    frame.put_slice(bytes);
    frame.into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn messages() -> impl Strategy<Value = Vec<Message>> {
        let data = prop::collection::vec(any::<u8>(), 1..40);
        let message = prop_oneof![
            data.prop_map(|bytes| Message::Data(bytes.into())),
            Just(Message::Eof),
            any::<String>().prop_map(Message::Error),
        ];
        prop::collection::vec(message, 0..6)
    }

    proptest! {
        #[test]
        fn messages_survive_any_split(sent in messages(), size in 1..50_usize) {
            for encoding in [Encoding::Frames, Encoding::ResponseLines] {
                let wire: Vec<u8> = sent.iter().flat_map(|message| encoding.encode(message.clone())).collect();
                let mut decoder = Decoder::new(encoding);
                let mut read = Vec::new();
                for piece in wire.chunks(size) {
                    decoder.push(piece);
                    read.extend(std::iter::from_fn(|| decoder.take().unwrap()));
                }
                prop_assert_eq!(&read, &sent);
            }
        }
    }

    #[test]
    fn encodings_keep_their_bytes() {
        use Encoding::{Frames, RequestLines, ResponseLines};
        let data = |text: &'static str| Message::Data(text.into());
        for (encoding, message, expected) in [
            (Frames, data("hi"), "\0\0\0\0\x02hi"),
            (Frames, data(""), "\0\0\0\0\0"),
            (Frames, Message::Eof, "\x01\0\0\0\0"),
            (Frames, Message::Error("x".into()), "\x02\0\0\0\x01x"),
            (RequestLines, data("hi"), "{\"stdin\":\"aGk=\"}\n"),
            (ResponseLines, data(""), "\n"),
            (ResponseLines, Message::Eof, "{\"exit\":{\"code\":0}}\n"),
        ] {
            assert_eq!(encoding.encode(message), expected);
        }
    }

    #[test]
    fn invalid_frame_is_rejected_before_its_bytes_arrive() {
        let take = |header: &[u8]| {
            let mut decoder = Decoder::new(Encoding::Frames);
            decoder.push(header);
            decoder.take()
        };
        assert_eq!(take(&[0, 0, 1, 0, 0]), Ok(None));
        assert!(take(&[0, 0, 1, 0, 1]).unwrap_err().contains("65537 bytes"));
        assert!(take(&[3, 0, 0, 0, 1]).unwrap_err().contains("kind 3"));
    }
}
