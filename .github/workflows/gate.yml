# The checks for every change. Each job runs one group of the gate's stages.
name: gate
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
permissions:
  contents: read
concurrency:
  group: gate-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}
jobs:
  groups:
    runs-on: ubuntu-latest
    outputs:
      list: ${{ steps.list.outputs.list }}
    steps:
      - uses: actions/checkout@v6
      - id: list
        run: echo "list=$(.ci/run --groups)" >>"$GITHUB_OUTPUT"
  gate:
    needs: groups
    strategy:
      fail-fast: false
      matrix:
        group: ${{ fromJSON(needs.groups.outputs.list) }}
    timeout-minutes: 60
    runs-on: ubuntu-latest
    container:
      image: rust:1.95-bookworm
      # The tests kill processes, whose children need a parent that reaps them.
      options: --init
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/prepare
        with:
          cache: gate-${{ matrix.group }}
      - run: .ci/run "$GROUP"
        env:
          GROUP: ${{ matrix.group }}
