"""Takes the screenshots for docs/how-to/console.md, from a cluster of three nodes after some minutes of traffic.

    TROUPE_TEST_BINARY=target/dist/troupe python3 tests/console/screenshots.py docs/images [MINUTES]

It needs Debian's pngquant and fonts-inter. If MINUTES is 0, the screenshot of the overview is not replaced.
"""

import contextlib
import json
import random
import subprocess
import sys
import time

import chromium
from harness import connected_nodes, page_path, until


def shop(cleanup):
    """Three nodes with the bucket `shop`."""
    nodes = connected_nodes(cleanup, 3)
    first = nodes[0]
    roles = [{"id": node.id, "zone": zone, "capacity": 500 * 10**9, "tags": []} for node, zone in zip(nodes, ["lille", "lyon", "paris"])]
    first.admin("UpdateClusterLayout", {"roles": roles})
    first.admin("ApplyClusterLayout", {"version": 1})
    until(lambda: first.admin("GetClusterHealth")["status"] == "healthy", "the cluster is healthy")
    key = first.admin("CreateKey", {"name": "storefront"})
    first.key = (key["accessKeyId"], key["secretAccessKey"])
    first.bucket("shop")
    for device, items in [("phone", [{"sku": "apple", "count": 3}]), ("laptop", [{"sku": "pear", "count": 1}])]:
        first.put("shop", [("carts", "ann", json.dumps({"device": device, "items": items, "coupon": None}).encode())])
    return nodes


def place_orders(node):
    """Records with a conflict and with ids that a double would round, and one value that is not JSON."""
    orders = [
        ("1041", "Ann Okafor", "shipped", 42.5, ["tea", "honey"]),
        ("1042", "Bruno Keller", "shipped", 18.9, ["coffee"]),
        ("1043", "Chloé Martin", "paid", 127.35, ["kettle", "tea"]),
        ("1043", "Chloé Martin", "cancelled", 127.35, ["kettle", "tea"]),
        ("1044", "Dev Patel", "paid", 9.99, ["filters"]),
        ("1045", "Emi Tanaka", "open", 64.2, ["grinder"]),
    ]
    for number, customer, status, total, items in orders:
        order = {"customer": customer, "status": status, "total": total, "items": items, "payment": 9007199254740993 + 7919 * int(number) ** 4}
        node.put("shop", [("orders/2026/12", number, json.dumps(order, ensure_ascii=False).encode())])
    node.put("shop", [("orders/2026/12", "note", b"Closed from 24 to 26 December")])


def make_traffic(node, minutes):
    for _ in range(minutes):
        for _ in range(count := random.randint(20, 60)):
            node.k2v("SEARCH", "shop", [{"partitionKey": "carts"}], key=(node.key[0], "wrong") if random.random() < 0.03 else None)
            time.sleep(60 / count)


def save(page, path):
    """A picture with a palette, which takes a third of the bytes."""
    subprocess.run(["pngquant", "--nofs", "--force", "--output", path, "-"], input=page.screenshot(), check=True)


if __name__ == "__main__":
    with contextlib.ExitStack() as stack:
        node, _, lost = shop(stack.callback)
        page = chromium.signed_in(chromium.launch(stack.callback).new_context(viewport={"width": 1200, "height": 592}), node)
        place_orders(node)
        page.goto(node.origin + page_path("/browse", bucket="shop", pk="orders/2026/12"))
        save(page, f"{sys.argv[1]}/console-browse.png")

        page.emulate_media(color_scheme="dark")
        page.goto(node.origin + page_path("/item", bucket="shop", pk="carts", sk="ann"))
        save(page, f"{sys.argv[1]}/console-item.png")

        minutes = int(sys.argv[2]) if len(sys.argv) > 2 else 5
        if minutes:
            make_traffic(node, minutes)
            lost.kill()
            until(lambda: node.admin("GetClusterStatus")["alarms"], "the lost node is noticed")
            page.emulate_media(color_scheme="light")
            page.set_viewport_size({"width": 1200, "height": 900})
            page.goto(node.origin + page_path(""))
            save(page, f"{sys.argv[1]}/console-overview.png")
