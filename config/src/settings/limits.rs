//! `[limits]`: limits on requests and connections of clients.

use std::time::Duration;

use bytesize::ByteSize;

use super::Error;
use super::error::{above_zero, require};
use super::field::{section, size};

/// A lower limit would reject ordinary browser requests. A higher one would not fit into one buffer.
const HEAD_MIN: ByteSize = ByteSize::kib(4);
const HEAD_MAX: ByteSize = ByteSize::kib(256);

section! {
    /// Limits on requests and connections of clients.
    pub struct LimitsSettings {
        /// Maximum size of a request body. A function's `bodyBytes` can set a lower limit.
        #[serde(with = "size")]
        pub body_max: ByteSize = ByteSize::mib(6),
        /// Maximum total size of all request bodies in flight, not counting bodies of up to 64 KiB. Further requests
        /// get 503. Responses that clients have not read yet can use the same amount, and then go to disk. A function that
        /// has reached its share of either gets 429. Running jobs can also use this amount, and further ones wait.
        #[serde(with = "size")]
        pub bodies_max: ByteSize = ByteSize::mib(512),
        /// Maximum size of the request line and all headers of a request, from 4 to 256 KiB. A request may have at most 100 headers.
        #[serde(with = "size")]
        pub head_max: ByteSize = ByteSize::kib(64),
        /// Maximum size of a function's response that is not streamed. The default matches AWS Lambda: 6 MiB plus 100
        /// bytes.
        #[serde(with = "size")]
        pub answer_max: ByteSize = ByteSize::b(6_291_556),
        /// Maximum size of a streamed response. By default, web servers have no limit on domains and plain URLs, and
        /// all other streams have 1 GiB.
        #[serde(with = "size::option")]
        pub stream_max: Option<ByteSize> = None,
        /// How long a function may send nothing during a streamed response.
        #[serde(with = "super::duration_text")]
        pub stream_idle_timeout: Duration = Duration::from_mins(1),
        /// Maximum size of a request body that a domain streams to a web server. A function's `bodyBytes` can set a lower limit.
        #[serde(with = "size")]
        pub upload_max: ByteSize = ByteSize::gib(5),
        /// How long a streamed request body may stall, or fall behind a rate of 1 kB/s.
        #[serde(with = "super::duration_text")]
        pub upload_idle_timeout: Duration = Duration::from_mins(1),
        /// Disk space for request and response bodies that wait for slow clients. A space can use half of it, a function
        /// three eighths, a client a quarter, and a request an eighth. The node uses less if its disk is nearly full.
        #[serde(with = "size")]
        pub buffer_max: ByteSize = ByteSize::gib(8),
        /// Maximum open client WebSockets on this node, capped at 75% of `connections_max`. Further ones get 503.
        pub websockets_max: usize = 3072,
        /// Maximum open client WebSockets per space on this node. Further ones get 429.
        pub websockets_per_space_max: usize = 2048,
        /// Time without a byte in either direction after which a WebSocket is closed.
        #[serde(with = "super::duration_text")]
        pub websocket_idle_timeout: Duration = Duration::from_mins(10),
        /// Time for which a WebSocket, or an event stream that a client requested with GET, stays open after its node began to drain, or its instance or version was replaced.
        #[serde(with = "super::duration_text")]
        pub websocket_grace: Duration = Duration::from_secs(10),
        /// Maximum client invocations in flight on this node. Further ones get 503. One function can use about 85%, and then
        /// its calls get 429.
        pub in_flight_max: usize = 2048,
        /// Maximum concurrent requests per user to this node's config API, including log streams. Further ones get 429.
        /// Admins are exempt.
        pub config_requests_per_user_max: usize = 128,
        /// Maximum open client connections per listener. Further clients replace the connection that was idle longest, or wait.
        pub connections_max: usize = 4096,
        /// Maximum open client connections per listener from one address, or from one /64 network of IPv6. Further ones replace an idle one, or are closed immediately.
        /// Behind a proxy or load balancer, all clients have the same address: set this to `connections_max`.
        pub connections_per_address_max: usize = 2048,
        /// Maximum concurrent requests on one HTTP/2 connection.
        pub streams_max: u32 = 128,
        /// Time limit for a client to send the headers of a request.
        #[serde(with = "super::duration_text")]
        pub head_timeout: Duration = Duration::from_secs(10),
        /// Time for which a client connection may be idle between two requests, at least `head_timeout`. It should be longer than the idle timeout of
        /// proxies and clients, so that they do not send a request on a connection that the node is closing.
        #[serde(with = "super::duration_text")]
        pub idle_timeout: Duration = Duration::from_mins(2),
        /// How long a request body may stall, or fall behind a rate of 1 kB/s.
        #[serde(with = "super::duration_text")]
        pub body_timeout: Duration = Duration::from_secs(30),
        /// Time without progress after which a connection is closed, if the client does not read the response.
        #[serde(with = "super::duration_text")]
        pub write_timeout: Duration = Duration::from_mins(1),
        /// Time that a write to the config API waits until this node has applied it.
        #[serde(with = "super::duration_text")]
        pub apply_timeout: Duration = Duration::from_secs(2),
        /// Maximum number of other peers to try after a peer rejects an invocation.
        pub refusals_max: u32 = 2,
    }
}

impl LimitsSettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("limits", self: body_max, answer_max, stream_idle_timeout, upload_max, buffer_max, upload_idle_timeout, websockets_max, websockets_per_space_max, websocket_idle_timeout, in_flight_max, config_requests_per_user_max, connections_max, connections_per_address_max, streams_max, head_timeout, idle_timeout, body_timeout, write_timeout, apply_timeout);
        require(
            self.stream_max != Some(ByteSize::b(0)),
            "limits.stream_max",
            0,
            "more than 0",
        )?;
        require(
            (HEAD_MIN..=HEAD_MAX).contains(&self.head_max),
            "limits.head_max",
            size::text(self.head_max),
            "a size from 4KiB to 256KiB",
        )?;
        require(
            self.bodies_max >= self.body_max,
            "limits.bodies_max",
            size::text(self.bodies_max),
            "at least limits.body_max",
        )?;
        require(
            self.refusals_max <= 10,
            "limits.refusals_max",
            self.refusals_max,
            "10 or less",
        )
    }
}
