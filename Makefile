# Development and CI tasks. Run `make` to list them.

# macOS ships GNU Make 3.81, which ignores .SHELLFLAGS, and BSD versions of sed and env.
SHELL := /bin/bash -euo pipefail
.DEFAULT_GOAL := help
MAKEFLAGS += --no-builtin-rules

PYTHON ?= python3
SEEDS ?= 10000
FIRST_SEED ?= 0
ENGINE ?= multipaxos
APPLICATION ?= bank
NODES ?= 0
MEMBERSHIP_CHANGES ?=
NO_PARTITIONS ?=
ROUNDS ?= 1000
LOSSES ?= 100
FAULTS ?= 5000
INPUTS ?= 10000000
BENCH ?=
ENGINES ?=
LOCK ?=

VENV := .venv
BIN := $(VENV)/bin
# Stamp files: READY provides the package and its runtime dependencies, and $(VENV)/.NAME adds requirements/NAME.txt.
READY := $(VENV)/.ready
DEV := $(VENV)/.dev
ETCD := $(VENV)/peers/etcd
ETCDLOAD := $(VENV)/peers/etcdload
ETCD_BENCHMARK := $(VENV)/peers/benchmark
UPSTREAM_SUITES := $(VENV)/peers/robustness $(VENV)/peers/kubernetes-storage
CPUS := $$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
PIP := $(BIN)/python -m pip --disable-pip-version-check --no-input
INSTALL_LOCKED := $(PIP) install --quiet --no-deps --require-hashes
# Many containers set this variable, which makes every process recompile its modules.
export PYTHONDONTWRITEBYTECODE :=

.PHONY: help setup lock audit hooks demo test lint sim mutants golden soak endurance power-loss disk-faults slow-links bench bench-features bench-engines fuzz docs screenshots gallery wheel clean

help: ## list these commands
	@echo "Start with make demo. Available targets:"
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-18s %s\n", $$1, $$2 }' $(firstword $(MAKEFILE_LIST))

setup: $(DEV) $(VENV)/.ansible $(VENV)/.lab $(VENV)/.protoc $(VENV)/.tools ## install everything into .venv, including Ansible (other commands install only what they need)
	@echo "Setup complete. To use the programs, run: source $(BIN)/activate"

lock: $(VENV)/.tools ## regenerate requirements/ from pyproject.toml, and update the hosts' interpreter (to upgrade: make lock LOCK=--upgrade)
	@PATH="$(abspath $(BIN)):$$PATH" requirements/lock.sh $(LOCK)

audit: $(VENV)/.audit ## check the locked Python packages for known vulnerabilities (needs internet access)
	@$(BIN)/pip-audit --strict --disable-pip --no-deps --requirement requirements/constraints.txt

hooks: $(DEV) $(VENV)/.tools ## install the Git pre-commit hook
	@$(BIN)/pre-commit install

# The stamp is written last, so an interrupted setup is repeated. The install is editable, so source changes need none.
$(READY): pyproject.toml requirements/runtime.txt requirements/build.txt
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 15))' \
	  || { echo "Python 3.15 or newer is required. Select an interpreter with: make PYTHON=python3.15 $(MAKECMDGOALS)" >&2; exit 1; }
	@if ! $(PYTHON) -c 'import venv, ensurepip' 2>/dev/null; then \
	  package=$$($(PYTHON) -c 'import sys; print("python%d.%d-venv" % sys.version_info[:2])'); \
	  if [ "$$(id -u)" = 0 ] && command -v apt-get >/dev/null; then \
	    echo "Installing $$package, which $(PYTHON) needs to create virtual environments ..."; \
	    apt-get update -q || echo "Trying the package lists that apt already has ..."; \
	    DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=600 install -q -y --no-install-recommends "$$package"; \
	  else \
	    echo "$(PYTHON) cannot create virtual environments here. On Debian and Ubuntu: sudo apt-get install $$package" >&2; \
	    exit 1; \
	  fi; \
	fi
	@echo "Setting up $(VENV) (first run only) ..."
	@$(BIN)/python -m pip --version >/dev/null 2>&1 || $(PYTHON) -m venv --clear $(VENV)
	@$(INSTALL_LOCKED) -r requirements/runtime.txt -r requirements/build.txt
	@$(PIP) install --quiet --no-deps --no-build-isolation --editable .
	@$(BIN)/python -m compileall -q paxos_twisted client lab
	@touch $@

