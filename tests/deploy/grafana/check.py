"""Validates dashboards against Grafana's own schema, because Grafana silently ignores unknown fields.

    python check.py DASHBOARD...
"""

import json
import sys

from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.cog.plugins import register_default_plugins
from grafana_foundation_sdk.models.dashboard import Dashboard


def lost(ours, read, place):
    """The places of what was not read as it is written."""
    if isinstance(ours, dict) and isinstance(read, dict):
        for name, value in ours.items():
            yield from lost(value, read.get(name), f"{place}.{name}")
    elif isinstance(ours, list) and isinstance(read, list) and len(ours) == len(read):
        for at, value in enumerate(ours):
            yield from lost(value, read[at], f"{place}[{at}]")
    elif ours != read:
        yield f"{place}: {json.dumps(ours)[:80]}"


register_default_plugins()
for path in sys.argv[1:]:
    with open(path) as file:
        dashboard = json.load(file)
    read = json.loads(JSONEncoder().encode(Dashboard.from_json(dashboard)))
    complaints = list(lost(dashboard, read, ""))
    if complaints or not dashboard["panels"]:
        sys.exit(f"{path}: Grafana does not know\n" + "\n".join(complaints))
    print(f"{path}: {len(dashboard['panels'])} panels")
