//! The grid of loads: payload size, number of callers, and route.

use super::payload::Payload;

/// The route of a call to the function.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum CallPath {
    Nginx,
    Caddy,
    Haproxy,
    Pingora,
    Chain,
    Local,
    Forward,
    Event,
    /// A subscription of a function with the format `raw`.
    Raw,
    Domain,
    /// A domain with HTTPS and HTTP/2, and a container.
    Https,
    /// A domain, and a response of 100 kB.
    Page,
    /// A domain that compresses 100 kB of HTML with gzip.
    Compressed,
    /// A domain, and a response of 100 MB.
    Download,
    /// A domain, and a new TLS connection for each request.
    Handshake,
}

/// The number of callers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Load {
    Callers(usize),
    Paced,
}

/// One load with one payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Cell {
    pub(super) payload: Payload,
    pub(super) load: Load,
}

/// A comparison of Hearth with another proxy.
#[derive(Debug, Clone, Copy)]
pub(super) struct Comparison {
    pub(super) ours: CallPath,
    pub(super) reference: CallPath,
    /// The prefix of its rows' names.
    pub(super) prefix: &'static str,
}

/// A warm call that runs on the called node, compared with one nginx.
pub(super) const WARM: Comparison = Comparison {
    ours: CallPath::Local,
    reference: CallPath::Nginx,
    prefix: "warm",
};

/// A call that the node forwards, compared with a chain of two nginx.
pub(super) const FORWARD: Comparison = Comparison {
    ours: CallPath::Forward,
    reference: CallPath::Chain,
    prefix: "forward",
};

/// An `http` event for a webhook, compared with one nginx before the same upstream.
pub(super) const HTTP_EVENT: Comparison = Comparison {
    ours: CallPath::Event,
    reference: CallPath::Nginx,
    prefix: "http_event",
};

/// The comparisons that have all cells, variants and counted costs.
pub(super) const COMPARISONS: [Comparison; 3] = [WARM, FORWARD, HTTP_EVENT];

/// The comparisons that have only some cells.
const FURTHER: [(&str, CallPath, CallPath); 10] = [
    ("raw", CallPath::Raw, CallPath::Nginx),
    ("domain", CallPath::Domain, CallPath::Nginx),
    ("domain_https", CallPath::Https, CallPath::Nginx),
    ("domain_100k", CallPath::Page, CallPath::Nginx),
    ("domain_gzip", CallPath::Compressed, CallPath::Nginx),
    ("domain_100m", CallPath::Download, CallPath::Nginx),
    ("domain_handshake", CallPath::Handshake, CallPath::Nginx),
    ("domain_caddy", CallPath::Domain, CallPath::Caddy),
    ("warm_haproxy", CallPath::Local, CallPath::Haproxy),
    ("warm_pingora", CallPath::Local, CallPath::Pingora),
];

impl CallPath {
    /// Our routes of [`COMPARISONS`].
    pub(super) const HEARTH: [Self; 3] = [Self::Local, Self::Forward, Self::Event];

    /// The routes through a domain.
    pub(super) const DOMAINS: [Self; 6] = [
        Self::Domain,
        Self::Https,
        Self::Page,
        Self::Compressed,
        Self::Download,
        Self::Handshake,
    ];

    /// Whether the callers use TLS.
    pub(super) fn has_tls(self) -> bool {
        matches!(self, Self::Https | Self::Handshake)
    }

    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Caddy => "caddy",
            Self::Nginx => "nginx",
            Self::Haproxy => "haproxy",
            Self::Pingora => "pingora",
            Self::Chain => "nginx, TLS, nginx",
            Self::Local => "node",
            Self::Forward => "node, TLS, node",
            Self::Event => "http event",
            Self::Raw => "raw route",
            Self::Domain | Self::Page | Self::Compressed | Self::Download => "domain",
            Self::Https | Self::Handshake => "TLS, domain",
        }
    }
}

impl Load {
    /// Whether its figure is a rate, and not a latency.
    pub(super) fn measures_rate(self) -> bool {
        matches!(self, Self::Callers(2..))
    }
}

impl Comparison {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let further = FURTHER.map(|(prefix, ours, reference)| Self {
            ours,
            reference,
            prefix,
        });
        COMPARISONS.into_iter().chain(further)
    }

    pub(super) fn is_with_nginx(self) -> bool {
        matches!(self.reference, CallPath::Nginx | CallPath::Chain)
    }

    pub(super) fn cells(self) -> Vec<Cell> {
        use Load::{Callers, Paced};
        use Payload::{Large, Small};
        let (payloads, loads): (&[_], &[_]) = match self.ours {
            CallPath::Local if !self.is_with_nginx() => {
                (&[Small], &[Callers(1), Callers(64), Paced])
            }
            CallPath::Local | CallPath::Forward | CallPath::Event => (
                &[Small, Large],
                &[Callers(1), Callers(16), Callers(64), Paced],
            ),
            CallPath::Raw => (&[Small], &[Callers(1), Callers(64)]),
            CallPath::Download => (&[Small], &[Callers(2)]),
            CallPath::Handshake => (&[Small], &[Callers(16)]),
            _ => (&[Small], &[Callers(64)]),
        };
        payloads
            .iter()
            .flat_map(|&payload| loads.iter().map(move |&load| Cell { payload, load }))
            .collect()
    }

    /// The names of all its rows.
    pub(super) fn names(self) -> Vec<String> {
        self.cells()
            .into_iter()
            .flat_map(|cell| self.names_of(cell))
            .collect()
    }

    /// The names of the rows that are measured together.
    pub(super) fn names_of(self, cell: Cell) -> impl Iterator<Item = String> {
        std::iter::once(self.name(cell)).chain(self.processor_time_name(cell))
    }

    /// The name of the row that stands beside a rate.
    pub(super) fn processor_time_name(self, cell: Cell) -> Option<String> {
        Some(format!("{}_cpu_us", self.name(cell).strip_suffix("_rps")?))
    }

    /// The name of the row.
    pub(super) fn name(self, cell: Cell) -> String {
        let way = self.prefix;
        let payload = match cell.payload {
            Payload::Small => "",
            Payload::Large => "100k_",
        };
        match cell.load {
            Load::Callers(1) => format!("{way}_{payload}c1_added"),
            Load::Callers(callers) => format!("{way}_{payload}c{callers}_rps"),
            Load::Paced => format!("{way}_{payload}paced_p99"),
        }
    }
}
