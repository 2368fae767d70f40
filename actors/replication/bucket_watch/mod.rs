//! Following all changes of a bucket, through the change logs of the nodes that hold it.

pub(crate) mod core;
pub(crate) mod shell;
#[cfg(test)]
mod tests;
