//! Opens the listeners that serve only domains, so that a site can call its own public address. See docs/adr/0017.

use std::net::SocketAddr;

use super::iptables::{Error, Position, Tables, chain, option};

/// The rules of one node for its listeners.
#[derive(Debug)]
pub(super) struct DomainRules {
    listeners: Vec<SocketAddr>,
    /// The comment that tells them from the rules of other nodes on this machine.
    mark: String,
}

impl DomainRules {
    pub(super) fn new(listeners: &[SocketAddr], node: &str) -> Self {
        Self {
            listeners: listeners.to_vec(),
            mark: format!("hearth-domains-{node}"),
        }
    }

    /// Adds the missing rules to a bridge's chain. Also removes the rules for earlier listeners, because another
    /// program may now use their ports.
    pub(super) async fn sync(&self, tables: Tables, bridge: &str) -> Result<(), Error> {
        let chain = chain(bridge);
        let wanted = self.rules(tables);
        let listed = tables.run(&["-S", &chain]).await?;
        for rule in self.stale_rules(&listed, &wanted) {
            let words = rule.split_whitespace().skip(1);
            let words = words.map(|word| word.trim_matches('"'));
            tables
                .run(&Vec::from_iter(["-D"].into_iter().chain(words)))
                .await?;
        }
        for rule in &wanted {
            let words: Vec<_> = rule.split(' ').collect();
            tables.ensure(Position::First, &chain, &words).await?;
        }
        Ok(())
    }

    /// A rule opens only the addresses that its listener has, since other programs may use the port at the others.
    fn rules(&self, tables: Tables) -> Vec<String> {
        let is_ipv4 = tables == Tables::Ipv4;
        let rule = |listener: &SocketAddr| {
            let address = listener.ip().to_canonical();
            // The unspecified IPv6 address also accepts IPv4.
            let is_dual = address.is_ipv6() && address.is_unspecified();
            if address.is_loopback() || (address.is_ipv4() != is_ipv4 && !is_dual) {
                return None;
            }
            let destination = if address.is_unspecified() {
                String::new()
            } else {
                format!("-d {} ", ipnet::IpNet::from(address))
            };
            let port = listener.port();
            let mark = &self.mark;
            Some(format!(
                "{destination}-p tcp --dport {port} -m comment --comment {mark} -j ACCEPT"
            ))
        };
        self.listeners.iter().filter_map(rule).collect()
    }

    /// This node's rules, in the output of `iptables -S`, that are not wanted.
    fn stale_rules<'a>(&self, listed: &'a str, wanted: &[String]) -> Vec<&'a str> {
        let is_stale = |rule: &&str| {
            let is_same = |other: &String| {
                ["-d", "--dport"]
                    .into_iter()
                    .all(|name| option(rule, name) == option(other, name))
            };
            option(rule, "--comment") == Some(self.mark.as_str()) && !wanted.iter().any(is_same)
        };
        listed.lines().filter(is_stale).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules_of(listener: &str) -> DomainRules {
        DomainRules::new(&[listener.parse().unwrap()], "n1")
    }

    #[test]
    fn rule_opens_only_the_addresses_of_its_listener() {
        for (listener, ipv4, ipv6) in [
            ("0.0.0.0:80", Some(""), None),
            ("[::]:80", Some(""), Some("")),
            ("192.0.2.1:80", Some("-d 192.0.2.1/32 "), None),
            ("[2001:db8::1]:80", None, Some("-d 2001:db8::1/128 ")),
            ("127.0.0.1:80", None, None),
            ("[::1]:80", None, None),
        ] {
            for (tables, destination) in [(Tables::Ipv4, ipv4), (Tables::Ipv6, ipv6)] {
                let rest = "-p tcp --dport 80 -m comment --comment hearth-domains-n1 -j ACCEPT";
                let expected = destination.map(|destination| format!("{destination}{rest}"));
                assert_eq!(
                    rules_of(listener).rules(tables),
                    Vec::from_iter(expected),
                    "{listener}"
                );
            }
        }
    }

    #[test]
    fn only_own_rules_of_earlier_listeners_are_stale() {
        let listed = [
            "-A C -p tcp -m tcp --dport 81 -m comment --comment hearth-domains-n1 -j ACCEPT",
            "-A C -d 192.0.2.1/32 -p tcp -m tcp --dport 80 -m comment --comment \"hearth-domains-n1\" -j ACCEPT",
            "-A C -p tcp -m tcp --dport 80 -m comment --comment hearth-domains-n1 -j ACCEPT",
            "-A C -p tcp -m tcp --dport 81 -m comment --comment hearth-domains-n2 -j ACCEPT",
            "-A C -p tcp -m tcp --dport 53 -j ACCEPT",
        ];
        let rules = rules_of("0.0.0.0:80");
        let text = listed.join("\n");
        assert_eq!(
            rules.stale_rules(&text, &rules.rules(Tables::Ipv4)),
            listed[..2]
        );
    }
}
