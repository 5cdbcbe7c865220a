name: Upgrade

on:
  schedule:
    - cron: "37 5 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # Resolving can run a package's build script, so this job has no write access.
  lock:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: make lock LOCK=--upgrade
      - uses: actions/upload-artifact@v7
        with:
          name: locks
          path: |
            requirements/*.txt
            requirements/python.json

  propose:
    needs: lock
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    permissions:
      actions: write
      contents: write
      pull-requests: write
    env:
      BRANCH: upgrade-lock-files
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          name: locks
          path: requirements
      - name: Open or update the pull request
        run: |
          if git diff --quiet -- 'requirements/*.txt' requirements/python.json; then exit; fi
          title='requirements: upgrade the locked packages'
          git -c user.name='github-actions[bot]' -c user.email='github-actions[bot]@users.noreply.github.com' \
            commit --message "$title" -- 'requirements/*.txt' requirements/python.json
          git push --force origin "HEAD:refs/heads/$BRANCH"
          if [ -z "$(gh pr list --head "$BRANCH")" ]; then
            gh pr create --head "$BRANCH" --title "$title" --body 'The Upgrade workflow overwrites this branch every week.'
          fi
          # A pull request that a workflow opens does not start other workflows.
          gh workflow run ci.yml --ref "$BRANCH"
          gh workflow run audit.yml --ref "$BRANCH"
