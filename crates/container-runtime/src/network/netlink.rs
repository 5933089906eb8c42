//! The few requests of rtnetlink(7) that set up bridges and interfaces.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};

use ipnet::IpNet;
use netlink_packet_core::{
    Emitable, NLM_F_ACK, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkBuffer,
    NetlinkMessage, NlasIterator, parse_u32,
};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage::{
    self, GetLink, NewAddress, NewLink, NewNeighbour, NewRoute,
};
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use netlink_packet_route::link::{
    InfoBridge, InfoBridgePort, InfoData, InfoKind, InfoPortData, InfoVeth, LinkAttribute,
    LinkFlags, LinkInfo, LinkMessage,
};
use netlink_packet_route::neighbour::{
    NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::route::{
    RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteType,
};
use nix::libc::{IFLA_MTU, RTM_NEWLINK};
use rustix::net::{self, SocketFlags, SocketType, netdevice};

/// A socket to the network namespace in which it was opened.
#[derive(Debug)]
pub(crate) struct Netlink(OwnedFd);

const CHANGE: u16 = NLM_F_REQUEST | NLM_F_ACK;
const CREATE: u16 = CHANGE | NLM_F_CREATE | NLM_F_EXCL;
const REPLACE: u16 = CHANGE | NLM_F_CREATE | NLM_F_REPLACE;
/// The sizes of `struct nlmsghdr` and `struct ifinfomsg`.
const HEADER_BYTES: usize = 16;
const LINK_HEADER_BYTES: usize = 16;
/// The description of an interface usually takes less than 2 KiB.
const RESPONSE_BYTES_MAX: usize = 32 << 10;

impl Netlink {
    pub(crate) fn open() -> io::Result<Self> {
        // The kernel has responded when a write returns, so no read has to wait.
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = net::socket_with(net::AddressFamily::NETLINK, SocketType::RAW, flags, None)?;
        Ok(Self(socket))
    }

    pub(super) fn add_bridge(&self, name: &str) -> io::Result<()> {
        let options = InfoData::Bridge(vec![InfoBridge::MulticastSnooping(false)]);
        self.request(
            CREATE,
            NewLink(link(name, [kind(InfoKind::Bridge, options)])),
        )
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
        let options = [
            LinkAttribute::NumRxQueues(1),
            LinkAttribute::NumTxQueues(1),
            LinkAttribute::Mtu(mtu),
        ];
        let mut peer = link(peer, options.clone());
        peer.attributes
            .push(LinkAttribute::NetNsFd(namespace.as_raw_fd()));
        let veth = kind(InfoKind::Veth, InfoData::Veth(vec![InfoVeth::Peer(peer)]));
        let controller = LinkAttribute::Controller(self.index(bridge)?);
        let mut port = link(name, options);
        port.attributes.extend([controller, veth]);
        self.request(CREATE, NewLink(port))
    }

    /// Brings a port of a bridge up. It exchanges no frames with other ports, and gets only those for this address.
    pub(super) fn set_up_port(&self, name: &str, address: Ipv4Addr) -> io::Result<()> {
        let options = InfoPortData::BridgePort(vec![
            InfoBridgePort::Isolated(true),
            InfoBridgePort::Learning(false),
            InfoBridgePort::UnicastFlood(false),
        ]);
        let options = LinkAttribute::LinkInfo(vec![LinkInfo::PortData(options)]);
        self.bring_up(link(name, [options]))?;
        let mut entry = self.neighbor(name, AddressFamily::Bridge, address)?;
        entry.header.state = NeighbourState::NoArp;
        entry.header.flags = NeighbourFlags::Controller;
        self.request(REPLACE, NewNeighbour(entry))
    }

    pub(super) fn set_up(&self, name: &str) -> io::Result<()> {
        self.bring_up(link(name, []))
    }

    /// Gives an interface an address and the matching hardware address, and brings it up.
    pub(super) fn set_address(
        &self,
        name: &str,
        address: Ipv4Addr,
        prefix_len: u8,
    ) -> io::Result<()> {
        self.bring_up(link(name, [LinkAttribute::Address(mac(address).into())]))?;
        self.add_address(name, address.into(), prefix_len)
    }

    pub(super) fn add_address(
        &self,
        name: &str,
        address: IpAddr,
        prefix_len: u8,
    ) -> io::Result<()> {
        let mut message = AddressMessage::default();
        message.header.family = family(address);
        message.header.prefix_len = prefix_len;
        message.header.index = self.index(name)?;
        if address.is_ipv6() {
            // Without this flag, an IPv6 address cannot be used for a second.
            message.header.flags = AddressHeaderFlags::NoDad;
        }
        message.attributes.push(AddressAttribute::Local(address));
        self.request(REPLACE, NewAddress(message))
    }

    /// Adds a permanent entry for an address of the interface that has the IPv4 address `owner`. It cannot be spoofed, and does not
    /// count towards the kernel's limit of 1,024 entries.
    pub(super) fn add_neighbor(
        &self,
        name: &str,
        address: IpAddr,
        owner: Ipv4Addr,
    ) -> io::Result<()> {
        let mut entry = self.neighbor(name, family(address), owner)?;
        entry.header.state = NeighbourState::Permanent;
        entry
            .attributes
            .push(NeighbourAttribute::Destination(address.into()));
        self.request(REPLACE, NewNeighbour(entry))
    }

    pub(super) fn add_route(&self, to: IpNet, gateway: IpAddr) -> io::Result<()> {
        let mut route = RouteMessage::default();
        route.header.address_family = family(to.network());
        route.header.destination_prefix_length = to.prefix_len();
        route.header.table = RouteHeader::RT_TABLE_MAIN;
        route.header.protocol = RouteProtocol::Boot;
        route.header.kind = RouteType::Unicast;
        route.attributes = vec![
            RouteAttribute::Destination(to.network().into()),
            RouteAttribute::Gateway(gateway.into()),
        ];
        self.request(CREATE, NewRoute(route))
    }

    pub(super) fn mtu(&self, name: &str) -> io::Result<u32> {
        self.send(NLM_F_REQUEST, GetLink(link(name, [])))?;
        let mut response = vec![0; RESPONSE_BYTES_MAX];
        let length = rustix::io::read(&self.0, &mut response[..])?;
        find_mtu(&response[..length])
            .ok_or_else(|| io::Error::other(format!("the kernel reports no MTU of {name}")))
    }

    fn bring_up(&self, mut link: LinkMessage) -> io::Result<()> {
        link.header.flags = LinkFlags::Up;
        link.header.change_mask = LinkFlags::Up;
        self.request(CHANGE, NewLink(link))
    }

    /// An entry of an interface for the hardware address of `owner`.
    fn neighbor(
        &self,
        name: &str,
        family: AddressFamily,
        owner: Ipv4Addr,
    ) -> io::Result<NeighbourMessage> {
        let mut entry = NeighbourMessage::default();
        entry.header.family = family;
        entry.header.ifindex = self.index(name)?;
        entry.attributes = vec![NeighbourAttribute::LinkLayerAddress(mac(owner).into())];
        Ok(entry)
    }

    fn index(&self, name: &str) -> io::Result<u32> {
        Ok(netdevice::name_to_index(&self.0, name)?)
    }

    fn send(&self, flags: u16, request: RouteNetlinkMessage) -> io::Result<()> {
        let mut message = NetlinkMessage::<RouteNetlinkMessage>::from(request);
        message.header.flags = flags;
        let mut bytes = Vec::new();
        message.emit(&mut bytes).map_err(io::Error::other)?;
        rustix::io::write(&self.0, &bytes)?;
        Ok(())
    }

    fn request(&self, flags: u16, request: RouteNetlinkMessage) -> io::Result<()> {
        self.send(flags, request)?;
        let mut response = [0; HEADER_BYTES + 4];
        rustix::io::read(&self.0, &mut response)?;
        let [.., a, b, c, d] = response;
        match i32::from_ne_bytes([a, b, c, d]) {
            0 => Ok(()),
            negated => Err(io::Error::from_raw_os_error(-negated)),
        }
    }
}

fn link(name: &str, attributes: impl IntoIterator<Item = LinkAttribute>) -> LinkMessage {
    let mut link = LinkMessage::default();
    link.attributes.push(LinkAttribute::IfName(name.to_owned()));
    link.attributes.extend(attributes);
    link
}

fn kind(kind: InfoKind, options: InfoData) -> LinkAttribute {
    LinkAttribute::LinkInfo(vec![LinkInfo::Kind(kind), LinkInfo::Data(options)])
}

fn family(address: IpAddr) -> AddressFamily {
    match address {
        IpAddr::V4(_) => AddressFamily::Inet,
        IpAddr::V6(_) => AddressFamily::Inet6,
    }
}

/// Decodes only the MTU, so that another attribute of a newer kernel cannot make this fail.
fn find_mtu(response: &[u8]) -> Option<u32> {
    let header = NetlinkBuffer::new(response).ok()?;
    if header.message_type() != RTM_NEWLINK {
        return None;
    }
    let attributes = response.get(HEADER_BYTES + LINK_HEADER_BYTES..)?;
    let mut attributes = NlasIterator::new(attributes).ok()?;
    let mtu = attributes.find(|attribute| attribute.kind_bare() == IFLA_MTU)?;
    parse_u32(mtu.value()).ok()
}

/// A locally administered hardware address that follows from the IP address.
fn mac(address: Ipv4Addr) -> [u8; 6] {
    let [a, b, c, d] = address.octets();
    [0x02, 0x68, a, b, c, d]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mtu_is_read_from_the_kernel() {
        let netlink = Netlink::open().unwrap();
        let expected = std::fs::read_to_string("/sys/class/net/lo/mtu").unwrap();
        assert_eq!(netlink.mtu("lo").unwrap().to_string(), expected.trim());
        assert!(netlink.mtu("missing0").is_err());
    }
}
