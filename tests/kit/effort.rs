//! How much the searches try. By default they try a sample, so that `cargo test` ends soon. With
//! `TROUPE_TEST_WHOLE=1` they make the whole run, which is meant for `--profile checked`.

/// Returns `whole` in a whole run and `part` in a short one.
pub fn tried<T>(whole: T, part: T) -> T {
    let is_asked_for = std::env::var_os("TROUPE_TEST_WHOLE").is_some_and(|value| value != "0");
    if is_asked_for { whole } else { part }
}
