# The tests with the mark `long`, and the comparisons with etcd on the optimised compiled build.
name: long

on:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

env:
  RUSD_REQUIRE_INTEROP: "1" # a missing program is a failure, not a skip

jobs:
  long:
    strategy:
      fail-fast: false
      matrix:
        tests: # in parts, because a job may take only six hours
          - tests/chaos
          - tests/teaching
          - tests/explore tests/interop
          - tests --ignore tests/chaos --ignore tests/teaching --ignore tests/explore --ignore tests/interop
    runs-on: ubuntu-24.04 # has conda, which .ci/install needs, and which the image of 26.04 lacks
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # some tests compare with the commits of older releases
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache-dependency-path: "**/go.sum"
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: "25"
      - uses: actions/setup-node@v6
        with:
          node-version: "26"
      - run: rustup update stable
      - name: Let tests have networks of their own
        run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - name: Install the other programs that the tests need
        run: |
          .ci/install "$RUNNER_TEMP"
          echo "$RUNNER_TEMP/maven/bin" >> "$GITHUB_PATH"
          echo "KUBEBUILDER_ASSETS=$RUNNER_TEMP/kubernetes/bin" >> "$GITHUB_ENV"
      - run: python scripts/environment.py dev browser benchmarks
      - run: scripts/test -m long -n auto --dist loadfile --durations 20 ${{ matrix.tests }}

  newest-kubernetes: # what new projects get, which may use etcd in a new way
    continue-on-error: true
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-go@v6
        with:
          go-version: stable # the newest setup-envtest may need it
          cache-dependency-path: "**/go.sum"
      - name: Install the newest API server
        run: |
          assets=$(go run sigs.k8s.io/controller-runtime/tools/setup-envtest@latest use -p path)
          "$assets/kube-apiserver" --version
          echo "KUBEBUILDER_ASSETS=$assets" >> "$GITHUB_ENV"
      - run: scripts/test -m long --durations 20 tests/explore/envtest tests/interop/test_rusdtest.py

  compiled:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache-dependency-path: "**/go.sum"
      - run: scripts/build
      - run: |
          compiled=$(.venv/bin/python scripts/compiled.py)
          scripts/test -o "pythonpath=${compiled:?} ." -n auto tests/differential tests/crash
