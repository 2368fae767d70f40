"""Runs the same checks on with_troupe.py and with_redis.py, and prints the number of lines of each. See README.md."""

import importlib
import os
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path


class Done(Exception):
    """Raised by a callback to end the loop of a worker or a leader."""


def session(app):
    app.log_in("secret", "ann", 600)
    assert (app.user_of("secret", 1), app.user_of("guess", 1)) == ("ann", None)
    time.sleep(1.1)
    assert app.user_of("secret", 1) is None


def queue(app):
    def succeeds(text):
        seen.append(text)
        if len(seen) == 3:
            raise Done
        return text == "easy"

    seen = []
    app.submit("easy")
    app.submit("hard")
    with suppress(Done):
        app.work(succeeds, 1)
    assert seen == ["easy", "hard", "hard"]


def rate_limit(app):
    assert [app.allow(user, 2, 600) for user in "aaab"] == [True, True, False, True]


def leader(app):
    def candidate(name):
        def step():
            steps.append(name)
            time.sleep(0.05)
            if steps.count(name) == 3:
                raise Done

        with suppress(Done):
            app.lead(step, 30)

    steps = []
    with ThreadPoolExecutor() as pool:
        list(pool.map(candidate, "ab"))
    assert "".join(steps) in ("aaabbb", "bbbaaa")


def feed(app):
    app.post("old")
    posts = app.follow()
    first = next(posts)
    app.post("new")
    assert [text for _, text in sorted([next(post for post in posts if post != first), first])] == ["old", "new"]


def lines_after_checks(name):
    app = importlib.import_module(name)
    for check in (session, queue, rate_limit, leader, feed):
        check(app)
    code = [line for line in Path(app.__file__).read_text().splitlines() if line and not line.startswith("#")]
    print(f"{name}.py: {len(code)} lines")
    return len(code)


with tempfile.TemporaryDirectory() as folder:
    os.environ["REDIS_URL"] = f"unix://{folder}/redis"
    command = ["redis-server", "--port", "0", "--unixsocket", f"{folder}/redis", "--dir", folder, "--save", ""]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as redis:
        try:
            next(line for line in redis.stdout if b"ready to accept" in line.lower())
            assert lines_after_checks("with_troupe") <= lines_after_checks("with_redis")
        finally:
            redis.terminate()
