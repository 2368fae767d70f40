//! Following all changes of a bucket, through the change logs of the nodes that hold it.

pub mod core;
pub mod shell;
#[cfg(test)]
mod tests;
