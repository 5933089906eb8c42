//! The few requests of rtnetlink(7) that set up bridges and interfaces. Constants have the names of the kernel's headers.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};

use ipnet::IpNet;
use nix::libc::{
    IFA_LOCAL, IFLA_ADDRESS, IFLA_IFNAME, IFLA_INFO_DATA, IFLA_INFO_KIND, IFLA_INFO_SLAVE_DATA,
    IFLA_LINKINFO, IFLA_MASTER, IFLA_MTU, IFLA_NET_NS_FD, IFLA_NUM_RX_QUEUES, IFLA_NUM_TX_QUEUES,
    NDA_DST, NDA_LLADDR, NUD_NOARP, NUD_PERMANENT, RT_SCOPE_UNIVERSE, RT_TABLE_MAIN, RTA_DST,
    RTA_GATEWAY, RTM_GETLINK, RTM_NEWADDR, RTM_NEWLINK, RTM_NEWNEIGH, RTM_NEWROUTE, RTN_UNICAST,
    RTPROT_BOOT,
};
use rustix::net::{AddressFamily, SocketFlags, SocketType, netdevice, socket_with};

/// A socket to the network namespace in which it was opened.
#[derive(Debug)]
pub(crate) struct Netlink(OwnedFd);

/// `NLM_F_REQUEST | NLM_F_ACK`; with `NLM_F_CREATE | NLM_F_EXCL`; with `NLM_F_CREATE | NLM_F_REPLACE`.
const CHANGE: u16 = 0x5;
const CREATE: u16 = CHANGE | 0x600;
const REPLACE: u16 = CHANGE | 0x500;
/// `NLM_F_REQUEST`.
const QUERY: u16 = 0x1;
const HEADER_BYTES: usize = 16;
/// The size of `struct ifinfomsg`, and enough of an interface's description to hold its MTU, which is among the first attributes.
const LINK_HEADER_BYTES: usize = 16;
const LINK_BYTES_MAX: usize = 1024;
const AF_INET: u8 = 2;
const AF_BRIDGE: u8 = 7;
const AF_INET6: u8 = 10;
const IFA_F_NODAD: u8 = 2;
const NTF_MASTER: u8 = 4;
const VETH_INFO_PEER: u16 = 1;
const IFLA_BR_MCAST_SNOOPING: u16 = 23;
const IFLA_BRPORT_LEARNING: u16 = 8;
const IFLA_BRPORT_UNICAST_FLOOD: u16 = 9;
const IFLA_BRPORT_ISOLATED: u16 = 33;

impl Netlink {
    pub(crate) fn open() -> io::Result<Self> {
        // The kernel has answered when a write returns, so no read has to wait.
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        Ok(Self(socket_with(
            AddressFamily::NETLINK,
            SocketType::RAW,
            flags,
            None,
        )?))
    }

    pub(super) fn add_bridge(&self, name: &str) -> io::Result<()> {
        let kind = link_kind("bridge", &attribute(IFLA_BR_MCAST_SNOOPING, &[0]));
        self.request(RTM_NEWLINK, CREATE, &[&link(name, false), &kind])
    }

    /// Adds a port to a bridge, whose other end is `peer` in another namespace.
    pub(super) fn add_veth(
        &self,
        name: &str,
        bridge: &str,
        peer: &str,
        namespace: BorrowedFd<'_>,
        mtu: u32,
    ) -> io::Result<()> {
        // The default is one queue per CPU, which is slow to set up.
        let queues = [IFLA_NUM_RX_QUEUES, IFLA_NUM_TX_QUEUES];
        let queues = queues.map(|kind| attribute(kind, &1_u32.to_ne_bytes()));
        let options = [queues.concat(), attribute(IFLA_MTU, &mtu.to_ne_bytes())].concat();
        let namespace = attribute(IFLA_NET_NS_FD, &namespace.as_raw_fd().to_ne_bytes());
        let peer = [link(peer, false), namespace, options.clone()].concat();
        let kind = link_kind("veth", &attribute(VETH_INFO_PEER, &peer));
        let master = attribute(IFLA_MASTER, &self.index(bridge)?);
        self.request(
            RTM_NEWLINK,
            CREATE,
            &[&link(name, false), &master, &options, &kind],
        )
    }

    /// Brings a port of a bridge up. It exchanges no frames with other ports, and gets only those for this address.
    pub(super) fn set_up_port(&self, name: &str, address: Ipv4Addr) -> io::Result<()> {
        let options = [
            attribute(IFLA_BRPORT_ISOLATED, &[1]),
            attribute(IFLA_BRPORT_LEARNING, &[0]),
            attribute(IFLA_BRPORT_UNICAST_FLOOD, &[0]),
        ];
        let options = attribute(
            IFLA_LINKINFO,
            &attribute(IFLA_INFO_SLAVE_DATA, &options.concat()),
        );
        self.request(RTM_NEWLINK, CHANGE, &[&link(name, true), &options])?;
        let entry = self.neighbor(name, AF_BRIDGE, NUD_NOARP, NTF_MASTER)?;
        self.request(
            RTM_NEWNEIGH,
            REPLACE,
            &[&entry, &attribute(NDA_LLADDR, &mac(address))],
        )
    }

    pub(super) fn set_up(&self, name: &str) -> io::Result<()> {
        self.request(RTM_NEWLINK, CHANGE, &[&link(name, true)])
    }

    /// Gives an interface an address and the matching hardware address, and brings it up.
    pub(super) fn set_address(
        &self,
        name: &str,
        address: Ipv4Addr,
        prefix_len: u8,
    ) -> io::Result<()> {
        let hardware = attribute(IFLA_ADDRESS, &mac(address));
        self.request(RTM_NEWLINK, CHANGE, &[&link(name, true), &hardware])?;
        self.add_address(name, address.into(), prefix_len)
    }

