# The tools of deploy/release.sh, for micromamba. The script adds a C compiler and an old glibc for each architecture.
channels: [conda-forge]
dependencies:
  - cyclonedx-python-lib 7.6.*
  - hatchling
  - kubernetes-helm 3.19.*
  - mdbook 0.5.*
  - nodejs 20.*
  - pip
  - python 3.11.*
