name: Prepare the container
description: Prepares a job in python:3.15-bookworm, which has git, make and Python. `make setup` installs the other tools.

runs:
  using: composite
  steps:
    # The runner sets another HOME, which Maven ignores. Incremental builds would only fill the disk and the cache.
    - run: printf '%s\n' HOME=/root CARGO_INCREMENTAL=0 >>"$GITHUB_ENV"
      shell: bash
    # The checkout belongs to another user than the container's root. Git checks the second path when it fetches from it.
    - run: |
        git config --system --add safe.directory "$GITHUB_WORKSPACE"
        git config --system --add safe.directory "$GITHUB_WORKSPACE/.git"
      shell: bash
    # The builds need the disk space of the SDKs that the job mounts here.
    - if: runner.environment == 'github-hosted'
      run: rm -rf /unused/*/*
      shell: bash
    # Without zstd, the cache is compressed with gzip, which is much slower.
    - run: scripts/install-packages zstd
      shell: bash
    - uses: actions/setup-node@v7
      with:
        node-version: 26
        package-manager-cache: false
    - uses: actions/setup-go@v7
      with:
        go-version: stable
        cache: false
    # `make setup` installs the JDK and GCC with it, because those of Debian 12 are too old.
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
