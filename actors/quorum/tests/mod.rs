mod index;
mod item_read;
mod local_index;
mod model;
mod range_merge;
mod range_read;
mod write;
mod write_plan;
