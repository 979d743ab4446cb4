# Runs the first two tiers of tests every night, and the first one on macOS (docs/internals/testing.md).
name: full

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    # The tests install Debian's packages, make network namespaces and mount small disks.
    container:
      image: rust:1.100.1-bookworm
      options: --privileged --init
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - uses: actions/setup-node@v6
        with:
          node-version-file: tests/node/package.json
      - run: rustup toolchain install
      - run: .ci/run full

  # Debian has no etcd 3.6, so this job takes the program from the image that the chart installs.
  etcd:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Copy etcd out of its image
        run: |
          image=$(grep -o 'quay.io/coreos/etcd:v3\.6\.[0-9]*' deploy/helm/holdfast/templates/_etcd.tpl)
          docker cp "$(docker create "$image"):/usr/local/bin" "$RUNNER_TEMP/etcd"
      - run: rustup toolchain install
      - run: HOLDFAST_ETCD=$RUNNER_TEMP/etcd/etcd cargo test --locked -p holdfast-meta-etcd

  macos:
    runs-on: macos-15
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: actions/setup-node@v6
        with:
          node-version-file: tests/node/package.json
      - name: Install what the scripts and the tests need
        run: |
          brew install bash coreutils gnu-sed cargo-deny cargo-nextest etcd poppler xz
          brew --prefix | sed 's|$|/opt/coreutils/libexec/gnubin|' >> "$GITHUB_PATH"
          brew --prefix | sed 's|$|/opt/gnu-sed/libexec/gnubin|' >> "$GITHUB_PATH"
      - run: rustup toolchain install
      - run: .ci/run
