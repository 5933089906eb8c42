//! The bridges of containers, and the network namespace of each.

pub(crate) mod hosts;
pub(crate) mod ipv6;
pub(crate) mod mtu;
mod netlink;
pub(crate) mod resolver;
mod subnet;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use nix::sched::{CloneFlags, setns, unshare};

use self::netlink::Netlink;
use crate::error::Context;
use crate::{Error, wait};

/// A bridge on which containers reach the machine, but not each other. The nodes of a machine may share it, and it outlives them.
#[derive(Debug)]
pub struct Bridge {
    name: String,
    subnet: Ipv4Net,
    /// The MTU of new ports. The bridge itself takes the smallest of its ports.
    mtu: u32,
    /// Addresses are allocated round-robin, to delay their reuse.
    next: AtomicU32,
}

/// Reserved addresses that the machine may redirect. Containers always have a route to them.
const VIRTUAL_ADDRESSES: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(240, 0, 0, 0), 4);
const OWN_NAMESPACE: &str = "/proc/thread-self/ns/net";
const INTERFACE: &str = "eth0";
/// A bridge has at most 1,023 ports.
const PREFIX_LEN: u8 = 22;
/// The addresses of a subnet without the first, the gateway and the last.
const ADDRESSES: u32 = (1 << (32 - PREFIX_LEN)) - 3;
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

impl Bridge {
    /// Finds the bridge of this name, or creates it with a subnet from the pool.
    ///
    /// # Errors
    /// When that is not permitted, or the pool has no free subnet.
    pub fn open(name: &str, pool: Ipv4Net) -> Result<Self, Error> {
        // All nodes that share the routes lock the same file, so no two choose the same subnet.
        let lock = File::open(OWN_NAMESPACE).context("opening the network namespace")?;
        wait::until(LOCK_TIMEOUT, || Ok(lock.try_lock().is_ok()))
            .context("waiting for another node that creates a bridge")?;
        let existing = subnet::of_interface(&routes()?, name);
        let bridge = Self {
            name: name.to_owned(),
            subnet: Self::choose_subnet(name, pool)?,
            mtu: mtu::reduced_mtu().unwrap_or(mtu::ETHERNET_MTU),
            next: AtomicU32::new(rand::random()),
        };
        if existing.is_none() {
            bridge
                .create()
                .context(format_args!("creating the bridge {name}"))?;
        }
        Ok(bridge)
    }

    /// The subnet that the bridge of this name has or would get.
    ///
    /// # Errors
    /// When the pool has no free subnet.
    pub fn choose_subnet(name: &str, pool: Ipv4Net) -> Result<Ipv4Net, Error> {
        let routes = routes()?;
        subnet::of_interface(&routes, name).or_else(|| subnet::first_free(&routes, pool)).ok_or_else(|| {
            Error::Unsupported(format!(
                "containers.address_pool is {pool}, expected a network with a /{PREFIX_LEN} subnet that no route of this machine uses"
            ))
        })
    }

    /// The name of its interface.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The bridge's IPv4 subnet.
    pub fn subnet(&self) -> Ipv4Net {
        self.subnet
    }

    /// The subnet that the bridge uses once IPv6 is enabled.
    pub fn ipv6_subnet(&self) -> Ipv6Net {
        Ipv6Net::new_assert(ipv6::address_of(self.subnet.network()), ipv6::PREFIX_LEN)
    }

    /// Whether new containers get IPv6.
    pub fn has_ipv6(&self) -> bool {
        ipv6::is_enabled(&self.name)
    }

    /// Gives IPv6 to the containers that are created from now on. Set the firewall's rules first.
    ///
    /// # Errors
    /// When that is not permitted, or the MTU is too small.
    pub fn enable_ipv6(&self) -> Result<(), Error> {
        let enable = || {
            ipv6::enable(&self.name)?;
            let gateway = ipv6::address_of(self.gateway());
            Netlink::open()?.add_address(&self.name, gateway.into(), ipv6::PREFIX_LEN)
        };
        enable().context(format_args!("enabling IPv6 on the bridge {}", self.name))
    }

    /// The host's address on the bridge.
    pub fn gateway(&self) -> Ipv4Addr {
        self.address(1)
    }

