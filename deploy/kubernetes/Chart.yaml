apiVersion: v2
name: troupe
description: A replicated store for many small values, with Garage's K2V API
# deploy/release.sh sets `version` and `appVersion` to the version in Cargo.toml.
version: 0.2.0
appVersion: 0.2.0
