# The Python client's adapters, in the suites of their libraries.

# Against three nodes: tests/clients/adapters, and examples/everyday beside Redis. pytest lists what it skips, and why.
adapters() {
    local source=$root/client/python suites
    cp -r tests/clients/adapters "$scratch"
    if ! provide_python clients/adapters || ! fetch_suites; then
        skip "the Python adapters" "pip cannot get their libraries here"
        return
    fi
    binaries
    cd "$scratch/adapters"
    "$python" -m pip install --quiet --no-index --no-build-isolation "$source[django,key-value,langgraph,limits]"
    "$python" -m mypy --config-file "$source/pyproject.toml" "$source/src"
    start_node "$scratch/dev" "$binaries/troupe" dev
    eval "$(grep '^export ' "$node_output")"
    try_examples docs/how-to/adapters.md py "$python"
    stop_node
    # The suites of Django and `limits` look at the clock, so they run apart from the heavy tests.
    "$python" "$root/tests/clients/python_js/cluster.py" "$binaries/troupe" \
        "PYTHONPATH=django-suite $python -m pytest test_django.py" \
        "PYTHONPATH=limits-suite $python -m pytest test_limits.py"
    suites=("$python -m pytest --capture=no test_langgraph.py test_key_value.py test_urls.py")
    if provide redis-server; then
        suites+=("$python -B $root/examples/everyday/check.py")
    else
        skip "examples/everyday" "apt cannot install Redis"
    fi
    "$python" "$root/tests/clients/python_js/cluster.py" "$binaries/troupe" "${suites[@]}"
}

# Part of `adapters`: unpacks the tests, and nothing else, of the source distributions.
fetch_suites() (
    cd "$scratch/adapters" && mkdir django-suite limits-suite \
        && "$python" -m pip download --quiet --no-deps --no-build-isolation --no-binary :all: --requirement suites.txt \
        && tar -xf django-*.tar.gz -C django-suite --strip-components 2 --wildcards '*/tests/'{cache,sessions_tests} \
        && tar -xf limits-*.tar.gz -C limits-suite --strip-components 1 --wildcards '*/tests'
)
