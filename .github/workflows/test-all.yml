name: All tests

on:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test-all:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The tests need root on Debian. They also create namespaces, and keep their databases in shared memory.
    container:
      image: buildpack-deps:bookworm
      options: --init --privileged --shm-size 10g
    steps:
      - run: apt-get update && apt-get install --yes python3-dev python3-venv
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The upgrade tests install earlier releases.
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make test-all
