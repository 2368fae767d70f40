//! Moving in from Garage, and living beside it.

mod follow;
mod items;
mod lies;
mod settings;
