# The time limits of tests, for .ci/run and .ci/cargo-runner. They only end what hangs, and assert no speed.

# How long a Rust test binary may be silent, in seconds. A test that waits for an event gives up after three minutes by itself.
: "${TROUPE_TEST_TIME_LIMIT:=600}"

# Kills a process and all that descend from it.
end_with_children() { # ID
    local child
    # Stopped, it starts no more children, and its children stay its own.
    kill -STOP "$1" 2>/dev/null || return 0
    for child in $(pgrep -P "$1"); do
        end_with_children "$child"
    done
    kill -KILL "$1" 2>/dev/null || true
}
