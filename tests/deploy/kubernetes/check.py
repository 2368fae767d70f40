"""Validates the manifests of deploy/kubernetes against Kubernetes' schemas, and checks that they are consistent.

    python tests/deploy/kubernetes/check.py      needs helm
"""

import copy
import subprocess
from pathlib import Path

import kubernetes_validate
import yaml

VERSION = "1.29"
CHART = Path(__file__).parents[3] / "deploy/kubernetes"


def render(**values):
    command = ["helm", "template", "troupe", CHART, "--set", "image.repository=troupe", "--values", "-"]
    manifests = subprocess.check_output(command, input=yaml.safe_dump(values), text=True)
    documents = [d for d in yaml.safe_load_all(manifests) if d]
    for document in documents:
        kubernetes_validate.validate(document, VERSION, strict=True)
    return documents


def find(documents, kind, name):
    return next(d for d in documents if d["kind"] == kind and d["metadata"]["name"] == name)


def is_refused(document):
    try:
        kubernetes_validate.validate(document, VERSION, strict=True)
    except kubernetes_validate.ValidationError:
        return True
    return False


def pod(**values):
    return find(render(**values), "StatefulSet", "troupe")["spec"]["template"]


def check_settings_of_the_pod():
    volume, mount = {"name": "tls", "secret": {"secretName": "tls"}}, {"name": "tls", "mountPath": "/etc/tls"}
    ids = ("runAsUser", "runAsGroup", "fsGroup")
    usual = pod()
    assert [usual["spec"]["securityContext"].pop(name) for name in ids] == [10001] * 3, "not the image's user"
    changed = pod(
        podSecurityContext=dict.fromkeys(ids, 1000680000),
        podAnnotations={"linkerd.io/inject": "disabled"},
        extraVolumes=[volume],
        extraVolumeMounts=[mount],
    )
    assert changed["spec"]["securityContext"] == usual["spec"]["securityContext"] | dict.fromkeys(ids, 1000680000)
    assert changed["spec"]["securityContext"]["fsGroupChangePolicy"] == "OnRootMismatch"
    assert changed["metadata"]["annotations"] == usual["metadata"]["annotations"] | {"linkerd.io/inject": "disabled"}
    assert changed["spec"]["volumes"] == [*usual["spec"]["volumes"], volume]
    assert changed["spec"]["containers"][0]["volumeMounts"] == [*usual["spec"]["containers"][0]["volumeMounts"], mount]
    assert pod(podSecurityContext=dict.fromkeys(ids)) == usual, "the platform cannot assign the ids"


def main():
    check_settings_of_the_pod()
    documents = render()
    for document in documents:
        # A check that takes anything would prove nothing.
        mistaken = copy.deepcopy(document)
        mistaken["metadata"]["nmae"] = "a typing error"
        assert is_refused(mistaken), f"a misspelt field of a {document['kind']} goes unnoticed"

    nodes = find(documents, "StatefulSet", "troupe")["spec"]
    container = nodes["template"]["spec"]["containers"][0]
    labels = nodes["template"]["metadata"]["labels"]
    assert nodes["selector"]["matchLabels"] == labels
    headless = find(documents, "Service", nodes["serviceName"])["spec"]
    assert headless["clusterIP"] == "None" and headless["selector"] == labels
    assert find(documents, "Service", "troupe")["spec"]["selector"] == labels
    assert find(documents, "PodDisruptionBudget", "troupe")["spec"]["selector"]["matchLabels"] == labels
    assert nodes["template"]["spec"]["automountServiceAccountToken"] is False
    assert nodes["template"]["spec"]["enableServiceLinks"] is False
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    policy = find(documents, "NetworkPolicy", "troupe")["spec"]
    assert policy["podSelector"]["matchLabels"] == labels
    sources = {port["port"]: rule.get("from") for rule in policy["ingress"] for port in rule["ports"]}
    assert sources.keys() == set(ports.values())
    assert sources[ports["rpc"]] == [{"podSelector": {"matchLabels": labels}}], "others than nodes reach the port between nodes"
    assert sources[ports["admin"]], "every pod reaches the admin port"
    for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
        assert container[probe]["httpGet"]["port"] in ports, probe
    volumes = {v["name"]: v for v in nodes["template"]["spec"]["volumes"]}
    claims = {claim["metadata"]["name"] for claim in nodes["volumeClaimTemplates"]}
    for mount in container["volumeMounts"]:
        assert mount["name"] in volumes.keys() | claims, mount
    assert all(d["kind"] != "Secret" for d in documents), "an upgrade could overwrite the real secret"
    print(f"{len(documents)} manifests are what Kubernetes {VERSION} takes, and fit together")


main()