# The development tools are not precompiled, because most of their modules are never imported.
$(addprefix $(VENV)/.,uv etcd audit protoc tools ansible lab docs bench compat): $(VENV)/.%: requirements/%.txt $(READY)
	@echo "Installing $< ..."
	@$(INSTALL_LOCKED) $(if $(filter docs lab,$*),--no-compile) -r $<
	@touch $@

# uv is much faster than pip, but ignores pip's configuration. pip is used if that names an index or a proxy, or if uv fails.
$(DEV): requirements/dev.txt $(VENV)/.etcd $(VENV)/.uv
	@echo "Installing $< ..."
	@if [[ $$($(PIP) config list) =~ index|proxy ]] \
	  || ! $(BIN)/uv pip install --quiet --python $(BIN)/python --system-certs --link-mode copy --no-deps --require-hashes -r $< 2>/dev/null; then \
	  $(INSTALL_LOCKED) --no-compile -r $<; \
	fi
	@touch $@

demo: $(READY) ## start three nodes and kill the leader under load (10 seconds)
	@$(BIN)/paxoscluster demo

.PHONY: lab lab-down
LAB_INVENTORY := $(CURDIR)/ansible/inventories/virtual
PAXOSLAB := $$([ "$$(id -u)" = 0 ] || echo sudo) $(BIN)/python ansible/paxoslab $${PAXOSLAB_SUBNET:+--subnet $$PAXOSLAB_SUBNET}

lab: $(VENV)/.ansible ## create four virtual hosts and deploy a monitored cluster to them (Linux; uses sudo; for five nodes: NODES=5)
	@$(PAXOSLAB) up --install-packages $(if $(filter-out 0,$(NODES)),--nodes $(NODES))
	@PATH="$(CURDIR)/$(BIN):$$PATH" ansible-playbook -i "$(LAB_INVENTORY)" deploy.yml
	@echo "To run other playbooks against the lab:"
	@echo "  source $(BIN)/activate"
	@echo "  ansible-playbook -i ansible/inventories/virtual failover_test.yml"
	@echo "To remove the lab: make lab-down"

lab-down: $(READY) ## remove the virtual lab and its data
	@$(PAXOSLAB) down

# Every test belongs to exactly one stage (see CONTRIBUTING.md). `make test` is the quick stage, and test-NAME is stage NAME.
PYTEST := $(BIN)/pytest --quiet --no-loadscope-reorder
RUN_STAGE = $(PYTEST) --stage=$(@:test-%=%) --junitxml=build/$@.xml --durations 5
LAB_TESTS := test-lab $(addprefix test-lab-,maintenance monitoring errors applications examples shared team upgrade recipes package)
.PHONY: test-checks test-simulation test-core test-integration test-examples test-compat test-platforms $(LAB_TESTS)

test: $(DEV) ## run before every commit: lint, types, unit tests, seeds for each engine and a real failover
	@$(MAKE) --no-print-directory --jobs 2 lint $(VENV)/.compiled-tests
	@$(PYTEST) --stage=quick --junitxml=build/test-quick.xml -n $(CPUS) --dist worksteal

# Compile the tests and their imports once, while mypy runs, instead of in every worker. The test run reports any errors.
$(VENV)/.compiled-tests: $(DEV)
	@$(BIN)/python -m pytest --stage=quick --collect-only -qq >/dev/null 2>&1 || true
	@touch $@

# Except for the quick one, a stage imports all test files to find its tests, and some of those files import Ansible.
test-checks test-simulation test-core test-integration test-examples test-compat test-platforms $(LAB_TESTS): $(VENV)/.ansible

test-checks: $(VENV)/.lab $(VENV)/.protoc docs ## slow unit and property tests, all mutants, alert rules, playbook checks and the documentation build
test-simulation: ## long searches in the simulator
test-checks test-simulation: $(DEV)
	@$(RUN_STAGE) -n $(CPUS) --dist worksteal

# With --dist loadfile, a file creates its cluster only once.
test-core: ## the essential tests with real processes
test-integration: ## the other tests with real processes
test-examples: ## the documentation's examples, the lab's commands and the web UI
test-core test-integration test-examples: $(DEV)
	@$(RUN_STAGE) -n $$(($(CPUS) + 1)) --dist loadfile

test-lab: ## deploy and fail over in the virtual lab (needs root; CONTRIBUTING.md lists more lab stages)
$(LAB_TESTS): $(DEV)
	@$(RUN_STAGE)

