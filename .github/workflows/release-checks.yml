# Runs the checks that are too slow for every change.
name: Release checks

on:
  schedule:
    - cron: "17 2 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  release-checks:
    uses: ./.github/workflows/checks.yml
    with:
      script: .ci/release
