name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      # Debian 12 with git, make and Node.js. `make setup` installs everything else but Go.
      image: node:22-bookworm
      # The tests create namespaces and mount file systems, and leave orphaned processes to be reaped.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # The upgrade test builds the last release.
          fetch-depth: 0
      # The checkout belongs to another user than the container's root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # .ci/run fetches from it, for which git checks this path.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE/.git"
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - run: .ci/run
        env:
          LIMIT_MINUTES: 240
