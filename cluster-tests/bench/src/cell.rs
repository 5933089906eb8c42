//! The grid of loads: payload size, number of callers, and route.

use bytes::Bytes;

use super::report::Target;

/// The route of a call to the function.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Way {
    Direct,
    Nginx,
    Haproxy,
    Pingora,
    Chain,
    Local,
    Forward,
    Event,
}

/// The size of the payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Payload {
    Small,
    Large,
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
    pub(super) ours: Way,
    pub(super) reference: Way,
    /// The prefix of its rows' names.
    pub(super) prefix: &'static str,
}

/// A warm call that runs on the called node, compared with one nginx.
pub(super) const WARM: Comparison = Comparison {
    ours: Way::Local,
    reference: Way::Nginx,
    prefix: "warm",
};

/// A call that the node forwards, compared with a chain of two nginx.
pub(super) const FORWARD: Comparison = Comparison {
    ours: Way::Forward,
    reference: Way::Chain,
    prefix: "forward",
};

/// An `http` event for a webhook, compared with one nginx before the same upstream.
pub(super) const HTTP_EVENT: Comparison = Comparison {
    ours: Way::Event,
    reference: Way::Nginx,
    prefix: "http_event",
};

/// The comparisons with nginx.
pub(super) const COMPARISONS: [Comparison; 3] = [WARM, FORWARD, HTTP_EVENT];

/// The comparisons with other proxies, which have no targets.
const OTHER_PROXIES: [Comparison; 2] = [
    Comparison {
        ours: Way::Local,
        reference: Way::Haproxy,
        prefix: "warm_haproxy",
    },
    Comparison {
        ours: Way::Local,
        reference: Way::Pingora,
        prefix: "warm_pingora",
    },
];

impl Way {
    /// The routes through nodes.
    pub(super) const HEARTH: [Self; 3] = [Self::Local, Self::Forward, Self::Event];

    pub(super) const ALL: [Self; 8] = [
        Self::Direct,
        Self::Nginx,
        Self::Haproxy,
        Self::Pingora,
        Self::Chain,
        Self::Local,
        Self::Forward,
        Self::Event,
    ];

    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Nginx => "nginx",
            Self::Haproxy => "haproxy",
            Self::Pingora => "pingora",
            Self::Chain => "nginx, TLS, nginx",
            Self::Local => "node",
            Self::Forward => "node, TLS, node",
            Self::Event => "http event",
        }
    }
}

impl Payload {
    /// JSON of exactly this size.
    pub(super) fn bytes(self) -> Bytes {
        let len = match self {
            Self::Small => 100,
            Self::Large => 100 * 1024,
        };
        let frame = br#"{"text":""}"#.len();
        format!(r#"{{"text":"{}"}}"#, "x".repeat(len - frame)).into()
    }

    fn label(self) -> &'static str {
        match self {
            Self::Small => "100 B",
            Self::Large => "100 KiB",
        }
    }
}

impl Cell {
    /// All cells, those with targets first.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let loads = [
            Load::Callers(1),
            Load::Callers(16),
            Load::Callers(64),
            Load::Paced,
        ];
        [Payload::Small, Payload::Large]
            .into_iter()
            .flat_map(move |payload| loads.map(|load| Self { payload, load }))
    }

    pub(super) fn label(self) -> String {
        match self.load {
            Load::Callers(callers) => format!("{}, {callers} at once", self.payload.label()),
            Load::Paced => format!("{}, paced", self.payload.label()),
        }
    }
}

impl Comparison {
    /// All rows: every cell against nginx, and the cells with a target against the other proxies.
    pub(super) fn rows() -> impl Iterator<Item = (Self, Cell)> {
        let cells = |comparison| Cell::all().map(move |cell| (comparison, cell));
        let others = OTHER_PROXIES
            .into_iter()
            .flat_map(cells)
            .filter(|(_, cell)| WARM.target(*cell).is_some());
        COMPARISONS.into_iter().flat_map(cells).chain(others)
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

    pub(super) fn target(self, cell: Cell) -> Option<Target> {
        if cell.payload == Payload::Large || !matches!(self.reference, Way::Nginx | Way::Chain) {
            return None;
        }
        match (self.ours, cell.load) {
            (_, Load::Callers(1)) | (Way::Local, Load::Paced) => Some(Target::RatioAtMost(1.0)),
            (_, Load::Callers(64)) => Some(Target::RatioAtLeast(1.0)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_have_requested_length() {
        assert_eq!(Payload::Small.bytes().len(), 100);
        assert_eq!(Payload::Large.bytes().len(), 102_400);
    }

    #[test]
    fn row_names_match_those_scripts_read() {
        let row_names = |comparison: Comparison| {
            let targeted = Cell::all().filter(move |cell| comparison.target(*cell).is_some());
            targeted
                .map(|cell| comparison.name(cell))
                .collect::<Vec<_>>()
        };
        assert_eq!(
            row_names(WARM),
            ["warm_c1_added", "warm_c64_rps", "warm_paced_p99"]
        );
        assert_eq!(row_names(FORWARD), ["forward_c1_added", "forward_c64_rps"]);
        assert_eq!(
            row_names(HTTP_EVENT),
            ["http_event_c1_added", "http_event_c64_rps"]
        );
    }
}
