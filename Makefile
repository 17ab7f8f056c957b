# `make help` lists the targets. Each target installs what it needs when it first runs.
PYTHON ?= python3
PYTHON_VERSION := $(shell cat .python-version)
LAST_RELEASE := e9b7e353
RELEASES := 423dd8fd ea65d06c abe12dce f4ffef15 9c994d1a $(LAST_RELEASE)

.DEFAULT_GOAL := demo
include tests/environments.mk

PROTOS = $(shell cd protos && find . -name '*.proto' | sed 's|^\./||' | sort)
ARGS ?=
# The tests run in a random order. `make test SEED=N` repeats one order.
SEED ?=
ORDER = $(if $(SEED),--randomly-seed=$(SEED))
# tests/make_arguments.py classifies ARGS with the keywords `selection`, `serial` and `full`. Its docstring explains them.
ifneq ($(and $(ARGS),$(filter test test-all test-slow coverage,$(MAKECMDGOALS))),)
ANY_PYTHON := $(firstword $(addsuffix /bin/python,$(filter-out $(STALE_VENVS),$(INSTALLED_VENVS))) $(PYTHON))
TEST_MODE := $(shell $(ANY_PYTHON) -m tests.make_arguments '$(subst ','\'',$(ARGS))')
endif
TEST_VENV := $(if $(filter full,$(TEST_MODE)),$(VENV),$(BASIC))
TEST_SUITE := $(if $(filter full,$(TEST_MODE)),,--suite=basic)
WORKERS = $(if $(filter serial,$(TEST_MODE)),,--numprocesses auto --dist worksteal)
QUICK = $(if $(filter selection,$(TEST_MODE)),,-m 'not slow')
# These measure time and memory, which tracing changes.
MEASURING := tests/testing/test_many_seeds.py::test_a_thousand_seeds_keep_the_promises \
    tests/integration/test_bad_input.py::test_thousands_of_failing_requests_leave_nothing_behind
# These modules do no I/O, so `make coverage` requires higher coverage for them.
PURE := agents/_decorators agents/_decorator_validation agents/_behavior_collection agents/_bidding_policies \
    agents/_behavior_specs agents/_supervision bidding/_award_rules bidding/_awarded_jobs bidding/_strategies \
    bidding/_decision_history bidding/_job_records bidding/_contract_net bidding/_terms bidding/_codec errors faults \
    messaging/_encoding/_inbound_message messaging/_pipeline/_batching messaging/_encoding/_frames \
    messaging/_encoding/_serialization observability/_counters peers runtime/_discovery_protocol \
    runtime/_behaviors/_mailbox _support/_subjects
export PIP_DISABLE_PIP_VERSION_CHECK := 1
# Tests and demos start hundreds of programs. Without bytecode each would compile all that it imports.
export PYTHONDONTWRITEBYTECODE :=

.PHONY: demo heal test test-all test-slow check format help reference docs site site-search proto coverage oldest \
    released venv release-check bench bench-task-queues pins clean

demo: $(DEMO)/.ready  ## five agents find anomalies, and heal two faults by gossip (other demos: ARGS=team, ARGS=learn, ARGS=--secure)
	$(DEMO)/bin/agentbus demo $(or $(ARGS),heal --short)

heal: $(DEMO)/.ready  ## the network that repairs itself: twelve agents, three brokers, six kinds of faults
	$(DEMO)/bin/agentbus demo heal $(ARGS)

test: $(TEST_VENV)/.ready  ## the quick tests of the framework, with a real nats-server; ARGS=tests/PACKAGE runs all tests of one package
	$(TEST_VENV)/bin/python -m pytest $(TEST_SUITE) $(WORKERS) $(ORDER) $(QUICK) $(ARGS)

test-all: $(READY)  ## the quick tests of all packages
	$(BIN)/python -m pytest $(WORKERS) $(ORDER) $(QUICK) $(ARGS)

test-slow: $(READY)  ## the slow tests of all packages (some need Linux)
	$(BIN)/python -m pytest $(WORKERS) $(ORDER) -m slow $(ARGS)

