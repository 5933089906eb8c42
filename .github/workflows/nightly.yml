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
        # `check` runs as the runner's ordinary user, and so finds a test that needs root but does not say so.
        recipe: [audit, check, fuzz, chaos, test-system ARGS=--all, test-recipes]
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # The test of an upgrade builds an earlier commit.
          fetch-depth: 0
      - run: rustup update stable
      - name: Allow the user namespaces that confine the fuzz targets
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - name: Install micromamba, which fetches OpenTofu and the SDKs of workflows
        if: startsWith(matrix.recipe, 'test')
        run: |
          "$CONDA/bin/conda" create --quiet --yes --override-channels --channel conda-forge --prefix "$RUNNER_TEMP/mamba" micromamba
          sudo ln -s "$RUNNER_TEMP/mamba/bin/micromamba" /usr/local/bin/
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
