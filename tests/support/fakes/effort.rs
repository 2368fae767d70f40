//! Decides how many cases the randomized and exhaustive tests run. By default they run a sample, so
//! that `cargo test` is fast. With `TROUPE_TEST_WHOLE=1` they run all cases, which is meant for
//! `--profile checked`.

/// Returns `whole` in a whole run and `part` in a short one.
pub fn tried<T>(whole: T, part: T) -> T {
    let is_asked_for = std::env::var_os("TROUPE_TEST_WHOLE").is_some_and(|value| value != "0");
    if is_asked_for { whole } else { part }
}

/// How many seeds to try: `TROUPE_SIM_SHELL_SEEDS`, or else `whole` in a whole run and one in a
/// short one.
pub fn seeds(whole: u64) -> u64 {
    std::env::var("TROUPE_SIM_SHELL_SEEDS")
        .map_or(tried(whole, 1), |text| text.parse().expect("a number"))
}
