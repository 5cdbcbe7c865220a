# workflows/upgrade.yml updates the Python packages, because their lock files must be resolved together.
version: 2
updates:
  - package-ecosystem: github-actions
    directory: /
    schedule: {interval: weekly}
    groups:
      actions: {patterns: ["*"]}

  - package-ecosystem: npm
    directory: /webui
    schedule: {interval: monthly}
    groups:
      webui: {patterns: ["*"]}

  - package-ecosystem: docker-compose
    directory: /
    schedule: {interval: weekly}
    ignore: # Most series of Prometheus are supported for only six weeks, so a new series is chosen by hand.
      - dependency-name: "*"
        update-types: ["version-update:semver-major", "version-update:semver-minor"]
