#!/usr/bin/env bash
# Regenerate the lock files from pyproject.toml (`make lock`). Arguments such as --upgrade are passed to uv.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

groups=(build installer supervisor dev audit protoc uv tools lab docs bench compat)

compile() {
  uv pip compile --quiet --universal --python-version 3.15 --custom-compile-command 'make lock' "$@"
}

lock() {
  compile --constraints requirements/constraints.txt --generate-hashes --no-annotate \
    --output-file "requirements/$1.txt" "${@:2}"
}

# Resolve everything together first, so that any combination of the files can share one environment.
compile pyproject.toml --all-extras "${groups[@]/#/--group=}" --output-file requirements/constraints.txt "$@"

lock runtime pyproject.toml
lock ansible pyproject.toml --extra ansible
lock etcd pyproject.toml --extra etcd
for group in "${groups[@]}"; do
  lock "$group" --group "$group"
done

python requirements/lock_python.py
