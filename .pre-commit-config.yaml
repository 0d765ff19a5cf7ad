# The hooks use the tools of the active environment, so that constraints.txt is the only list of versions.
repos:
  - repo: local
    hooks:
      - id: ruff-check
        name: ruff check
        entry: ruff check --force-exclude
        language: system
        types_or: [python, pyi]
        require_serial: true
      - id: ruff-format
        name: ruff format
        entry: ruff format --force-exclude
        language: system
        types_or: [python, pyi]
        require_serial: true
      - id: threaded-api
        name: the generated threaded API is current
        entry: python -m tests.support.generate_sync --check
        language: system
        files: ^(jmsish/(aio|sync|app/aio|app/sync|otel)/|tests/support/generate_sync\.py$)
        pass_filenames: false
      - id: manual-tables
        name: the manual's generated tables are current
        entry: python docs/generate_docs.py --check
        language: system
        files: ^(docs/|jmsish/(broker/config|options|profiles)/)
        pass_filenames: false
