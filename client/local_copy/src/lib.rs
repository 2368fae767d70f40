//! A copy of a user's data in SQLite that works offline and syncs with Troupe.

pub mod encryption;
