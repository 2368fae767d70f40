"""Prints the stacks of a Python process's threads at the Unix time in TROUPE_TEST_DUMP_AT.

cluster.py sets that time to shortly before a suite times out. The part `windows` installs this file as
`sitecustomize.py`, because a process under Wine cannot be asked for its stacks with a signal.
"""

import faulthandler
import os
import time

if dump_at := os.environ.get("TROUPE_TEST_DUMP_AT"):
    faulthandler.dump_traceback_later(max(float(dump_at) - time.time(), 1))
