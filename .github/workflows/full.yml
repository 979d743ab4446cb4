# Runs the first two tiers of tests every night (docs/internals/testing.md).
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
      image: rust:1.95.0-bookworm
      options: --privileged --init
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - run: rustup toolchain install
      - run: .ci/run full
