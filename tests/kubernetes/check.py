"""Holds the manifests of deploy/kubernetes against Kubernetes' own schemas, and against each other.

    helm template troupe deploy/kubernetes --set image.repository=troupe | python tests/kubernetes/check.py
"""

import copy
import sys

import kubernetes_validate
import yaml

VERSION = "1.29"


def find(documents, kind, name):
    return next(d for d in documents if d["kind"] == kind and d["metadata"]["name"] == name)


def is_refused(document):
    try:
        kubernetes_validate.validate(document, VERSION, strict=True)
    except kubernetes_validate.ValidationError:
        return True
    return False


def main():
    documents = [d for d in yaml.safe_load_all(sys.stdin) if d]
    for document in documents:
        kubernetes_validate.validate(document, VERSION, strict=True)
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
