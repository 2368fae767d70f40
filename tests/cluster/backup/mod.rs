//! `troupe backup` and the continuous backup.

mod continuous;
mod faults;
pub(crate) mod guide;
mod repository;
mod restores;
mod s3;
