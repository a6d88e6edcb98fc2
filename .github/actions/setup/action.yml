name: Set up
description: Installs the tools that the scripts in .ci expect in a Rust container, and restores the cache.

inputs:
  check:
    description: The check that the job runs, which selects its caches. Without one, the job uses no cache.
    required: false

runs:
  using: composite
  steps:
    - name: Install Java, Maven and other system packages
      shell: bash
      run: |
        git config --global --add safe.directory "$PWD"
        apt-get update
        apt-get install --yes --no-install-recommends default-jdk-headless maven \
          help2man iproute2 jq procps python3-venv python3-yaml zstd
    - uses: actions/setup-go@v5
      with:
        go-version: "1.26"
        cache: false
    - uses: actions/setup-node@v4
      with:
        node-version: 20
    - uses: azure/setup-helm@v4
    # Several suites install their third-party programs from conda-forge.
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    # A cache for each job would exceed the repository's quota. The check that compiles the most fills a common one.
    - uses: Swatinem/rust-cache@v2
      if: inputs.check != ''
      with:
        shared-key: ${{ (inputs.check == 'lint' || inputs.check == 'rustdoc') && 'lint' || 'debug' }}
        save-if: ${{ inputs.check == 'lint' || inputs.check == 'test-programs' }}
    - uses: actions/cache@v4
      if: inputs.check != ''
      with:
        # Java ignores $HOME, which the runner changes, so Maven's repository stays below /root.
        path: |
          /root/.m2/repository
          ~/.cache/go-build
          ~/.npm
          ~/go/pkg/mod
        key: packages-${{ inputs.check }}-${{ hashFiles('**/go.sum', '**/pom.xml') }}
