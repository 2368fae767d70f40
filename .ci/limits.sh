# The time limits of tests, for .ci/run and .ci/cargo-runner. They only stop tests that hang, and do not check speed.

# How long a Rust test binary may run without output, in seconds. A test that waits for an event has its own timeout of
# three minutes.
: "${TROUPE_TEST_TIME_LIMIT:=600}"

# Kills a process and all its descendants.
end_with_children() { # ID
    local child
    # Stop the process first, so that it starts no more children and its children keep their parent.
    kill -STOP "$1" 2>/dev/null || return 0
    for child in $(pgrep -P "$1"); do
        end_with_children "$child"
    done
    kill -KILL "$1" 2>/dev/null || true
}
