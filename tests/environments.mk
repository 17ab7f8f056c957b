# This file installs the environments that the Makefile's targets use.
# The dependency groups in pyproject.toml list the Python packages of each environment.
# An environment is complete when it contains the file `.ready`. All paths are relative to the root of the repository.
#
# pip installs everything, so that the user's pip configuration, such as a mirror or a certificate, always applies.
# uv is faster, but it does not read that configuration.
DEMO := .venv-demo
BASIC := .venv-test
VENV := .venv
BIN := $(VENV)/bin
READY := $(VENV)/.ready
NEWEST := .venv-python315
PEERS := .venv-peers
TASK_QUEUES := .venv-task-queues
NATS_CLIENTS := .venv-clients
OPEN_WEBUI := .venv-open-webui
OLDEST := .venv-oldest
RELEASED := .venv-released

PINNED_VENVS := $(DEMO) $(BASIC) $(VENV) $(NEWEST)
VENVS := $(PINNED_VENVS) $(PEERS) $(TASK_QUEUES) $(NATS_CLIENTS) $(OPEN_WEBUI)
ENVIRONMENTS := $(VENVS) $(OLDEST) $(OLDEST)-models $(RELEASED)

# Each virtual environment has a dependency group (.group). It can also have a note for the user (.note), its own
# interpreter (.python) and additional pip options (.options).
$(DEMO).group := demo
$(BASIC).group := test
$(VENV).group := dev
$(VENV).note := It has all extras and development tools, so the installation takes a few minutes.
$(NEWEST).group := python315
$(NEWEST).python := $(NEWEST)/conda/bin/python
$(PEERS).group := peers
$(PEERS).options := --editable .
$(NATS_CLIENTS).group := nats-clients
$(NATS_CLIENTS).options := --editable .
# The task queues are compared with agentbus, so they run on the same build of Python.
$(TASK_QUEUES).group := task-queues
$(TASK_QUEUES).python := $(BIN)/python
$(OPEN_WEBUI).group := open-webui
$(OPEN_WEBUI).python := $(OPEN_WEBUI)/conda/bin/python

# Programs import only a small part of most packages, so pip skips compilation, and Python compiles modules on demand.
PIP_INSTALL := -m pip install --quiet --no-user --no-compile
PINS := --require-hashes --constraint constraints.txt
REQUIRE_PYTHON = $(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 14))' || { \
    echo "agentbus needs Python 3.14 or newer, but '$(PYTHON)' is $$($(PYTHON) --version 2>&1)."; \
    echo "Choose another interpreter: make PYTHON=python3.14 ..."; exit 1; }

# Usage: $(call require_micromamba,PROGRAM)
require_micromamba = command -v micromamba >/dev/null || \
    { echo "micromamba is missing. Install it, so that $(1) can be downloaded from conda-forge."; exit 1; }

# Usage: $(call install_into,FOLDER,GROUP). The folder extends .venv through PYTHONPATH.
install_into = $(BIN)/python $(PIP_INSTALL) --upgrade --no-warn-conflicts --target $(1) --group $(2)

# The pinned groups depend on extras of agentbus. pip requires a hash for everything that it installs from these groups,
# but the checkout has no hash, so agentbus is installed first in a separate step.
define install_pinned
@$*/bin/python $(PIP_INSTALL) $(PINS) --group build
@$*/bin/python $(PIP_INSTALL) --no-deps --no-build-isolation --editable .
@$*/bin/python $(PIP_INSTALL) $(PINS) --group $($*.group)
endef
install_unpinned = @$*/bin/python $(PIP_INSTALL) $($*.options) --group $($*.group)

