use troupe_admin::model::ApiBucketKeyPerm;

/// `RWO`, with a dash for what is not allowed, followed by the prefixes to which reading and writing are restricted.
pub(super) fn permission_text(
    permissions: ApiBucketKeyPerm,
    read_prefix: Option<&str>,
    write_prefix: Option<&str>,
) -> String {
    let ApiBucketKeyPerm { read, write, owner } = permissions;
    let letters = [(read, 'R'), (write, 'W'), (owner, 'O')].map(|(is_set, c)| if is_set { c } else { '-' });
    let letters = String::from_iter(letters);
    match (read_prefix, write_prefix) {
        (None, None) => letters,
        (Some(read), Some(write)) if read == write => format!("{letters} (under {read:?})"),
        (Some(read), Some(write)) => format!("{letters} (R under {read:?}, W under {write:?})"),
        (Some(read), None) => format!("{letters} (R under {read:?})"),
        (None, Some(write)) => format!("{letters} (W under {write:?})"),
    }
}
