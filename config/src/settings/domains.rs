//! `[domains]`: which host names can be domains, and how many.

use protocol::domain::pattern;

use super::Error;
use super::error::{above_zero, require};
use super::field::section;

section! {
    /// Limits on domains.
    pub struct DomainsSettings {
        /// Maximum domains per space. Further ones are rejected with 409.
        pub per_space_max: usize = 100,
        /// Host names that cannot be added as domains, such as the name of a load balancer in front of the APIs.
        /// `*.example.com` matches all subdomains. The names in `node.advertise` and `lambda.url_domain` are always
        /// reserved.
        pub reserved: Vec<String> = Vec::new(),
    }
}

impl DomainsSettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("domains", self: per_space_max);
        for host in &self.reserved {
            let expected = "a host name, or a pattern such as *.example.com";
            require(
                pattern::check(host).is_ok(),
                "domains.reserved",
                host,
                expected,
            )?;
        }
        Ok(())
    }
}
