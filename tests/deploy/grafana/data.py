"""Checks that every query of a dashboard returns data from a Prometheus that scrapes a running node.

It also checks the queries in the guide's link to the web interface of Prometheus.

    python data.py PROMETHEUS_URL DASHBOARD GUIDE
"""

import json
import re
import sys
import time
from urllib.parse import parse_qsl, urlencode, urlsplit
from urllib.request import urlopen

SECONDS_MAX = 60


def panels(of):
    for panel in of:
        yield panel
        yield from panels(panel.get("panels", []))


def has_data(server, query):
    query = query.replace("$__rate_interval", "30s").replace("$job", "troupe")
    with urlopen(f"{server}/api/v1/query?{urlencode({'query': query})}") as answer:
        return bool(json.load(answer)["data"]["result"])


server, dashboard, guide = sys.argv[1:]
with open(dashboard) as file:
    targets = [target for panel in panels(json.load(file)["panels"]) for target in panel.get("targets", [])]
with open(guide) as file:
    links = re.findall(r"http://[^\s]*/graph\?[^\s]+", file.read())
assert targets and links, "there is nothing to ask"
queries = {target["expr"] for target in targets}
queries.update(value for link in links for name, value in parse_qsl(urlsplit(link).query) if name.endswith(".expr"))
deadline = time.monotonic() + SECONDS_MAX
missing = queries
while missing and time.monotonic() < deadline:
    time.sleep(1)
    missing = {query for query in missing if not has_data(server, query)}
if missing:
    sys.exit("no data for:\n" + "\n".join(sorted(missing)))
print(f"{len(queries)} queries have data")
