# Builds the packages for a tag, and attaches them to a draft release. Uploads to no registry: see RELEASING.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  packages:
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
          # The packages are built in a clone of this checkout.
          fetch-depth: 0
      - name: Compare the tag with the version
        run: |
          version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but Cargo.toml has version $version."
            exit 1
          fi
      - name: Take the release notes from the changelog
        run: |
          mkdir -p target/out
          awk -v title="## ${GITHUB_REF_NAME#v}" '/^## / { found = $0 == title; next } found' CHANGELOG.md |
            sed -E "s|\]\(([^):#][^):]*)\)|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/\1)|g" >target/out/notes.md
          if [ ! -s target/out/notes.md ]; then
            echo "::error::CHANGELOG.md has no section for ${GITHUB_REF_NAME#v}."
            exit 1
          fi
      - uses: ./.github/actions/prepare
      # Without a compiler, the Swift package would not be tested.
      - run: scripts/xtask setup swift
      - name: Build and test the packages
        run: |
          # The Go tag is a commit of its own, which needs an author.
          git config --global user.name "$(git log -1 --format=%an)"
          git config --global user.email "$(git log -1 --format=%ae)"
          # `make packages` creates this tag, and never replaces one.
          git tag --delete "$GITHUB_REF_NAME"
          make packages TO=target/out/packages
          git bundle create target/out/go.bundle "HEAD..go/$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: target/out
          compression-level: 0

  # A separate job, so that no dependency's build script runs with permission to write.
  attach:
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: target/out
      - run: sha256sum --check SHA256SUMS
        working-directory: target/out/packages
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file target/out/notes.md target/out/packages/*
        env:
          GH_TOKEN: ${{ github.token }}
      - name: Push the Go tag
        run: |
          git fetch target/out/go.bundle tag "go/$GITHUB_REF_NAME"
          git push origin tag "go/$GITHUB_REF_NAME"
