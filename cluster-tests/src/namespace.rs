//! Network namespaces with links that a test can cut.
//!
//! ```text
//! root ── management link ── node i        always up, for calls of the test to the node
//! root ──┐
//!        hub (a bridge in a separate namespace, which the host's packet filter does not affect)
//! node i ┘                                 peers, gossip and the store: cut and reconnected
//! ```
//!
//! The nodes also reach functions in the test process over the management links.

use std::net::{IpAddr, Ipv4Addr};
use std::process::{Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::node::Place;

/// A hub with one namespace per node. Deleted when this is dropped.
#[derive(Debug)]
pub struct Network {
    number: u8,
    nodes: u8,
}

impl Network {
    /// Creates the hub and its namespaces. `number` must be unique on this machine, like [`crate::ports::Ports::number`].
    ///
    /// # Panics
    /// When that fails, for example without root.
    pub fn create(number: u16, nodes: u8) -> Self {
        assert!(
            nix::unistd::geteuid().is_root(),
            "cutting links needs root, to make network namespaces"
        );
        let number = u8::try_from(number).expect("block numbers are below 250");
        let network = Self { number, nodes };
        network.delete();
        let hub = network.hub();
        ip(&["netns", "add", &hub]);
        ip(&["-n", &hub, "link", "add", "bridge", "type", "bridge"]);
        ip(&["-n", &hub, "link", "set", "bridge", "up"]);
        let root = network.root_link();
        ip(&[
            "link", "add", &root, "type", "veth", "peer", "name", "root", "netns", &hub,
        ]);
        ip(&["-n", &hub, "link", "set", "root", "master", "bridge", "up"]);
        ip(&[
            "address",
            "add",
            &format!("{}/24", network.root_address()),
            "dev",
            &root,
        ]);
        let test = format!("{}/32", network.test_address());
        ip(&["address", "add", &test, "dev", &root]);
        ip(&["link", "set", &root, "up"]);
        for node in 0..nodes {
            network.add_node(node);
        }
        network
    }

    /// The test's address on the hub, for the store.
    pub fn root_address(&self) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, self.number, 254)
    }

    /// The test's address on the management links, which are never cut, for functions that it serves.
    pub fn test_address(&self) -> Ipv4Addr {
        Ipv4Addr::new(198, 19, self.number, 254)
    }

    /// The namespace and addresses of a node.
    pub fn place(&self, node: u8) -> Place {
        Place {
            namespace: self.namespace(node),
            peer_address: IpAddr::V4(self.hub_address(node)),
            client_address: IpAddr::V4(Ipv4Addr::new(198, 19, self.number, node * 4 + 2)),
        }
    }

    /// Partitions a node from its peers and the store.
    pub fn cut(&self, node: u8) {
        ip(&[
            "-n",
            &self.hub(),
            "link",
            "set",
            &format!("node{node}"),
            "down",
        ]);
    }

    /// Reconnects a node after [`Network::cut`].
    pub fn heal(&self, node: u8) {
        ip(&[
            "-n",
            &self.hub(),
            "link",
            "set",
            &format!("node{node}"),
            "up",
        ]);
    }

    /// Sends a signal to all processes in the namespace of a node.
    ///
    /// # Panics
    /// When they cannot be listed.
    pub fn signal(&self, node: u8, signal: Signal) {
        let listed = Command::new("ip")
            .args(["netns", "pids", &self.namespace(node)])
            .output();
        let listed = listed.expect("run ip").stdout;
        for id in String::from_utf8_lossy(&listed)
            .lines()
            .filter_map(|id| id.parse().ok())
        {
            // It may have ended since.
            let _ = kill(Pid::from_raw(id), signal);
        }
    }

    /// Cuts the link between two nodes; both still reach all others and the store.
    pub fn cut_between(&self, one: u8, other: u8) {
        self.route_between("add", one, other);
    }

    /// Reconnects two nodes after [`Network::cut_between`].
    pub fn heal_between(&self, one: u8, other: u8) {
        self.route_between("delete", one, other);
    }

    /// Drops the packets that reach a port of a node from the hub. What the node sends still arrives, and its own connections work.
    pub fn cut_inbound(&self, node: u8, port: u16) {
        self.filter_inbound("-I", node, port);
    }

    /// Undoes [`Network::cut_inbound`].
    pub fn heal_inbound(&self, node: u8, port: u16) {
        self.filter_inbound("-D", node, port);
    }

    /// Inserts or deletes rules of the packet filter in the node's namespace.
    fn filter_inbound(&self, change: &str, node: u8, port: u16) {
        let namespace = self.namespace(node);
        for protocol in ["tcp", "udp"] {
            let rule = format!("INPUT -i peers -p {protocol} --dport {port} -j DROP");
            let mut arguments = vec![
                "netns",
                "exec",
                namespace.as_str(),
                "iptables",
                "-w",
                change,
            ];
            arguments.extend(rule.split(' '));
            ip(&arguments);
        }
    }

    /// Adds or deletes blackhole routes on both nodes.
    fn route_between(&self, change: &str, one: u8, other: u8) {
        for (from, to) in [(one, other), (other, one)] {
            let namespace = self.namespace(from);
            let to = self.hub_address(to).to_string();
            ip(&["-n", &namespace, "route", change, "blackhole", &to]);
        }
    }

    fn add_node(&self, node: u8) {
        let hub = self.hub();
        let namespace = self.namespace(node);
        ip(&["netns", "add", &namespace]);
        ip(&["-n", &namespace, "link", "set", "lo", "up"]);

        let port = format!("node{node}");
        ip(&[
            "-n", &hub, "link", "add", &port, "type", "veth", "peer", "name", "peers", "netns",
            &namespace,
        ]);
        ip(&["-n", &hub, "link", "set", &port, "master", "bridge", "up"]);
        ip(&[
            "-n",
            &namespace,
            "address",
            "add",
            &format!("{}/24", self.hub_address(node)),
            "dev",
            "peers",
        ]);
        ip(&["-n", &namespace, "link", "set", "peers", "up"]);

        let link = self.management_link(node);
        ip(&[
            "link", "add", &link, "type", "veth", "peer", "name", "clients", "netns", &namespace,
        ]);
        let root_address = Ipv4Addr::new(198, 19, self.number, node * 4 + 1);
        let IpAddr::V4(node_address) = self.place(node).client_address else {
            unreachable!("it is built from V4")
        };
        ip(&[
            "address",
            "add",
            &format!("{root_address}/30"),
            "dev",
            &link,
        ]);
        ip(&["link", "set", &link, "up"]);
        ip(&[
            "-n",
            &namespace,
            "address",
            "add",
            &format!("{node_address}/30"),
            "dev",
            "clients",
        ]);
        ip(&["-n", &namespace, "link", "set", "clients", "up"]);
        let test = self.test_address().to_string();
        let via = root_address.to_string();
        ip(&["-n", &namespace, "route", "add", &test, "via", &via]);
    }

    fn hub_address(&self, node: u8) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, self.number, node + 1)
    }

    fn hub(&self) -> String {
        format!("hearth-{}-{}-hub", std::process::id(), self.number)
    }

    fn namespace(&self, node: u8) -> String {
        format!("hearth-{}-{}-{node}", std::process::id(), self.number)
    }

    // Interface names have 15 characters at most; numbers are unique among live sandboxes.
    fn root_link(&self) -> String {
        format!("hearth{}", self.number)
    }

    fn management_link(&self, node: u8) -> String {
        format!("hearth{}m{node}", self.number)
    }

    /// Deletes the interfaces and namespaces, including those with these names that a killed test left.
    fn delete(&self) {
        let quietly = |arguments: &[&str]| {
            let _ = Command::new("ip")
                .args(arguments)
                .stderr(Stdio::null())
                .status();
        };
        quietly(&["link", "delete", &self.root_link()]);
        for node in 0..self.nodes {
            quietly(&["link", "delete", &self.management_link(node)]);
            quietly(&["netns", "delete", &self.namespace(node)]);
        }
        quietly(&["netns", "delete", &self.hub()]);
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.delete();
    }
}

fn ip(arguments: &[&str]) {
    let output = Command::new("ip").args(arguments).output();
    let output =
        output.unwrap_or_else(|error| panic!("ip {arguments:?}: {error} (package iproute2)"));
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "ip {arguments:?}: {errors}");
}
