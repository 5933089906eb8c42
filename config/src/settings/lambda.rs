//! `[lambda]`: functions with the `lambda` contract, and the AWS Lambda API for clients.

use std::time::Duration;

use bytesize::ByteSize;

use super::Error;
use super::error::{above_zero, require};
use super::field::{section, size};

section! {
    /// Functions with the `lambda` contract, and the AWS Lambda API for clients.
    pub struct LambdaSettings {
        /// Account ID in the ARNs of functions, 12 digits. ARNs in requests may have any account ID.
        pub account_id: String = "000000000000".to_owned(),
        /// Region in the environment of functions with the `lambda` contract, and in ARNs if the request was not signed for a region.
        pub region: String = "us-east-1".to_owned(),
        /// Time limit for a runtime to request the next invocation for a free slot, after which the instance is
        /// replaced. After a response, the limit is the remainder of the function's timeout instead.
        #[serde(with = "super::duration_text")]
        pub next_timeout: Duration = Duration::from_secs(10),
        /// Time limit for a runtime to send a complete request, except for streamed responses.
        #[serde(with = "super::duration_text")]
        pub request_timeout: Duration = Duration::from_mins(1),
        /// Maximum connections of an instance to its Runtime API, in addition to two per slot.
        pub spare_connections: usize = 16,
        /// Maximum payload of a synchronous invocation. `limits.body_max` also applies.
        #[serde(with = "size")]
        pub payload_max: ByteSize = ByteSize::mib(6),
        /// Maximum payload of an asynchronous invocation.
        #[serde(with = "size")]
        pub event_payload_max: ByteSize = ByteSize::mib(1),
        /// Maximum size of a response that is not streamed. `limits.answer_max` also applies.
        #[serde(with = "size")]
        pub answer_max: ByteSize = ByteSize::b(6_291_556),
        /// Maximum difference between the time in a signed request and the node's clock.
        #[serde(with = "super::duration_text")]
        pub clock_skew_max: Duration = Duration::from_mins(5),
        /// How long an invocation that returns its log output waits for another log line.
        #[serde(with = "super::duration_text")]
        pub log_wait: Duration = Duration::from_millis(100),
        /// Maximum `Timeout` that a client may set.
        #[serde(with = "super::duration_text")]
        pub timeout_max: Duration = Duration::from_mins(15),
        /// Maximum `MemorySize` that a client may set.
        #[serde(with = "size")]
        pub memory_max: ByteSize = ByteSize::gib(10),
        /// Whether functions created through the Lambda API use AWS's defaults: a non-root user, one CPU per 1,769 MB,
        /// 1,024 threads, and three attempts for asynchronous calls. With `false`, they use the same defaults as other
        /// functions.
        pub aws_defaults: bool = true,
        /// Upper bound on a container's `limits.threads`, unless `docker.pids_max` is higher.
        pub threads_max: u32 = 1024,
        /// Maximum number of items in a list response.
        pub page_len_max: usize = 50,
        /// Domain of function URLs. The events listener serves each URL at `ID.DOMAIN`.
        pub url_domain: String = "lambda-url.localhost".to_owned(),
        /// Scheme in function URLs, `http` or `https`. Set this if a proxy uses a different scheme than the events
        /// listener.
        pub url_scheme: Option<String> = None,
        /// Port in function URLs. Set this if a proxy uses a different port than the events listener.
        pub url_port: Option<u16> = None,
        /// Allow function URLs with the auth type `NONE`, which need no credential even with `auth.mode = "required"`.
        pub public_urls: bool = true,
    }
}

impl LambdaSettings {
    fn check_urls(&self) -> Result<(), Error> {
        let is_plain = |b: u8| b.is_ascii_alphanumeric() || b == b'-';
        let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(is_plain);
        require(
            self.url_domain.split('.').all(is_label),
            "lambda.url_domain",
            format!("{:?}", self.url_domain),
            "a domain without scheme and port, such as fn.example.com",
        )?;
        let scheme = self.url_scheme.as_deref().unwrap_or("http");
        require(
            matches!(scheme, "http" | "https"),
            "lambda.url_scheme",
            format!("{scheme:?}"),
            "http or https",
        )?;
        require(self.url_port != Some(0), "lambda.url_port", 0, "1 to 65535")
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("lambda", self: next_timeout, request_timeout, spare_connections);
        above_zero!("lambda", self: payload_max, event_payload_max, answer_max, clock_skew_max, log_wait, page_len_max);
        above_zero!("lambda", self: timeout_max, memory_max, threads_max);
        self.check_urls()?;
        let is_account =
            self.account_id.len() == 12 && self.account_id.bytes().all(|b| b.is_ascii_digit());
        require(
            is_account,
            "lambda.account_id",
            format!("{:?}", self.account_id),
            "12 digits, such as 123456789012",
        )?;
        let is_of_regions = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
        require(
            !self.region.is_empty() && self.region.bytes().all(is_of_regions),
            "lambda.region",
            format!("{:?}", self.region),
            "a region such as eu-central-1",
        )
    }
}
