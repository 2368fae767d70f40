//! Parsers for the options that select partitions by a prefix or by one key.
//!
//! Whether a stored prefix [covers](PartitionScope) other partitions depends on its last character.
//! These parsers reject a value for which that rule would not do what the option's name says.

use troupe_base::ids::PartitionKey;
use troupe_control::PartitionScope;

/// Parses the value of `--prefix`, which must end with a separator.
pub(super) fn prefix(text: &str) -> Result<PartitionKey, String> {
    let prefix = PartitionKey::new(text).map_err(|error| error.to_string())?;
    match PartitionScope::of_prefix(text) {
        PartitionScope::Under(_) => Ok(prefix),
        PartitionScope::One(_) => Err(format!(
            "a prefix must end with a separator such as `/`, because {text:?} would also cover {:?}. \
             For exactly one partition, use --partition",
            format!("{text}0")
        )),
    }
}

/// Parses the value of `--partition` for an access key's permission, which is stored as a prefix.
pub(super) fn partition_of_permission(text: &str) -> Result<PartitionKey, String> {
    let key = PartitionKey::new(text).map_err(|error| error.to_string())?;
    match PartitionScope::of_prefix(text) {
        PartitionScope::One(_) => Ok(key),
        PartitionScope::Under(_) => Err(
            "this key ends with a separator, so the permission would also cover the partitions whose \
             keys begin with it. Use --prefix for that, or `troupe key delegate --partition`"
                .to_owned(),
        ),
    }
}
