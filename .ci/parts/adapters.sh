# Tests the adapters of the Python client with the test suites of the libraries that they adapt to.

# Runs tests/clients/adapters against three nodes, and examples/everyday against these nodes and Redis. pytest lists the
# tests that it skips, with the reasons.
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
    try_examples client/adapters.md py "$python"
    stop_node
    # The suites of Django and `limits` depend on timing, so they do not run at the same time as the heavy tests.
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

# Part of `adapters`: downloads the source distributions of Django and `limits`, and unpacks only their tests.
fetch_suites() (
    cd "$scratch/adapters" && mkdir django-suite limits-suite \
        && "$python" -m pip download --quiet --no-deps --no-build-isolation --no-binary :all: --requirement suites.txt \
        && tar -xf django-*.tar.gz -C django-suite --strip-components 2 --wildcards '*/tests/'{cache,sessions_tests} \
        && tar -xf limits-*.tar.gz -C limits-suite --strip-components 1 --wildcards '*/tests'
)
