name: CI

on:
  push:
    branches: [main]
  pull_request:
  # The nightly workflow and the release workflow name other commands.
  workflow_call:
    inputs:
      command:
        type: string
        required: true
      minutes:
        type: number
        required: true

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-24.04
    # .ci/run needs root on Debian 12. Some steps make network namespaces and start Docker.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    timeout-minutes: ${{ inputs.minutes || 60 }}
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - uses: actions/setup-go@v5
        with:
          go-version-file: client/go/go.mod
          cache: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install the tools
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
          apt-get update
          apt-get install -y --no-install-recommends iproute2 maven openjdk-17-jdk-headless python3-venv
          python3 -m venv /opt/python
          /opt/python/bin/pip install rust-just==1.59.0
          echo /opt/python/bin >>"$GITHUB_PATH"
      - run: ${{ inputs.command || '.ci/run' }}