# CI=true makes a missing program an error instead of a skip.
test-compat: $(DEV) $(VENV)/.compat $(VENV)/.compat-programs $(ETCD) $(ETCDLOAD) $(UPSTREAM_SUITES) ## test the etcd API with etcd, Porcupine, Patroni and Kubernetes (needs Go and micromamba)
	@CI=true PATH="$(abspath $(BIN)):$(abspath $(VENV))/compat/bin:$$PATH" $(RUN_STAGE) -rA

$(UPSTREAM_SUITES): $(wildcard tests/compat/upstream/*.* tests/compat/upstream/*/*.go) | $(READY)
	@echo "Building $(@F) (the first build takes a few minutes) ..."
	@tests/compat/upstream/build.sh "$(abspath $@)"

$(VENV)/.compat-programs: | $(READY)
	@echo "Installing PostgreSQL, Kubernetes and SeaweedFS (first run only; 1 GB) ..."
	@micromamba create --quiet --yes --prefix "$(abspath $(VENV))/compat" --override-channels --channel conda-forge postgresql=17 kubernetes-server=1.34 seaweedfs=4.18
	@touch $@

test-platforms: $(DEV) test-conda ## containers and conda (needs root and Podman)
	@$(RUN_STAGE)

.PHONY: test-conda
test-conda: ## run the demo on conda-forge's Python 3.15, which lacks some Linux calls (needs micromamba)
	@if ! command -v micromamba >/dev/null; then echo "Cannot run test-conda: micromamba is not installed." >&2; [ -z "$${CI:-}" ]; exit; fi; \
	  scratch=$$(mktemp -d); trap 'rm -rf "$$scratch"' EXIT; \
	  micromamba create --quiet --yes --prefix "$$scratch/conda" --override-channels --channel conda-forge python=3.15; \
	  $(MAKE) --no-print-directory demo PYTHON="$$scratch/conda/bin/python" VENV="$$scratch/venv"

lint: $(DEV) ## style, format, import layers and types
	@$(BIN)/ruff check .
	@$(BIN)/ruff format --check .
	@$(BIN)/lint-imports --no-logo
	@$(BIN)/mypy

sim: $(READY) ## simulate clusters under random faults (make sim SEEDS=10000 ENGINE=epaxos NODES=5 MEMBERSHIP_CHANGES=1)
	@$(BIN)/paxossim swarm --first-seed $(FIRST_SEED) --seeds $(SEEDS) --engine $(ENGINE) --application $(APPLICATION) --nodes $(NODES) $(if $(filter-out 0,$(MEMBERSHIP_CHANGES)),--membership-changes) $(if $(filter-out 0,$(NO_PARTITIONS)),--no-partitions)

mutants: $(READY) ## disable each safety rule in turn and check that the simulator catches it
	@$(BIN)/paxossim mutants --all

.PHONY: coverage
COVERED_TESTS ?= $(addprefix tests/,consensus replica lab/simulator server apps storage admin)
coverage: $(DEV) ## list the branches of the engines and the replica that the quick and checks stages miss
	@$(BIN)/coverage erase
	@for stage in quick checks; do \
	  $(BIN)/coverage run -m pytest --quiet --stage=$$stage -k 'not test_mutants' -n $(CPUS) --dist worksteal $(COVERED_TESTS) \
	    || [ $$? = 5 ]; \
	done # Status 5 means that the stage has none of these tests.
	@$(BIN)/coverage combine --quiet
	@$(BIN)/coverage report

.PHONY: same-behavior
BASE ?= HEAD
same-behavior: $(READY) ## check that a refactoring changes no simulated run (make same-behavior BASE=main)
	@$(BIN)/python -m tests.lab.simulator.digests compare "$(BASE)"

.PHONY: generate
generate: $(DEV) $(VENV)/.protoc ## regenerate the protobuf stubs, reference pages, alert rules, dashboards and web UI
	@$(BIN)/python -m paxos_twisted.server.etcd.codegen
	@$(BIN)/python -m paxos_twisted.cli.docgen
	@$(BIN)/python -m paxos_twisted.config.reference docs/configuration.md
	@$(BIN)/python -m paxos_twisted.observability.metrics.catalog > docs/metrics.md
	@$(BIN)/python -m prometheus
	@$(BIN)/python -m grafana
	@cd webui; if npm ci --silent --engine-strict --prefer-offline --ignore-scripts --no-audit; then npm run --silent build; \
	  else echo "Skipped the web UI, because npm ci failed in webui/. This matters only if you changed that directory." >&2; fi

golden: $(DEV) ## regenerate tests/golden: help text, program output, and the caches of mutant seeds and counterexamples
	@$(BIN)/python -m tests.golden