    fn address(&self, index: u32) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.subnet.network().to_bits() | index)
    }

    /// Whether its interface still exists.
    pub fn exists(&self) -> bool {
        nix::net::if_::if_nametoindex(self.name()).is_ok()
    }

    fn create(&self) -> io::Result<()> {
        let machine = Netlink::open()?;
        if !self.exists() {
            machine.add_bridge(&self.name)?;
        }
        ipv6::disable(&self.name)?;
        machine.set_address(&self.name, self.gateway(), PREFIX_LEN)
    }

    /// Adds a port that leads into a namespace, and returns its address. The port is named after the address, so the kernel
    /// gives each address out once, and takes it back with the namespace.
    fn add_port(&self, namespace: &File) -> io::Result<Ipv4Addr> {
        let machine = Netlink::open()?;
        for _ in 0..ADDRESSES {
            let address = self.address(2 + self.next.fetch_add(1, Ordering::Relaxed) % ADDRESSES);
            // Network managers leave interfaces alone whose names begin with `veth`.
            let port = format!("vethh{:08x}", address.to_bits());
            match machine.add_veth(&port, &self.name, INTERFACE, namespace.as_fd(), self.mtu) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => continue,
                outcome => outcome?,
            }
            ipv6::disable(&port)?;
            machine.set_up_port(&port, address)?;
            machine.add_neighbor(&self.name, address.into(), address)?;
            return Ok(address);
        }
        Err(io::Error::other(format!(
            "all {ADDRESSES} addresses are in use"
        )))
    }

    /// Connects the namespace of the calling thread.
    fn connect(&self, machine: &File, inside: &Netlink) -> io::Result<Ipv4Addr> {
        let own = File::open(OWN_NAMESPACE)?;
        setns(machine, CloneFlags::CLONE_NEWNET)?;
        let address = self.add_port(&own)?;
        let has_ipv6 = self.has_ipv6();
        let own_ipv6 = ipv6::address_of(address).into();
        if has_ipv6 {
            Netlink::open()?.add_neighbor(&self.name, own_ipv6, address)?;
        }
        // With a default route, programs would try IPv4 first, and wait for errors that the machine sends only once a second.
        let mut ipv4_routes = BTreeSet::from([Ipv4Net::default()]);
        if has_ipv6 && ipv6::is_ipv6_only() {
            ipv4_routes = subnet::destinations(&routes().map_err(io::Error::other)?);
            ipv4_routes.remove(&self.subnet);
            ipv4_routes.insert(VIRTUAL_ADDRESSES);
        }
        setns(&own, CloneFlags::CLONE_NEWNET)?;
        let gateway = self.gateway();
        inside.set_address(INTERFACE, address, PREFIX_LEN)?;
        inside.add_neighbor(INTERFACE, gateway.into(), gateway)?;
        for network in ipv4_routes {
            inside.add_route(network.into(), gateway.into())?;
        }
        if has_ipv6 {
            let router = ipv6::address_of(gateway).into();
            ipv6::enable(INTERFACE)?;
            inside.add_address(INTERFACE, own_ipv6, ipv6::PREFIX_LEN)?;
            inside.add_neighbor(INTERFACE, router, gateway)?;
            inside.add_route(IpNet::V6(Ipv6Net::default()), router)?;
        }
        Ok(address)
    }
}

/// Moves the calling thread to a new network namespace, and returns its address on the bridge.
pub(crate) fn enter_namespace(bridge: Option<&Bridge>) -> Result<Option<Ipv4Addr>, Error> {
    let machine = File::open(OWN_NAMESPACE).context("opening the network namespace")?;
    unshare(CloneFlags::CLONE_NEWNET).map_err(Error::namespaces)?;
    let inside = configure_namespace().context("setting up the network namespace")?;
    let connect = |bridge: &Bridge| {
        let address = bridge.connect(&machine, &inside);
        address.context(format_args!("connecting to the bridge {}", bridge.name))
    };
    bridge.map(connect).transpose()
}

fn routes() -> Result<String, Error> {
    fs::read_to_string("/proc/thread-self/net/route").context("reading the machine's routes")
}

fn configure_namespace() -> io::Result<Netlink> {
    // As in Docker, low ports and ping need no capability.
    fs::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0")?;
    fs::write("/proc/sys/net/ipv4/ping_group_range", "0 2147483647")?;
    ipv6::disable("default")?;
    let inside = Netlink::open()?;
    inside.set_up("lo")?;
    Ok(inside)
}
