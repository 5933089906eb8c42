name: Nightly

on:
  schedule:
    - cron: '17 2 * * *'
  workflow_dispatch:

permissions:
  contents: read

jobs:
  make:
    name: make ${{ matrix.recipe }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        recipe: [audit, fuzz, chaos, test ARGS=--all]
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup update stable
      - run: make ${{ matrix.recipe }}
      - name: Keep the inputs that the fuzzer found
        if: failure() && matrix.recipe == 'fuzz'
        uses: actions/upload-artifact@v4
        with:
          name: fuzz-artifacts
          path: target/fuzz/artifacts
      - name: Keep the chaos report
        if: always() && matrix.recipe == 'chaos'
        uses: actions/upload-artifact@v4
        with:
          name: chaos-report
          path: target/chaos
