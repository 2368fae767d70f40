//! What lies under the production store in a simulation: a journal's file that loses sectors in a
//! power cut, and a tree. Both can fail in the middle of an operation, and the tree can fill up
//! or have unreadable ranges.

pub mod damage;
pub mod fuse;
pub mod journal;
pub mod space;
pub mod tree;