    pub(super) fn add_address(
        &self,
        name: &str,
        address: IpAddr,
        prefix_len: u8,
    ) -> io::Result<()> {
        let (family, octets) = encode(address);
        // Without this flag, an IPv6 address cannot be used for a second.
        let flags = if address.is_ipv6() { IFA_F_NODAD } else { 0 };
        let header = [
            [family, prefix_len, flags, RT_SCOPE_UNIVERSE],
            self.index(name)?,
        ]
        .concat();
        self.request(
            RTM_NEWADDR,
            REPLACE,
            &[&header, &attribute(IFA_LOCAL, &octets)],
        )
    }

    /// Adds a permanent entry for an address of the interface that has the IPv4 address `owner`. It cannot be spoofed, and does not
    /// count towards the kernel's limit of 1,024 entries.
    pub(super) fn add_neighbor(
        &self,
        name: &str,
        address: IpAddr,
        owner: Ipv4Addr,
    ) -> io::Result<()> {
        let (family, octets) = encode(address);
        let entry = self.neighbor(name, family, NUD_PERMANENT, 0)?;
        let hardware = attribute(NDA_LLADDR, &mac(owner));
        self.request(
            RTM_NEWNEIGH,
            REPLACE,
            &[&entry, &attribute(NDA_DST, &octets), &hardware],
        )
    }

    pub(super) fn add_route(&self, to: IpNet, gateway: IpAddr) -> io::Result<()> {
        let (family, network) = encode(to.network());
        let (_, gateway) = encode(gateway);
        let kind = [RT_TABLE_MAIN, RTPROT_BOOT, RT_SCOPE_UNIVERSE, RTN_UNICAST];
        let header = [[family, to.prefix_len(), 0, 0], kind, [0; 4]].concat();
        let network = attribute(RTA_DST, &network);
        let gateway = attribute(RTA_GATEWAY, &gateway);
        self.request(RTM_NEWROUTE, CREATE, &[&header, &network, &gateway])
    }

    pub(super) fn mtu(&self, name: &str) -> io::Result<u32> {
        self.send(RTM_GETLINK, QUERY, &[&link(name, false)])?;
        let mut answer = [0; LINK_BYTES_MAX];
        let length = rustix::io::read(&self.0, &mut answer)?;
        let attributes = answer[..length].get(HEADER_BYTES + LINK_HEADER_BYTES..);
        attributes
            .filter(|_| answer[4..6] == RTM_NEWLINK.to_ne_bytes())
            .and_then(|attributes| find_attribute(attributes, IFLA_MTU)?.try_into().ok())
            .map(u32::from_ne_bytes)
            .ok_or_else(|| io::Error::other(format!("the kernel reports no MTU of {name}")))
    }

    /// `struct ndmsg`.
    fn neighbor(&self, name: &str, family: u8, state: u16, flags: u8) -> io::Result<Vec<u8>> {
        let index = self.index(name)?;
        Ok([
            &[family, 0, 0, 0][..],
            &index,
            &state.to_ne_bytes(),
            &[flags, 0],
        ]
        .concat())
    }

    fn index(&self, name: &str) -> io::Result<[u8; 4]> {
        Ok(netdevice::name_to_index(&self.0, name)?.to_ne_bytes())
    }

    fn send(&self, kind: u16, flags: u16, parts: &[&[u8]]) -> io::Result<()> {
        let body = parts.concat();
        let length = u32::try_from(HEADER_BYTES + body.len()).map_err(io::Error::other)?;
        let kind = kind.to_ne_bytes();
        let flags = flags.to_ne_bytes();
        let message = [&length.to_ne_bytes()[..], &kind, &flags, &[0; 8], &body];
        rustix::io::write(&self.0, &message.concat())?;
        Ok(())
    }

    fn request(&self, kind: u16, flags: u16, parts: &[&[u8]]) -> io::Result<()> {
        self.send(kind, flags, parts)?;
        let mut answer = [0; HEADER_BYTES + 4];
        rustix::io::read(&self.0, &mut answer)?;
        let [.., a, b, c, d] = answer;
        match i32::from_ne_bytes([a, b, c, d]) {
            0 => Ok(()),
            negated => Err(io::Error::from_raw_os_error(-negated)),
        }
    }
}

/// `struct ifinfomsg`, and the name of the interface.
fn link(name: &str, is_up: bool) -> Vec<u8> {
    let up = u32::from(is_up).to_ne_bytes();
    let name = attribute(IFLA_IFNAME, format!("{name}\0").as_bytes());
    [&[0; 8][..], &up, &up, &name].concat()
}

/// The family and the bytes of an address.
fn encode(address: IpAddr) -> (u8, Vec<u8>) {
    match address {
        IpAddr::V4(address) => (AF_INET, address.octets().into()),
        IpAddr::V6(address) => (AF_INET6, address.octets().into()),
    }
}

fn link_kind(kind: &str, options: &[u8]) -> Vec<u8> {
    let parts = [
        attribute(IFLA_INFO_KIND, kind.as_bytes()),
        attribute(IFLA_INFO_DATA, options),
    ];
    attribute(IFLA_LINKINFO, &parts.concat())
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(4 + value.len()).expect("attributes hold a few names and numbers");
    let mut bytes = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

fn find_attribute(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let &[a, b, c, d] = attributes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = attributes.get(4..length)?;
        if u16::from_ne_bytes([c, d]) == kind {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

/// A locally administered hardware address that follows from the IP address.
fn mac(address: Ipv4Addr) -> [u8; 6] {
    let [a, b, c, d] = address.octets();
    [0x02, 0x68, a, b, c, d]
}
