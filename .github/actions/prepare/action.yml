name: Prepare
description: Installs what the scripts need in the official Rust image, and restores the compiled dependencies.
inputs:
  cache:
    description: The name of the job's own cache. Without it, everything is built from its sources.
    default: ""
runs:
  using: composite
  steps:
    - run: .ci/prepare
      shell: bash
    - uses: actions/setup-node@v6
      with:
        node-version: 22
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
        micromamba-binary-path: /usr/local/bin/micromamba
    - if: inputs.cache != ''
      uses: Swatinem/rust-cache@v2
      with:
        shared-key: ${{ inputs.cache }}
