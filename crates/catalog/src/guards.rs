//! The keys of guards: small entries of the store whose revision moves with all that they guard.
//!
//! | guard | moves with |
//! |---|---|
//! | `paths/<space>/<METHOD>` | the paths of `http` subscriptions |
//! | `paths/<space>/cors/<METHOD>` | the paths of CORS configurations |
//! | `uses/<space>/<function>` | the subscriptions that call a function, or have it as authorizer |
//! | `types/<space>/<name>` | the subscriptions of an event type, paths included |
//! | `authorizes/<space>/<function>` | the event types that a function authorizes |
//! | `fires/<space>/<function>` | the schedules that are for a function |
//! | `feeds/<space>/<function>` | the event source mappings of a function |
//! | `serves/<space>` | the domains of a space |
//! | `needs/<space>/<secret>` | the functions that name a secret |
//! | `pins/<space>/<secret>` | the versions that name a secret |
//! | `needs/<space>/*`, `pins/<space>/*` | the same, for any secret, in a change that names too many for one transaction |
//! | `numbers/<space>/<function>` | the versions and aliases of a function, and each write of a record that names one of its aliases; it has the number of the newest version |
//! | `counts/<space>/<kind>` | the number of records of a kind, where it is limited and the store cannot check it |
//! | `counts/<space>/volumes` | the sum of the sizes of the volumes |
//! | `counts/<space>/applications` | the applications, the records that they take, and increases of the space's protected memory |

use protocol::Record;
use protocol::subscription::Method;

/// The prefix of the guards of versions and aliases.
pub(crate) const NUMBERS_PREFIX: &str = "numbers/";

pub(crate) fn paths(space: &str, method: Method) -> String {
    format!("paths/{space}/{method}")
}

pub(crate) fn cors_paths(space: &str, method: Method) -> String {
    format!("paths/{space}/cors/{method}")
}

pub(crate) fn uses(space: &str, function_id: &str) -> String {
    format!("uses/{space}/{function_id}")
}

pub(crate) fn types(space: &str, name: &str) -> String {
    format!("types/{space}/{name}")
}

pub(crate) fn authorizes(space: &str, function_id: &str) -> String {
    format!("authorizes/{space}/{function_id}")
}

pub(crate) fn fires(space: &str, function_id: &str) -> String {
    format!("fires/{space}/{function_id}")
}

pub(crate) fn feeds(space: &str, function_id: &str) -> String {
    format!("feeds/{space}/{function_id}")
}

pub(crate) fn serves(space: &str) -> String {
    format!("serves/{space}")
}

pub(crate) fn needs(space: &str, secret: &str) -> String {
    format!("needs/{space}/{secret}")
}

pub(crate) fn pins(space: &str, secret: &str) -> String {
    format!("pins/{space}/{secret}")
}

pub(crate) fn numbers(space: &str, function_id: &str) -> String {
    format!("{NUMBERS_PREFIX}{space}/{function_id}")
}

pub fn count<R: Record>(space: &str) -> String {
    format!("counts/{space}/{}", R::PREFIX.trim_end_matches('/'))
}
