name: Scheduled

on:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  stage:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        stage:
          - quick
          - checks
          - core
          - lab
          - simulation
          - integration
          - examples
          - compat
          - platforms
          - lab-maintenance
          - lab-monitoring
          - lab-errors
          - lab-applications
          - lab-examples
          - lab-shared
          - lab-team
          - lab-upgrade
          - lab-recipes
          - lab-package
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          fetch-depth: 0 # lab-upgrade exports the previous release
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: sudo env "PATH=$PATH" .ci/run ${{ matrix.stage }}

  grafana:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: docker compose up -d
      - run: docker compose run --rm -T bankclient deposit 17 100 # waits for the cluster
      - run: curl --fail --retry 60 --retry-delay 2 --retry-all-errors http://127.0.0.1:3000/api/health
      - run: docker compose run --rm -T bench
      # As root, the browser runs without its sandbox, which Ubuntu's AppArmor policy blocks.
      - run: sudo env "PATH=$PATH" python3 -m tests.monitoring.real_grafana http://127.0.0.1:3000 build/dashboards
      - if: failure()
        run: docker compose logs
      - if: always()
        uses: actions/upload-artifact@v7
        with:
          name: dashboards
          path: build/dashboards

  seeds:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        engine: [multipaxos, epaxos, primary-backup]
        application: [bank, kv]
        membership-changes: [0, 1]
        no-partitions: [0]
        include:
          - {engine: primary-backup, application: bank, membership-changes: 1, no-partitions: 1}
    env:
      ENGINE: ${{ matrix.engine }}
      APPLICATION: ${{ matrix.application }}
      MEMBERSHIP_CHANGES: ${{ matrix.membership-changes }}
      NO_PARTITIONS: ${{ matrix.no-partitions }}
      SEEDS: 2000
      JOB_INDEX: ${{ strategy.job-index }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      # Each job of each run gets its own range of seeds. Rerunning a job repeats its range.
      - run: make sim FIRST_SEED=$((GITHUB_RUN_NUMBER * 1000000 + JOB_INDEX * SEEDS))
