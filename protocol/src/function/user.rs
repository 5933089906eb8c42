//! `sandbox.user`: the user that a container runs as.

use super::{Function, Invalid, Provider};

/// The ids of the user and the group with which AWS Lambda runs functions.
pub const LAMBDA_USER: &str = "993:990";

/// The longest name of a user or a group, as for `useradd`.
const NAME_LEN_MAX: usize = 32;

impl Function {
    /// `sandbox.user`, if it is set.
    pub fn user(&self) -> Option<&str> {
        self.sandbox.as_ref()?.user.as_deref()
    }

    pub(super) fn check_user(&self) -> Result<(), Invalid> {
        let Some(user) = self.user() else {
            return Ok(());
        };
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
        let is_name =
            |name: &str| (1..=NAME_LEN_MAX).contains(&name.len()) && name.bytes().all(is_plain);
        let expected = if !matches!(self.provider, Provider::Container(_)) {
            "no value, because only containers can run as another user"
        } else if !user.splitn(2, ':').all(is_name) {
            "USER or USER:GROUP, as names or numbers"
        } else {
            return Ok(());
        };
        Err(Invalid(format!(
            "sandbox.user is {user:?}, expected {expected}"
        )))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(user: Option<&str>, threads: Option<u32>) -> Result<Function, Invalid> {
        let body = json!({
            "type": "container", "provider": {"image": "a"},
            "sandbox": {"user": user}, "limits": {"threads": threads},
        });
        Function::parse("default", Some("f"), body.to_string().as_bytes())
    }

    #[test]
    fn user_and_threads_need_new_instances() {
        let key = parse(None, None).unwrap().instance_key(|_| None);
        for function in [parse(Some(LAMBDA_USER), None), parse(None, Some(1024))] {
            assert_ne!(function.unwrap().instance_key(|_| None), key);
        }
    }

    #[test]
    fn malformed_user_and_user_of_a_process_are_refused() {
        for user in ["", "a:", ":a", "a:b:c", "a b"] {
            assert!(parse(Some(user), None).is_err(), "{user}");
        }
        let process = br#"{"type":"process","provider":{"command":["a"]},"sandbox":{"user":"a"}}"#;
        let Invalid(why) = Function::parse("default", Some("f"), process).unwrap_err();
        assert!(why.contains("only containers"), "{why}");
    }
}
