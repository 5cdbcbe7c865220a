# Install with `make hooks`. The hooks use the locked tools in .venv, so they always agree with `make lint`.
repos:
  - repo: local
    hooks:
      - id: ruff-check
        name: ruff check
        entry: .venv/bin/ruff check --fix --force-exclude
        language: system
        types: [python]
        require_serial: true
      - id: ruff-format
        name: ruff format
        entry: .venv/bin/ruff format --force-exclude
        language: system
        types_or: [python, markdown]
        require_serial: true
      - id: lock-files
        name: lock files match pyproject.toml
        entry: .venv/bin/pytest --quiet tests/test_lock_files.py
        language: system
        files: ^(pyproject\.toml|requirements/)
        pass_filenames: false
      - id: conflict-markers
        name: no merge conflict markers
        entry: '^(<{7}|>{7}) '
        language: pygrep
        types: [text]
      - id: private-keys
        name: no private keys
        entry: '^-----BEGIN [A-Z ]*PRIVATE KEY-----'
        language: pygrep
        types: [text]
