//! HTTP/1 on the warm path: the server for clients, peers and Lambda runtimes, and the client for instances and webhooks.
//!
//! A connection is driven by the one future that uses it. There is no task or channel between them, and no timer is created for a
//! request (docs/adr/0053). Tasks only send a streamed request ([`Duplex`], docs/adr/0070), and probe a server (docs/adr/0089).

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
    SendProgress, SendState, peek,
};
pub use self::output::{Output, write_content_length, write_field};
pub use self::timer::Timer;
pub use self::when_woken::WhenWoken;
