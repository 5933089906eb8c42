//! What a request to the management APIs concerns, by its method and path alone.

use accounts::Caller;
use protocol::Space;

/// The space that a request acts in; `None` if it concerns the cluster or an account.
pub(crate) fn space_of(path: &str, caller: &Caller) -> Option<Space> {
    if gateway_lambda::is_path(path) {
        return Some(caller.home_space());
    }
    match segments(path)[..] {
        ["v1", "spaces", space, ..] => space.parse().ok(),
        ["v1", "functions" | "subscriptions", ..] => Some(Space::default_space()),
        ["api", "v1", "functions", ..] => caller.own_space().cloned(),
        _ => None,
    }
}

fn segments(path: &str) -> Vec<&str> {
    path.split('/').skip(1).collect()
}
