# Runs the tier `nightly`, with the seeds of the day.
name: nightly
on:
  schedule:
    - cron: 17 2 * * *
  workflow_dispatch:
  workflow_call:
permissions:
  contents: read
jobs:
  nightly:
    timeout-minutes: 300
    runs-on: ubuntu-latest
    container:
      image: rust:1.95-bookworm
      # Scenarios make network namespaces and mount file systems.
      options: --init --privileged
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/prepare
        with:
          cache: nightly
      # The recordings of venues may not be committed.
      - run: .ci/full --allow-skip recorded nightly
      - if: always()
        uses: actions/upload-artifact@v6
        with:
          name: logs-nightly
          path: target/ci-logs/
