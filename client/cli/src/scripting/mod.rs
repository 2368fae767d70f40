//! The commands for scripts. Their names, options and output must not change: `list` follows Garage's public guide, and
//! the others match the older `k2v-cli`. `tests/rust_client/recorded` holds its output and replays it.

pub(crate) mod delete;
pub(crate) mod delete_range;
pub(crate) mod insert;
pub(crate) mod list;
pub(crate) mod poll_item;
pub(crate) mod poll_range;
pub(crate) mod read;
pub(crate) mod read_index;
pub(crate) mod read_range;

mod index_table;
mod item_output;
mod json_list;
mod list_output;
mod value_input;
mod value_text;