check: $(READY)  ## style, types, architecture, generated code, protos
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/basedpyright
	$(BIN)/lint-imports
	$(BIN)/python tests/check_generated.py
	$(BIN)/python -m docs._reference --check
	cd protos && ../$(BIN)/buf lint

format: $(READY)  ## formats the code, and fixes what ruff can fix
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

help:  ## lists the targets
	@awk -F ':.*## ' 'BEGIN { print "Everyday targets:" } /^##@ / { print "\n" substr($$0, 5) ":" } \
	    /^[a-z0-9-]+:.*## / { printf "  %-17s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

##@ Documentation and generated code

proto: $(READY)  ## generated code from protos/
	$(BIN)/protoc -I protos --python_out=. --pyi_out=. $(PROTOS)

reference: $(READY)  ## docs/reference/ from the docstrings, the parsers and the defaults
	$(BIN)/python -m docs._reference
	$(BIN)/python -m tests.public_names

docs: $(READY)  ## runs the code blocks of docs/ and of the examples' pages
	$(BIN)/python -m pytest tests/docs $(ARGS)

site: $(READY)  ## the documentation site, in build/site; a broken link fails the build
	NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build --strict

site-search: $(READY)  ## the site's own search code finds the right pages (needs Node.js)
	@command -v node >/dev/null || { echo "node is missing. Install Node.js 26 or newer."; exit 1; }
	$(BIN)/python -m pytest tests/docs/check_site.py $(ARGS)

##@ Further checks and maintenance

venv: $(READY)  ## installs .venv with all extras and development tools, without running anything else

release-check:  ## all of CI, and the tests that CI leaves out; it resumes, and ARGS selects stages (needs Debian, root, npm and micromamba)
	MAKEFLAGS= bash .ci/run $(or $(ARGS),--release)

released: $(READY) $(RELEASED)/.ready  ## this version opens the data and finishes the work that earlier releases have stored
	AGENTBUS_RELEASED=$(CURDIR)/$(RELEASED) $(BIN)/python -m pytest $(wildcard tests/released/check_*.py) $(ARGS)

# The hosted frameworks need newer versions of openai and pydantic.
oldest: $(READY) $(OLDEST)/.ready  ## tests with the oldest supported nats-py, nats-server, openai and pydantic
	PYTHONPATH=$(OLDEST) AGENTBUS_NATS_SERVER=$(CURDIR)/$(OLDEST)/bin/nats-server \
	    $(BIN)/python -m pytest --numprocesses auto --dist worksteal tests/transports tests/storage/backup/test_slow_disks.py $(ARGS)
	PYTHONPATH=$(CURDIR)/$(OLDEST)-models $(BIN)/python -m pytest --numprocesses auto --dist worksteal tests/conversations \
	    --ignore tests/conversations/hosting -m 'not slow' $(ARGS)

coverage: $(READY)  ## the test suite with coverage, of child processes too
	$(BIN)/coverage erase
	$(BIN)/coverage run -m pytest $(WORKERS) $(foreach test,$(MEASURING),--deselect $(test)) $(ARGS)
	$(BIN)/coverage combine -q
	$(BIN)/coverage report
	$(BIN)/coverage report --fail-under=98 $(PURE:%=agentbus/%.py)

bench: $(READY) $(PEERS)/.ready $(NATS_CLIENTS)/.ready  ## every comparison: a table, JSON and a plot in bench/results/
	$(BIN)/python -m bench $(ARGS)

bench-task-queues: $(READY) $(TASK_QUEUES)/.redis $(TASK_QUEUES)/.postgres  ## jobs beside Celery, Dramatiq and Taskiq, and turns beside DBOS (needs micromamba)
	$(BIN)/python -m bench.task_queues --peers $(TASK_QUEUES) $(ARGS)

pins:  ## newest versions that fit, with hashes, into constraints.txt (needs uv)
	uv pip compile pyproject.toml --extra dev --extra proto --group installer --group build \
	    --universal --python-version $(PYTHON_VERSION) --upgrade \
	    --generate-hashes --no-annotate --no-header --no-emit-index-url --no-emit-find-links -q -o constraints.txt

clean:  ## removes all environments and the results of benchmarks
	rm -rf $(ENVIRONMENTS) bench/results build/clients

include tests/interop/targets.mk
