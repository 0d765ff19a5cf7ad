name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

jobs:
  quick:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: .ci/run quick

  full:
    needs: quick
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # The coverage report compares with the last release.
      # The run uses the distribution's Python, and repeats a sample of the tests on these two.
      - uses: actions/setup-python@v7
        with:
          python-version: |
            3.10
            3.15
      # The tests install RabbitMQ with micromamba.
      - uses: mamba-org/setup-micromamba@v3
      - run: .ci/run

  readme:
    needs: quick
    strategy:
      fail-fast: false
      matrix:
        os: [macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: |
          if [ "$RUNNER_OS" = macOS ]; then ulimit -n 4096; fi
          .ci/run readme-demo readme-tests
