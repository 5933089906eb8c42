//! The client for instances, and for webhooks without TLS. Dropping a request closes its connection.

mod connection;
mod duplex;
mod large_payloads;
mod pool;

pub use self::connection::{Connection, Error, peek};
pub use self::duplex::{Duplex, DuplexError, SendProgress, SendState};
pub use self::pool::{Content, ExchangeOutcome, Pool, RequestTimeouts, is_out_of_sockets};
