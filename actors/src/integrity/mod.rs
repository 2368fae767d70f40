//! Connects the detection of lost data to the shards: [`data_loss`] for a whole disk, [`row_check`] for single rows.

pub(crate) mod data_loss;
pub(crate) mod row_check;
