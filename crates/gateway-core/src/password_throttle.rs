//! Slows down clients that guess the password of a domain.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use protocol::{SecretName, Space};
use tokio::time::Instant;

use crate::client::counted_address;

/// How many wrong passwords a client may send without a pause.
const BURST: u32 = 10;
/// How long it takes until one wrong password is forgotten.
const PENALTY: Duration = Duration::from_secs(6);
/// The maximum number of clients that are tracked, which takes about 2 MB.
const CLIENTS_MAX: usize = 10_000;

/// Counts wrong passwords by client address and secret, so that one client cannot lock out another.
#[derive(Debug, Default)]
pub struct PasswordThrottle {
    /// When all of a client's wrong passwords will have been forgotten.
    cleared_at: Mutex<HashMap<(IpAddr, Space, SecretName), Instant>>,
}

impl PasswordThrottle {
    /// Records an attempt.
    ///
    /// # Errors
    /// Returns how long the client must wait. This also applies to the correct password, because the response would
    /// otherwise still tell which guess is right.
    pub fn record(
        &self,
        address: IpAddr,
        (space, secret): (&Space, &SecretName),
        is_correct: bool,
    ) -> Result<(), Duration> {
        let key = (counted_address(address), space.clone(), secret.clone());
        let now = Instant::now();
        let mut clients = self.cleared_at.lock();
        let cleared_at = clients.get(&key).map_or(now, |&at| at.max(now));
        let wait = (cleared_at - now).saturating_sub(PENALTY * (BURST - 1));
        if !wait.is_zero() {
            return Err(wait);
        }
        if is_correct {
            return Ok(());
        }
        if clients.len() >= CLIENTS_MAX {
            // Forget the half that is furthest from being throttled.
            let mut times: Vec<Instant> = clients.values().copied().collect();
            let median = *times.select_nth_unstable(CLIENTS_MAX / 2).1;
            clients.retain(|_, at| *at > median);
        }
        clients.insert(key, cleared_at + PENALTY);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn attempt(throttle: &PasswordThrottle, from: &str, is_correct: bool) -> Result<(), Duration> {
        let password = (&Space::default_space(), &"password".parse().unwrap());
        throttle.record(from.parse().unwrap(), password, is_correct)
    }

    fn exhausted_by(from: &str) -> PasswordThrottle {
        let throttle = PasswordThrottle::default();
        for _ in 0..BURST {
            assert_eq!(attempt(&throttle, from, false), Ok(()));
        }
        throttle
    }

    #[tokio::test(start_paused = true)]
    async fn guessing_client_waits_and_others_do_not() {
        let throttle = exhausted_by("2001:db8::1");
        assert_eq!(attempt(&throttle, "2001:db8::1", true), Err(PENALTY));
        assert_eq!(attempt(&throttle, "2001:db8::2", false), Err(PENALTY));
        assert_eq!(attempt(&throttle, "2001:db8:0:1::1", true), Ok(()));

        tokio::time::advance(PENALTY).await;
        assert_eq!(attempt(&throttle, "2001:db8::1", true), Ok(()));
        assert_eq!(attempt(&throttle, "2001:db8::1", false), Ok(()));
        assert_eq!(attempt(&throttle, "2001:db8::1", false), Err(PENALTY));
    }

    #[tokio::test(start_paused = true)]
    async fn many_addresses_neither_grow_the_table_nor_free_a_throttled_client() {
        let throttle = exhausted_by("192.0.2.1");
        for number in 0..25_000 {
            let from = Ipv4Addr::from_bits(number).to_string();
            assert_eq!(attempt(&throttle, &from, false), Ok(()));
        }
        assert!(throttle.cleared_at.lock().len() <= CLIENTS_MAX);
        assert_eq!(attempt(&throttle, "192.0.2.1", true), Err(PENALTY));
    }
}
