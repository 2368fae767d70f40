//! Tickets: random secrets that represent a login for a limited time. The console uses them for
//! sign-in links and sessions. They exist only in the memory of one node.

use super::access::Login;
use super::limits::{TICKETS_MAX, TICKETS_PER_LOGIN_MAX};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest, Sha256};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};
use troupe_base::lock;

/// The valid tickets of one kind (sign-in links or sessions). Each ticket is a temporary secret
/// that maps to a login and a value of type `T`.
#[derive(Debug)]
pub struct Tickets<T> {
    lifetime: Duration,
    /// The issued tickets, the oldest first.
    issued: Mutex<Vec<Ticket<T>>>,
}

#[derive(Debug)]
struct Ticket<T> {
    /// The hash of the ticket's secret. Lookups compare hashes, so that timing reveals nothing
    /// about the secret.
    secret_sha256: [u8; 32],
    expires: Instant,
    login: Login,
    value: T,
}

/// Returns 256 random bits, encoded so that they need no escaping in a URL or a cookie.
pub(crate) fn random_secret() -> String {
    URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>())
}

impl<T> Tickets<T> {
    /// Creates an empty set of tickets. Each ticket will be valid for `lifetime`.
    pub fn new(lifetime: Duration) -> Tickets<T> {
        Tickets {
            lifetime,
            issued: Mutex::default(),
        }
    }

    /// Issues a ticket for `login`, and returns its secret.
    ///
    /// If [`TICKETS_PER_LOGIN_MAX`] or [`TICKETS_MAX`] is reached, first removes the oldest ticket
    /// of the same login, or the oldest of all tickets if the login has none.
    pub(crate) fn issue(&self, login: Login, value: T, now: Instant) -> String {
        let mut issued = self.valid(now);
        let secret = random_secret();
        if issued.iter().filter(|ticket| ticket.login == login).count() >= TICKETS_PER_LOGIN_MAX
            || issued.len() >= TICKETS_MAX
        {
            let oldest = issued
                .iter()
                .position(|ticket| ticket.login == login)
                .unwrap_or(0);
            issued.remove(oldest);
        }
        issued.push(Ticket {
            secret_sha256: hash(&secret),
            expires: now + self.lifetime,
            login,
            value,
        });
        secret
    }

    /// Removes the ticket with this `secret` and returns its login, or `None` if there is no such
    /// valid ticket.
    pub(crate) fn take(&self, secret: &str, now: Instant) -> Option<Login> {
        let mut issued = self.valid(now);
        let wanted = hash(secret);
        let at = issued
            .iter()
            .position(|ticket| ticket.secret_sha256 == wanted)?;
        Some(issued.remove(at).login)
    }

    /// Calls `visit` with the login and value of the ticket with this `secret`. Returns `None` if
    /// there is no such valid ticket.
    pub(crate) fn with<R>(
        &self,
        secret: &str,
        now: Instant,
        visit: impl FnOnce(Login, &mut T) -> R,
    ) -> Option<R> {
        let mut issued = self.valid(now);
        let wanted = hash(secret);
        let ticket = issued
            .iter_mut()
            .find(|ticket| ticket.secret_sha256 == wanted)?;
        Some(visit(ticket.login, &mut ticket.value))
    }

    fn valid(&self, now: Instant) -> MutexGuard<'_, Vec<Ticket<T>>> {
        let mut issued = lock(&self.issued);
        issued.retain(|ticket| now < ticket.expires);
        issued
    }
}

fn hash(secret: &str) -> [u8; 32] {
    Sha256::digest(secret).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_control::AdminTokenId;

    const LIFETIME: Duration = Duration::from_secs(60);

    #[test]
    fn a_ticket_is_taken_once_and_only_within_its_lifetime() {
        let tickets = Tickets::new(LIFETIME);
        let now = Instant::now();
        let [first, second] = [(); 2].map(|()| tickets.issue(Login::Operator, (), now));
        assert_eq!(tickets.take("guess", now), None);
        assert_eq!(tickets.take(&first, now), Some(Login::Operator));
        assert_eq!(tickets.take(&first, now), None);
        assert_eq!(tickets.take(&second, now + LIFETIME), None);
    }

    #[test]
    fn a_token_that_signs_in_again_and_again_ends_only_its_own_tickets() {
        let tickets = Tickets::new(LIFETIME);
        let now = Instant::now();
        let operator = tickets.issue(Login::Operator, (), now);
        let token = Login::Token(AdminTokenId(rand::random()));
        (0..2 * TICKETS_MAX).for_each(|_| drop(tickets.issue(token, (), now)));
        assert_eq!(tickets.valid(now).len(), 1 + TICKETS_PER_LOGIN_MAX);
        assert_eq!(tickets.take(&operator, now), Some(Login::Operator));
        for _ in 0..2 * TICKETS_MAX {
            tickets.issue(Login::Token(AdminTokenId(rand::random())), (), now);
        }
        assert_eq!(tickets.valid(now).len(), TICKETS_MAX);
    }
}
