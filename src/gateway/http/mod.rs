//! The HTTP layer of the K2V API: translates requests into calls on the actors, and their results
//! into responses.

mod body;
mod cors;
pub mod delegation;
mod error;
mod gateway;
mod grant;
mod item_limits;
mod json;
pub mod k2v;
pub mod limits;
mod preconditions;
mod query;
mod release;
mod request_log;
mod requester;
mod response_budget;
mod rewrites;
mod route;
pub mod server;
pub mod sigv4;
#[cfg(test)]
mod tests;
mod throttle;
mod unsent;
mod words;

pub use error::ApiError;
pub use grant::Grant;
pub use query::Query;
pub use requester::Requester;
pub use response_budget::{ResponseBudget, attach_share_if_any};
pub use route::{Target, route};
pub use words::check_head;
