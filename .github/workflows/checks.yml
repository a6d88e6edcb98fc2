# Runs each check of a script in a job of its own.
name: Checks

on:
  workflow_call:
    inputs:
      script:
        description: .ci/run or .ci/release
        type: string
        required: true

permissions:
  contents: read

env:
  SCRIPT: ${{ inputs.script }}

defaults:
  run:
    shell: bash

jobs:
  prepare:
    runs-on: ubuntu-latest
    timeout-minutes: 240
    container: rust:1.95.0-bookworm
    outputs:
      checks: ${{ steps.list.outputs.checks }}
    steps:
      - uses: actions/checkout@v4
        with:
          # The last release is built from its commit.
          fetch-depth: 0
          persist-credentials: false
      # A job finds a cache only if it has the same compression program as the job that saved it.
      - name: Install system packages
        run: |
          git config --global --add safe.directory "$PWD"
          apt-get update
          apt-get install --yes --no-install-recommends jq zstd
      - name: List the checks
        id: list
        run: |
          checks=$("$SCRIPT" --list | jq --raw-input --null-input --compact-output '[inputs]')
          echo "checks=$checks" >>"$GITHUB_OUTPUT"
      - uses: actions/cache@v4
        with:
          path: target/released
          key: released-${{ hashFiles('jepsen-tests/released/releases.sh') }}
      - name: Build the last release, unless the cache has it
        run: jepsen-tests/released/build.sh

  check:
    name: ${{ matrix.check }}
    needs: prepare
    strategy:
      fail-fast: false
      matrix:
        check: ${{ fromJSON(needs.prepare.outputs.checks) }}
    runs-on: ubuntu-latest
    timeout-minutes: 330
    # The scripts install Debian's packages as root, and the tests create network namespaces.
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # The checks compare the APIs with the commit of the last release.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          check: ${{ matrix.check }}
      - uses: actions/cache/restore@v4
        with:
          path: target/released
          key: released-${{ hashFiles('jepsen-tests/released/releases.sh') }}
      - name: Check
        env:
          CHECK: ${{ matrix.check }}
        run: |
          "$SCRIPT" "$CHECK"
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: result-${{ matrix.check }}
          path: target/checks
          overwrite: true
      - uses: actions/upload-artifact@v4
        if: matrix.check == 'book'
        with:
          name: book
          path: target/book
          overwrite: true
