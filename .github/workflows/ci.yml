name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 0" # the long run, on Sundays
  workflow_dispatch:
    inputs:
      long:
        description: Add the long tests
        type: boolean

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    container:
      image: debian:bookworm
      # Tests create network namespaces, mount small disks, and leave orphans for process 1.
      options: --privileged --init
    timeout-minutes: ${{ (github.event_name == 'schedule' || inputs.long) && 360 || 60 }}
    steps:
      - name: Install what the actions need
        run: apt-get update && apt-get install -y --no-install-recommends bzip2 ca-certificates git
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # earlier releases are installed from the history
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run ${{ (github.event_name == 'schedule' || inputs.long) && 'long' || '' }}
