# Uses no cache, so it also shows that a new machine can build and test everything.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test-all:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: python:3.15-bookworm
      # The tests create namespaces and mount file systems, and leave orphaned processes to be reaped.
      options: --privileged --init
      volumes: ["/usr/local/lib/android:/unused/android", "/usr/share/dotnet:/unused/dotnet"]
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # The upgrade test builds the last release.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      # conda-forge has no free-threaded Python 3.15.
      - run: make test-all EXCUSED=python_free_threaded
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: test-logs
          path: target/test-logs

  simulation:
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    container:
      image: python:3.15-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: scripts/xtask setup faults
      # Starts at a random seed, and prints the seed that fails.
      - run: OPTIMISED=1 scripts/xtask simulate --minutes 240
