//! The listeners of a node, and their names.

/// One of the listeners.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Listener {
    Functions,
    Events,
    Config,
    /// Serves only domains, without TLS.
    Http,
    /// Serves only domains, with TLS.
    Https,
    /// Serves the instances of the node's functions.
    Inner,
}

impl Listener {
    /// The setting that configures the listener's address.
    pub(crate) fn key(self) -> &'static str {
        match self {
            Self::Functions => "listen.functions",
            Self::Events => "listen.events",
            Self::Config => "listen.config",
            Self::Http => "listen.http",
            Self::Https => "listen.https",
            Self::Inner => "listen.inner_port",
        }
    }

    /// The listener's name in metrics and in `x-hearth-api`.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Functions => "functions",
            Self::Events => "events",
            Self::Config => "config",
            Self::Http => "http",
            Self::Https => "https",
            Self::Inner => "inner",
        }
    }
}
