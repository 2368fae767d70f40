//! Moving in from Garage, and living beside it. Most of these tests are skipped unless `garage` is on the path.

mod follow;
mod items;
mod lies;
mod settings;
