//! A simulated disk for the production store: a journal file that loses sectors in a power cut, and
//! a tree that replaces LMDB. Both can fail in the middle of an operation, and the tree can fill up
//! or have unreadable ranges.

pub mod damage;
pub mod fuse;
pub mod journal;
pub mod space;
pub mod tree;
