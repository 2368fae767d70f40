//! Tests migrating from Garage, and running alongside Garage.

mod follow;
mod items;
mod lies;
mod settings;
