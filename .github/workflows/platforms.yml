# Runs the program on the platforms that the gate and the long jobs can only compile for or emulate.
name: platforms
on:
  schedule:
    - cron: 47 2 * * *
  workflow_dispatch:
  workflow_call:
permissions:
  contents: read
jobs:
  arm:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 90
    container:
      image: rust:1.95-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/prepare
        with:
          cache: arm
      - run: .ci/run programs demo tests
  macos:
    runs-on: macos-latest
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
      - run: rustup toolchain install 1.95 --profile minimal && rustup override set 1.95
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: cargo test --locked --workspace
      - run: packaging/macos
      - name: Run the demo and a scan from the wheel
        run: |
          python -m venv "$RUNNER_TEMP/wheel"
          "$RUNNER_TEMP/wheel/bin/pip" install target/packages/*.whl
          cd "$RUNNER_TEMP"
          PATH=$PWD/wheel/bin:$PATH
          cryptorun demo --fast
          cryptorun start --simulated --top 5 &
          sleep 60
          cryptorun warm scan | grep USD
          kill $!
          wait
      - uses: actions/upload-artifact@v6
        with:
          name: packages-macos
          path: target/packages/
          if-no-files-found: error
