//! Serves the requests of one connection sequentially.
//!
//! The caller enforces timeouts: [`Activity`] for request heads, the handler for bodies, and the stream for writes.

use std::error::Error;
use std::future::poll_fn;
use std::io;

use bytes::Bytes;
use http::{Request, Response};
use http_body::Body;
use tokio::io::{AsyncRead, AsyncWrite};

mod activity;
mod connection;
mod field_lines;
mod half_close;
mod incoming;
mod request;
mod response;
mod runtime;

pub use self::activity::Activity;
use self::connection::Connection;
pub use self::field_lines::FieldLines;
pub use self::incoming::{FullDuplex, Incoming, Tunnel};
use self::request::Caller;
pub use self::request::HeadError;
use self::response::ResponseWriter;
pub use self::runtime::RuntimeConnection;

/// How a connection is served.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// The largest head of a request.
    pub head_bytes_max: usize,
    /// Whether a client may close its writing side and still get its answer. Otherwise that cancels its request.
    pub allows_half_close: bool,
    /// Whether responses get a `date` header.
    pub sends_date: bool,
}

/// Serves requests until the connection ends. When the client disconnects, the handler's future or its body is dropped.
///
/// # Errors
/// When the connection breaks or the body of a response fails. The stream is not shut down then, so that the client can tell.
pub async fn serve<S, F, B>(
    stream: S,
    options: Options,
    activity: &Activity,
    handler: impl Fn(Request<Incoming>) -> F,
) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
    F: Future<Output = Response<B>>,
    B: Body<Data = Bytes, Error: Into<Box<dyn Error + Send + Sync>>> + Unpin,
{
    let mut connection = Connection::new(stream, options, Caller::Client);
    loop {
        let request = poll_fn(|context| connection.poll_request(context)).await?;
        activity.begin_request();
        let Some(request) = request else { break };
        let mut sending = {
            // Boxed, so that idle connections stay small.
            let mut answering = crate::boxed(|| handler(request));
            poll_fn(|context| {
                let response = connection.poll_handler(context, answering.as_mut());
                response.map_ok(|response| {
                    connection.begin_response(context, &response);
                    connection.exchange.is_kept &= !activity.is_closing();
                    ResponseWriter::begin(&mut connection, response)
                })
            })
            .await?
        };
        poll_fn(|context| sending.poll(&mut connection, context)).await?;
        if !connection.exchange.is_kept || activity.is_closing() {
            break;
        }
        connection.reset_input();
        activity.end_request();
    }
    Box::pin(connection.close()).await
}

/// Discards input until the client closes a connection that [`serve`] has finished with.
///
/// The end of a response waits in the kernel until a slow client reads it. Once the socket is closed, the kernel drops
/// it after a few minutes, or as soon as more input arrives.
pub async fn wait_for_close(stream: &mut (impl AsyncRead + Unpin)) {
    // A broken connection is closed too.
    let _ = tokio::io::copy(stream, &mut tokio::io::sink()).await;
}

#[cfg(test)]
mod tests;
