# Builds the packages of a tag, and attaches them to a draft release with their checksums.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  gate:
    uses: ./.github/workflows/gate.yml
  platforms:
    uses: ./.github/workflows/platforms.yml
  packages:
    strategy:
      matrix:
        runner: [ubuntu-latest, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    container:
      image: rust:1.95-bookworm
      # Buildah mounts the image's file system.
      options: --init --privileged
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
      # No cache: a release is built from its sources alone.
      - run: .ci/prepare
      - run: packaging/build "$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v6
        with:
          name: packages-${{ runner.arch }}
          path: target/packages/
          if-no-files-found: error
  draft:
    needs: [gate, platforms, packages]
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          pattern: packages-*
      # Each platform has built the Python client's wheel, and its own list of checksums.
      - run: |
          for folder in packages-*; do mv "$folder"/* . && rmdir "$folder"; done
          rm SHA256SUMS
          sha256sum -- cryptorun* >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." ./*
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
