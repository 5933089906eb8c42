//! Hashes passwords with argon2id: only a few at a time, with a bounded queue.

use std::sync::Arc;

use argon2::Argon2;
use argon2::password_hash::{PasswordHasher, PasswordVerifier, phc::PasswordHash};
use config::settings::Secret;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::Error;

/// The minimum password length.
const CHARACTERS_MIN: usize = 8;

/// The maximum password size, which bounds the cost of hashing.
const BYTES_MAX: usize = 1024;

/// The hash to check when there is no account, so that the check takes as long.
const DUMMY_HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$mP72VNg6oXWZWey8qbAXEg$/KY5rXrTdTQ4xdXPLHUyvHNJeHDHtZv0sNsW6OclSRk";

/// Hashes passwords.
#[derive(Debug, Clone)]
pub(crate) struct Passwords {
    /// Limits running hashes.
    hashing: Arc<Semaphore>,
    /// Limits running and queued hashes together.
    admitted: Arc<Semaphore>,
}

/// Permits one login or sign-up to hash passwords.
#[derive(Debug)]
pub(crate) struct HashPermit {
    _hashing: OwnedSemaphorePermit,
    _admitted: OwnedSemaphorePermit,
}

impl Passwords {
    /// Allows `at_once` concurrent hashes, and `waiting` more logins to wait.
    pub(crate) fn new(at_once: usize, waiting: usize) -> Self {
        let max = Semaphore::MAX_PERMITS;
        Self {
            hashing: Arc::new(Semaphore::new(at_once.min(max))),
            admitted: Arc::new(Semaphore::new(at_once.saturating_add(waiting).min(max))),
        }
    }

    /// Waits for a permit.
    ///
    /// # Errors
    /// [`Error::Busy`] when too many wait already.
    pub(crate) async fn acquire_permit(&self) -> Result<HashPermit, Error> {
        let admitted = Arc::clone(&self.admitted);
        let admitted = admitted.try_acquire_owned().map_err(|_| Error::Busy)?;
        let hashing = Arc::clone(&self.hashing).acquire_owned().await;
        Ok(HashPermit {
            _hashing: hashing.map_err(|_| Error::Busy)?,
            _admitted: admitted,
        })
    }
}

impl HashPermit {
    /// The hash of a new password, as a PHC string.
    pub(crate) async fn hash(&self, password: &Secret) -> Result<String, Error> {
        let password = password.clone();
        run_blocking(move || hash(password.expose().as_bytes())).await
    }

    /// Whether the password has this hash. Without a hash, the result is false after an equally long check.
    pub(crate) async fn verify(&self, password: &Secret, phc: Option<&str>) -> Result<bool, Error> {
        let has_account = phc.is_some();
        let phc = phc.unwrap_or(DUMMY_HASH).to_owned();
        let password = password.clone();
        let is_right = run_blocking(move || {
            let phc = PasswordHash::new(&phc).map_err(|error| {
                Error::Internal(format!("a stored password hash cannot be read: {error}"))
            })?;
            Ok(Argon2::default()
                .verify_password(password.expose().as_bytes(), &phc)
                .is_ok())
        });
        Ok(is_right.await? && has_account)
    }
}

/// Checks the length of a new password.
pub(crate) fn check_new_password(password: &Secret) -> Result<(), Error> {
    let text = password.expose();
    if text.chars().count() >= CHARACTERS_MIN && text.len() <= BYTES_MAX {
        Ok(())
    } else {
        Err(Error::Field {
            field: "password",
            value: format!("{} characters long", text.chars().count()),
            expected: "8 characters or more, and at most 1024 bytes",
        })
    }
}

/// Whether a password is longer than any account can have.
pub(crate) fn is_too_long(password: &Secret) -> bool {
    password.expose().len() > BYTES_MAX
}

fn hash(password: &[u8]) -> Result<String, Error> {
    let salt: [u8; 16] = rand::random();
    Argon2::default()
        .hash_password_with_salt(password, &salt)
        .map(|hash| hash.to_string())
        .map_err(|error| Error::Internal(format!("a password cannot be hashed: {error}")))
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| Error::Internal(format!("hashing a password was interrupted: {error}")))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_right_password_is_accepted() {
        let passwords = Passwords::new(1, 1);
        let permit = passwords.acquire_permit().await.unwrap();
        let secret = Secret::new("password123");
        let hash = permit.hash(&secret).await.unwrap();
        assert!(hash.starts_with("$argon2id$"), "{hash}");
        assert!(permit.verify(&secret, Some(&hash)).await.unwrap());
        assert!(
            !permit
                .verify(&Secret::new("password124"), Some(&hash))
                .await
                .unwrap()
        );
        assert!(!permit.verify(&secret, None).await.unwrap());
        assert_ne!(
            hash,
            permit.hash(&secret).await.unwrap(),
            "a salt of its own"
        );
    }

    #[tokio::test]
    async fn hashing_beyond_the_bound_is_refused() {
        let passwords = Passwords::new(1, 1);
        let first = passwords.acquire_permit().await.unwrap();
        let waiting = passwords.acquire_permit();
        tokio::pin!(waiting);
        assert!(poll_once(&mut waiting).await.is_none());
        assert!(matches!(passwords.acquire_permit().await, Err(Error::Busy)));
        drop(first);
        assert!(waiting.await.is_ok());
    }

    async fn poll_once<F: Future + Unpin>(future: &mut F) -> Option<F::Output> {
        tokio::select! {
            biased;
            output = future => Some(output),
            () = tokio::task::yield_now() => None,
        }
    }

    /// A check without an account costs as much as one of a user's password.
    #[test]
    fn dummy_hash_costs_as_much_as_a_real_one() {
        let parameters = |phc: &str| phc.split('$').take(4).collect::<Vec<_>>().join("$");
        assert_eq!(
            parameters(DUMMY_HASH),
            parameters(&hash(b"password123").unwrap())
        );
    }

    #[test]
    fn new_passwords_have_eight_characters() {
        for right in ["password123", "12345678", "üüüüüüüü"] {
            assert!(check_new_password(&Secret::new(right)).is_ok(), "{right}");
        }
        for wrong in ["", "1234567", "üüüüüüü", &"x".repeat(1025)] {
            let error = check_new_password(&Secret::new(wrong))
                .unwrap_err()
                .to_string();
            assert!(!error.contains("1234567"), "{error}");
        }
    }
}
