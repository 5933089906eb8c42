//! Describes and starts a sandbox.

use super::*;

/// The configuration of a sandbox.
#[derive(Debug, Default)]
pub struct Builder {
    nodes: Vec<NodeOptions>,
    env: Vec<(String, String)>,
    engine: Option<Engine>,
    is_embedded: bool,
    has_nats: bool,
    has_nats_trio: bool,
    is_auth_required: bool,
    is_tapped: bool,
    omits_seeds: bool,
    detects_processors: bool,
    etcd_host: Option<String>,
    ports: Option<Ports>,
}

impl Builder {
    /// Adds nodes with default options.
    #[must_use]
    pub fn nodes(mut self, count: usize) -> Self {
        self.nodes
            .extend((0..count).map(|_| NodeOptions::default()));
        self
    }

    /// Adds a node.
    #[must_use]
    pub fn node(mut self, options: NodeOptions) -> Self {
        self.nodes.push(options);
        self
    }

    /// Sets a setting of all nodes by its environment name.
    #[must_use]
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Gives the nodes the suite's container engine.
    #[must_use]
    pub fn containers(self) -> Self {
        self.engine(Engine::suite())
    }

    /// Gives the nodes a container engine.
    #[must_use]
    pub fn engine(mut self, engine: Engine) -> Self {
        self.engine = Some(engine);
        self
    }

    /// Uses the nodes' embedded store in place of etcd.
    #[must_use]
    pub fn embedded(mut self) -> Self {
        self.is_embedded = true;
        self
    }

    /// Queues events in a NATS server, in addition to etcd.
    #[must_use]
    pub fn nats(mut self) -> Self {
        self.has_nats = true;
        self
    }

    /// Queues events in a cluster of three NATS servers, in addition to etcd.
    #[must_use]
    pub fn nats_trio(mut self) -> Self {
        self.has_nats_trio = true;
        self
    }

    /// Makes the nodes require a token.
    #[must_use]
    pub fn auth_required(mut self) -> Self {
        self.is_auth_required = true;
        self
    }

    /// Records the gossip between the nodes with a [`Tap`]; no node can be added later.
    #[must_use]
    pub fn tapped(mut self) -> Self {
        self.is_tapped = true;
        self
    }

    /// Starts the initial nodes without seeds. Nodes added later still use seeds.
    #[must_use]
    pub fn without_seeds(mut self) -> Self {
        self.omits_seeds = true;
        self
    }

    /// Leaves `node.processors` unset. Otherwise it is 64, so that the load of other tests does not make a node look busy.
    #[must_use]
    pub fn detect_processors(mut self) -> Self {
        self.detects_processors = true;
        self
    }

    /// Makes etcd and NATS listen on another address than loopback, with ports that are already reserved.
    #[must_use]
    pub fn etcd_on(mut self, host: &str, ports: Ports) -> Self {
        self.etcd_host = Some(host.to_owned());
        self.ports = Some(ports);
        self
    }

    /// Starts etcd and all nodes, and waits until each is ready and knows all others.
    ///
    /// # Panics
    /// When that fails or takes too long.
    pub async fn start(mut self) -> Sandbox {
        let client = client();
        let ports = self.ports.unwrap_or_else(Ports::reserve);
        let id = format!("t{}-{}", std::process::id(), ports.number());
        let dir = tempfile::Builder::new()
            .prefix("hearth-")
            .tempdir()
            .expect("make a directory");
        let secret_file = write(
            dir.path(),
            "secret",
            &format!("the secret of cluster {id}, long enough"),
        );
        let token = self
            .is_auth_required
            .then(|| (TOKEN.to_owned(), write(dir.path(), "token", TOKEN)));
        let host = self.etcd_host.as_deref().unwrap_or("127.0.0.1");
        let etcd = if self.is_embedded {
            None
        } else {
            Some(Etcd::start(dir.path(), host, ports.take(), ports.take()).await)
        };
        let mut use_nats = |urls: String, replicas: &str| {
            let settings = [
                ("BACKEND", "jetstream"),
                ("JETSTREAM__SERVERS", &urls),
                ("JETSTREAM__REPLICAS", replicas),
            ];
            let settings =
                settings.map(|(name, value)| (format!("HEARTH_QUEUE__{name}"), value.to_owned()));
            self.env.extend(settings);
        };
        let mut nats = None;
        let mut trio = None;
        if self.has_nats {
            let server = Nats::start_on(dir.path(), host, ports.take()).await;
            use_nats(server.url(), "1");
            nats = Some(server);
        }
        if self.has_nats_trio {
            let servers = NatsCluster::start(dir.path(), host, &ports).await;
            use_nats(servers.urls(), "3");
            trio = Some(servers);
        }
        if !self.detects_processors {
            // First, so that a test's own value replaces it.
            self.env
                .insert(0, ("HEARTH_NODE__PROCESSORS".to_owned(), "64".to_owned()));
        }
        let mut sandbox = Sandbox {
            env: self.env,
            engine: self.engine,
            nodes: Mutex::new(Vec::new()),
            etcd,
            nats,
            trio,
            tap: None,
            id,
            client,
            secret_file,
            token,
            ports,
            dir: Some(dir),
        };
        let mut launches: Vec<_> = self
            .nodes
            .into_iter()
            .enumerate()
            .map(|(n, options)| sandbox.launch(n, options))
            .collect();
        if self.is_tapped {
            let ports: Vec<_> = launches.iter().map(|launch| launch.ports.peer).collect();
            sandbox.tap = Some(Tap::between(&ports).await);
            for launch in &mut launches {
                launch.advertised = Some(tap::ADVERTISED);
            }
        }
        let count = if self.omits_seeds { 0 } else { 3 };
        let seeds: Vec<_> = launches
            .iter()
            .take(count)
            .map(Launch::peer_address)
            .collect();
        for launch in &mut launches {
            launch.seeds = seeds.clone();
        }
        let started = launches
            .into_iter()
            .map(|launch| Node::start(launch, sandbox.client.clone()));
        sandbox.nodes = Mutex::new(started.collect());
        sandbox.wait_settled().await;
        sandbox
    }
}
