//! HTTP/1 on the warm path: the server for clients, peers and Lambda runtimes, and the client for instances and
//! webhooks.
//!
//! # Invariants
//!
//! - The future that uses a connection also drives it. Requests create no task, channel or timer, which would slow
//!   every warm call (docs/adr/0035). Tasks only send streamed requests ([`Duplex`], docs/adr/0016) and probe servers
//!   (docs/adr/0035).
//! - A connection serves nothing after a request with ambiguous framing, which prevents request smuggling.

pub mod answer;
mod batch;
mod boxed;
mod client;
mod output;
pub mod server;
mod timer;
mod when_woken;

pub use self::answer::{Answer, AnswerOptions, RemainingBody, RetryHints};
pub use self::batch::join_batch;
pub use self::boxed::boxed;
pub use self::client::{
    Connection, Content, Duplex, DuplexError, Error, ExchangeOutcome, Pool, RequestTimeouts,
    SendProgress, SendState, is_out_of_sockets, peek,
};
pub use self::output::{Output, write_content_length, write_field, write_request_length};
pub use self::timer::Timer;
pub use self::when_woken::WhenWoken;
