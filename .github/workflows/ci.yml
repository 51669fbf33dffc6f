# This workflow is checked with actionlint, but has not run on GitHub.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: golang:1.27-bookworm
      # The tests make mounts, loop devices, namespaces and cgroups, and leave orphans for init to reap.
      options: --privileged --cgroupns=host --init
      volumes:
        - /dev:/dev # new loop devices appear only in the host's /dev
        - /tmp # an overlay cannot have its upper directory on the container's own overlay
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the upgrade tests build earlier releases
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: |
            3.14
            3.15
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: git config --system --add safe.directory '*'
      - run: .ci/run
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: test-logs
          path: bin/test-*.log
