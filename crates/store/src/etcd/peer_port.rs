//! Finds endpoints that name etcd's peer port instead of its client port. Some versions of etcd also serve clients there, so the
//! mistake can go unnoticed until etcd is upgraded.

use std::time::Duration;

use super::Members;

const DEFAULT_PEER_PORT: u16 = 2380;
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the endpoints with a peer port. If etcd does not list its members, only the default peer port is recognized.
pub async fn endpoints_with_peer_port(members: &Members) -> Vec<String> {
    let listed = members.list_members(LIST_TIMEOUT).await.ok();
    let is_peer_port = |port: u16| {
        let Some(listed) = &listed else {
            return port == DEFAULT_PEER_PORT;
        };
        // Hosts are not compared, because one machine can have many names.
        let has_port = |urls: &[String]| urls.iter().any(|url| port_of(url) == Some(port));
        listed.iter().any(|member| has_port(member.peer_urls()))
            && !listed.iter().any(|member| has_port(member.client_urls()))
    };
    let urls = members.all().into_iter().map(|member| member.url.clone());
    urls.filter(|url| port_of(url).is_some_and(is_peer_port))
        .collect()
}

fn port_of(url: &str) -> Option<u16> {
    url.trim_end_matches('/').rsplit_once(':')?.1.parse().ok()
}
