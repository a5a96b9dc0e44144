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
      # .ci/run keeps its checkout, its build and the stages that have passed in ~/.cache/d-engine. A new Cargo.lock starts
      # an empty cache, because cargo never deletes old builds.
      - id: cache
        uses: actions/cache/restore@v6
        with:
          path: &cached |
            /root/.cache/d-engine/*
            !/root/.cache/d-engine/swift
            /root/.cargo/registry
            /root/.m2/repository
            /root/go/pkg/mod
          key: linux-${{ hashFiles('Cargo.lock') }}-${{ github.sha }}
          restore-keys: linux-${{ hashFiles('Cargo.lock') }}-
      - run: .ci/run
        env:
          # Leaves time to restore and save the cache.
          LIMIT_MINUTES: 210
      # The caches of pull requests would evict that of the main branch.
      - if: ${{ !cancelled() && github.event_name == 'push' && steps.cache.outcome == 'success' }}
        uses: actions/cache/save@v6
        with:
          path: *cached
          key: ${{ steps.cache.outputs.cache-primary-key }}

  macos-demo:
    runs-on: macos-15
    timeout-minutes: 90
    env:
      CARGO_INCREMENTAL: 0
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: rust
        run: echo "version=$(rustc --version | cut -d ' ' -f 2)" >>"$GITHUB_OUTPUT"
      - uses: actions/cache@v6
        with:
          path: |
            ~/.cargo/registry
            target
          key: macos-${{ steps.rust.outputs.version }}-${{ hashFiles('Cargo.lock') }}
      - run: make demo
