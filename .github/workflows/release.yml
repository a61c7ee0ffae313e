# Builds and tests the packages of a tag, and attaches them to a draft release with their checksums.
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
  nightly:
    uses: ./.github/workflows/nightly.yml
  # The packages that this tier builds and tests are the ones that are released.
  release:
    runs-on: ubuntu-latest
    container:
      image: rust:1.95-bookworm
      # Buildah mounts the image's file system, and scenarios make network namespaces.
      options: --init --privileged
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v6
        with:
          # Some jobs build the released commits.
          fetch-depth: 0
      # No cache: a release is built from its sources alone.
      - uses: ./.github/actions/prepare
      - run: .ci/full release
        env:
          RELEASE_TAG: ${{ github.ref_name }}
      - uses: actions/upload-artifact@v6
        with:
          name: packages-X64
          path: target/packages/
          if-no-files-found: error
      - if: always()
        uses: actions/upload-artifact@v6
        with:
          name: logs-release
          path: target/ci-logs/
  arm-packages:
    runs-on: ubuntu-24.04-arm
    container:
      image: rust:1.95-bookworm
      # Buildah mounts the image's file system.
      options: --init --privileged
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
      - run: .ci/prepare
      - run: packaging/build "$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v6
        with:
          name: packages-ARM64
          path: target/packages/
          if-no-files-found: error
  draft:
    needs: [gate, platforms, nightly, release, arm-packages]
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