# A virtual environment is stale, and is created again, in three cases: its interpreter is gone, the checkout was copied
# or moved, or the command line selects another interpreter. `.ready` contains the path of the checkout.
ifeq ($(origin PYTHON),command line)
SELECTED_PYTHON := $(shell $(PYTHON) -c 'import sys; print(sys.executable)')
has_selected_python = $(if $($(1).python),,&& test $(1)/bin/python -ef "$(SELECTED_PYTHON)")
endif
is_usable = test -x $(1)/bin/python && test "$$(cat $(1)/.ready)" = "$$(pwd -P)" $(call has_selected_python,$(1))
INSTALLED_VENVS := $(patsubst %/.ready,%,$(wildcard $(VENVS:%=%/.ready)))
STALE_VENVS := $(foreach venv,$(INSTALLED_VENVS),$(shell $(call is_usable,$(venv)) || echo $(venv)))
.PHONY: $(STALE_VENVS:%=%/.ready)

# The groups need a newer pip than some interpreters bring, so this rule first installs the pinned pip.
$(VENVS:%=%/.ready): %/.ready: constraints.txt pyproject.toml
	@$(REQUIRE_PYTHON)
	@echo "Installing the dependency group '$($*.group)' into $*. $($*.note)"
	$(if $(filter $*,$(STALE_VENVS)),rm -rf $@ $*/bin $*/lib)
	@test -e $@ || $(or $($*.python),$(PYTHON)) -m venv $*
	@awk '/^[^ ]/ { wanted = /^pip==/ } wanted' constraints.txt > $*/installer.txt
	@$*/bin/python $(PIP_INSTALL) --require-hashes --requirement $*/installer.txt
	$(if $(filter $*,$(PINNED_VENVS)),$(install_pinned),$(install_unpinned))
	@pwd -P > $@

$(TASK_QUEUES)/.ready: | $(READY)
$(OPEN_WEBUI)/.ready: | $($(OPEN_WEBUI).python)
$(NEWEST)/.ready: | $($(NEWEST).python)

$($(NEWEST).python):
	@$(call require_micromamba,Python 3.15)
	micromamba create --quiet --yes --prefix $(CURDIR)/$(NEWEST)/conda --channel conda-forge python=3.15

# Open WebUI does not support a newer Python. It runs as a program of its own, and does not import agentbus.
$($(OPEN_WEBUI).python):
	@$(call require_micromamba,Python 3.12)
	micromamba create --quiet --yes --prefix $(CURDIR)/$(OPEN_WEBUI)/conda --channel conda-forge python=3.12

$(TASK_QUEUES)/.redis: | $(TASK_QUEUES)/.ready
	@command -v redis-server >/dev/null || $(call require_micromamba,redis-server)
	command -v redis-server || \
	    micromamba create --quiet --yes --prefix $(CURDIR)/$(TASK_QUEUES)/redis --channel conda-forge redis-server=8.8.0
	@touch $@

$(TASK_QUEUES)/.postgres: | $(TASK_QUEUES)/.ready
	@command -v initdb >/dev/null || $(call require_micromamba,PostgreSQL)
	command -v initdb || \
	    micromamba create --quiet --yes --prefix $(CURDIR)/$(TASK_QUEUES)/postgres --channel conda-forge postgresql=18.6
	@touch $@

$(OLDEST)/.ready: pyproject.toml | $(READY)
	$(call install_into,$(OLDEST),oldest) --no-deps
	$(call install_into,$(OLDEST)-models,oldest-models)
	@touch $@

$(RELEASED)/.ready: Makefile | $(READY)
	rm -rf $(RELEASED)
	set -e; for commit in $(sort $(RELEASES)); do \
	    git cat-file -e $$commit || { echo "This target needs the repository's history. Run: git fetch --unshallow"; exit 1; }; \
	    mkdir -p $(RELEASED)/source; \
	    git archive $$commit | tar -x -C $(RELEASED)/source; \
	    $(BIN)/python $(PIP_INSTALL) --no-deps --no-build-isolation --target $(RELEASED)/$$commit $(RELEASED)/source; \
	    rm -rf $(RELEASED)/source; \
	done
	@touch $@