soak: $(READY) ## kill, pause and restart real nodes under load (make soak ROUNDS=1000 ENGINE=epaxos)
	@$(BIN)/paxoscluster soak --rounds $(ROUNDS) --engine $(ENGINE)

endurance: $(DEV) ## check that memory, descriptors, disk use and latency level off under etcd clients and faults (an hour)
	@$(BIN)/python -m benchmarks endurance

power-loss: $(READY) ## discard all nodes' unsynced data under load and check every write (needs root; LOSSES=100)
	@unshare --mount $(BIN)/python -m tests.integration.power_loss $(LOSSES)

disk-faults: $(DEV) ## damage the files of killed nodes and check that no loss goes unnoticed (FAULTS=5000)
	@$(BIN)/python -m tests.integration.disk_faults $(FAULTS)

slow-links: $(DEV) ## fail over and catch up on links of 5 and 100 Mbit/s with round trips of up to 400 ms (needs root; half an hour)
	@$(BIN)/python -u -m tests.integration.slow_links

bench: $(VENV)/.bench $(VENV)/.etcd $(ETCD) $(ETCD_BENCHMARK) $(VENV)/.peers ## compare with etcd, ZooKeeper and PySyncObj (an hour; smoke run: BENCH=--quick)
	@$(BIN)/python -m benchmarks run $(BENCH)

bench-features: $(DEV) ## time every feature through every interface (before and after: BENCH="--baseline CHECKOUT")
	@$(BIN)/python -m benchmarks features $(BENCH)

bench-engines: $(DEV) ## compare Multi-Paxos and EPaxos: conflicts, thrifty mode and WAN latency (ENGINES=--quick)
	@$(BIN)/python -m benchmarks engines $(ENGINES)

# Without Go or Maven, `make bench` uses the system's etcd or ZooKeeper, and tests that need the pinned etcd are skipped.
PINNED := benchmarks/systems/pinned
$(ETCDLOAD): $(wildcard $(PINNED)/etcd/etcdload/*)
$(ETCD): GO_PACKAGE := .
$(ETCDLOAD): GO_PACKAGE := ./etcdload
$(ETCD_BENCHMARK): GO_PACKAGE := go.etcd.io/etcd/v3/tools/benchmark
$(ETCD) $(ETCDLOAD) $(ETCD_BENCHMARK): $(wildcard $(PINNED)/etcd/*.*) | $(READY)
	@echo "Building $(@F) (the first build takes a few minutes) ..."
	@go build -C $(PINNED)/etcd -o $(abspath $@) $(GO_PACKAGE) || echo "Cannot build $(@F), which requires Go." >&2

$(VENV)/.peers: $(READY) $(wildcard $(PINNED)/zookeeper/*)
	@if command -v mvn >/dev/null; then echo "Fetching ZooKeeper (once) ..."; rm -rf $(VENV)/peers/zookeeper; \
	  mvn -q -B -f $(PINNED)/zookeeper dependency:copy-dependencies -DoutputDirectory=$(CURDIR)/$(VENV)/peers/zookeeper \
	  || echo "ZooKeeper cannot be fetched here." >&2; fi
	@touch $@

fuzz: $(DEV) ## fuzz a node's input parsers (make fuzz INPUTS=100000000)
	@$(BIN)/python -m tests.server.fuzz $(INPUTS)

screenshots: $(DEV) $(VENV)/.docs ## regenerate the documentation's screenshots
	@$(BIN)/python -m docs.screenshots

SPHINX := $(BIN)/sphinx-build --quiet --fresh-env --write-all --fail-on-warning --doctree-dir build/doctrees docs build/docs
docs: $(VENV)/.docs ## build the documentation site in build/docs (warnings are errors)
	@$(SPHINX)
	@echo "Open build/docs/index.html in a browser."

gallery: $(DEV) $(VENV)/.docs ## build the documentation site with the counterexample gallery (several minutes)
	@mkdir -p build/docs
	@$(BIN)/paxossim gallery build/docs/gallery.html --jobs $(CPUS)
	@$(SPHINX)
	@GALLERY_FILE=build/docs/gallery.html $(PYTEST) tests/lab/webui/test_player.py tests/lab/webui/test_gallery_panels.py -k gallery

wheel: $(READY) ## build dist/*.whl
	@$(PIP) wheel --quiet --no-deps --no-build-isolation --wheel-dir dist .
	@ls dist/*.whl

clean: ## remove the virtual environment, caches and build output
	rm -rf $(VENV) build dist .mypy_cache .ruff_cache .import_linter_cache .pytest_cache .hypothesis
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
	find . -name dropin.cache -delete
