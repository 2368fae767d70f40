"""Stands in for the scheduler, the kubelets and the DNS of a cluster: runs the chart's pods in docker, and reports their readiness.

    python3 tests/deploy/kubernetes/kubelet.py API-URL DOCKER-NETWORK FOLDER

It takes image, arguments, variables, user, volumes and the readiness probe from each pod. It enforces no network policy, and
restarts no container. The volumes are in FOLDER.
"""

import base64
import json
import re
import subprocess
import sys
import threading
import time
import urllib.request
from pathlib import Path

API, NETWORK, FOLDER = sys.argv[1], sys.argv[2], Path(sys.argv[3])
PAUSE_S = 0.5
http = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def api(method, path, body=None):
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    url, data = f"{API}/api/v1/namespaces/default/{path}", body and json.dumps(body).encode()
    return json.load(http.open(urllib.request.Request(url, data, {"Content-Type": kind}, method=method)))


def run(*command):
    return subprocess.check_output(list(map(str, command)), text=True).strip()


def variables(pod, container):
    values = {}
    for variable in container["env"]:
        if secret := variable.get("valueFrom", {}).get("secretKeyRef"):
            data = api("GET", f"secrets/{secret['name']}")["data"]
            if secret["key"] in data or not secret.get("optional"):
                values[variable["name"]] = base64.b64decode(data[secret["key"]]).decode()
        elif "valueFrom" in variable:
            section, field = variable["valueFrom"]["fieldRef"]["fieldPath"].split(".")
            values[variable["name"]] = pod[section][field]
        else:
            values[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda name: values[name[1]], variable["value"])
    return [f"--env={name}={value}" for name, value in values.items()]


def prepare(pod, volume):
    security = pod["spec"]["securityContext"]
    if secret := volume.get("secret"):
        folder = FOLDER / pod["metadata"]["uid"]
        folder.mkdir()
        for name, value in api("GET", f"secrets/{secret['secretName']}")["data"].items():
            (folder / name).write_bytes(base64.b64decode(value))
            (folder / name).chmod(secret["defaultMode"])
    elif "emptyDir" in volume:
        folder = FOLDER / f"{pod['metadata']['uid']}-{volume['name']}"
        folder.mkdir(exist_ok=True)
    else:
        claim = api("GET", f"persistentvolumeclaims/{volume['persistentVolumeClaim']['claimName']}")
        folder = FOLDER / claim["metadata"]["uid"]
        folder.mkdir(exist_ok=True)
    if security.get("fsGroupChangePolicy") != "OnRootMismatch" or folder.stat().st_gid != security["fsGroup"]:
        run("chgrp", "--recursive", security["fsGroup"], folder)
        run("chmod", "--recursive", "g+rX" if secret else "g+rwX", folder)
    return folder


def start(pod):
    spec = pod["spec"]
    security, (container,) = spec["securityContext"], spec["containers"]
    folders = {volume["name"]: prepare(pod, volume) for volume in spec["volumes"]}
    return run(
        *("docker", "run", "--detach", "--read-only", "--cap-drop=ALL", "--no-healthcheck"),
        *(f"--name={NETWORK}-{spec['hostname']}", f"--hostname={spec['hostname']}", f"--label={NETWORK}"),
        *(f"--network={NETWORK}", f"--network-alias={spec['hostname']}.{spec['subdomain']}"),
        f"--user={security['runAsUser']}:{security['runAsGroup']}",
        *(f"--volume={folders[mount['name']]}:{mount['mountPath']}" for mount in container["volumeMounts"]),
        *variables(pod, container),
        *(container["image"], *container["args"]),
    )


def answers_probe(pod, address):
    (container,) = pod["spec"]["containers"]
    probe = container["readinessProbe"]
    port = next(port["containerPort"] for port in container["ports"] if port["name"] == probe["httpGet"]["port"])
    try:
        http.open(f"http://{address}:{port}{probe['httpGet']['path']}", timeout=probe["timeoutSeconds"]).close()
    except OSError:
        return False
    return True


def serve(name):
    """Runs a pod until it is deleted."""
    api("POST", f"pods/{name}/binding", {"metadata": {"name": name}, "target": {"name": f"machine-of-{name}"}})
    container = start(api("GET", f"pods/{name}"))
    address = run("docker", "inspect", "--format={{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", container)
    while "deletionTimestamp" not in (pod := api("GET", f"pods/{name}"))["metadata"]:
        conditions = [{"type": "Ready", "status": str(answers_probe(pod, address))}]
        api("PATCH", f"pods/{name}/status", {"status": {"phase": "Running", "conditions": conditions}})
        time.sleep(PAUSE_S)
    run("docker", "stop", "-t", pod["spec"]["terminationGracePeriodSeconds"], container)
    subprocess.run(["docker", "logs", container], check=True)
    run("docker", "rm", container)
    api("DELETE", f"pods/{name}?gracePeriodSeconds=0")


def main():
    known = set()
    while True:
        for pod in api("GET", "pods")["items"]:
            if pod["metadata"]["uid"] not in known:
                known.add(pod["metadata"]["uid"])
                threading.Thread(target=serve, args=[pod["metadata"]["name"]], daemon=True).start()
        time.sleep(PAUSE_S)


main()
