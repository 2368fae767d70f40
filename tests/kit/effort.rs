//! How much the open-ended tests try. A debug build makes a short run, so that `cargo test` ends soon. A release build
//! makes the whole run, and so does any build with `TROUPE_TEST_WHOLE=1`.

/// Returns `whole` in a whole run and `part` in a short one.
pub fn tried<T>(whole: T, part: T) -> T {
    let is_asked_for = std::env::var_os("TROUPE_TEST_WHOLE").is_some_and(|value| value != "0");
    if is_asked_for || !cfg!(debug_assertions) { whole } else { part }
}
