# The long jobs that have no valid pass in .ci/record. Each uploads its log and its line of the record.
name: nightly
on:
  schedule:
    - cron: 17 2 * * *
  workflow_dispatch:
permissions:
  contents: read
concurrency: nightly
jobs:
  due:
    runs-on: ubuntu-latest
    outputs:
      list: ${{ steps.list.outputs.list }}
    steps:
      - uses: actions/checkout@v6
      - id: list
        run: |
          list=$(.ci/full --due)
          echo "list=$list" >>"$GITHUB_OUTPUT"
  job:
    needs: due
    if: needs.due.outputs.list != '[]'
    strategy:
      fail-fast: false
      matrix:
        job: ${{ fromJSON(needs.due.outputs.list) }}
    timeout-minutes: 180
    runs-on: ubuntu-latest
    container:
      image: rust:1.95-bookworm
      # Scenarios make network namespaces and mount file systems.
      options: --init --privileged
    env:
      JOB: ${{ matrix.job }}
    steps:
      - uses: actions/checkout@v6
        with:
          # Some jobs build the released commits.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
        with:
          cache: release
      # The recordings of venues may not be committed.
      - run: .ci/full --allow-skip recorded "$JOB"
      - if: always()
        uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.job }}
          include-hidden-files: true
          path: |
            .ci/record
            target/ci-logs/
