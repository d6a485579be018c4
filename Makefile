# Every target installs what it needs into .venv.
ifeq ($(OS),Windows_NT)
PYTHON ?= python
SCRIPTS := Scripts
else
PYTHON ?= python3
SCRIPTS := bin
endif
BIN := .venv/$(SCRIPTS)
PIP := -m pip --quiet --disable-pip-version-check
INSTALL := $(BIN)/python $(PIP) install -c constraints.txt
DEMO := runs/demo

# One thread per worker: torch's thread pools would compete for the cores.
PYTEST := OMP_NUM_THREADS=1 $(BIN)/python -m pytest -q
PARALLEL := -n 2 --dist loadfile

.PHONY: demo test test-all docs lint fresh newest faults weights clean

# Render a clip with known motion, track it, and print the accuracy.
demo: .venv/runtime.stamp
	$(BIN)/python scripts/make_demo.py $(DEMO)
	$(BIN)/omni optimize $(DEMO)/demo.mp4 -o $(DEMO)/run --config cpu
	$(BIN)/python scripts/demo_report.py $(DEMO)

# Doctests, the quick tests of every package, and one end-to-end run.
test: weights
	$(PYTEST) --doctest-modules omni preprocess scripts/synthetic
	$(PYTEST) $(PARALLEL) -m "not slow and not simulated"

# Adds the exhaustive fault, format and simulation suites. The simulated device needs fresh processes.
test-all: test
	$(PYTEST) $(PARALLEL) -m "slow and not simulated"
	$(PYTEST) $(PARALLEL) -m simulated

# Build the documentation site in build/site.
docs: .venv/docs.stamp
	$(BIN)/mkdocs build --strict

# Imports and types are checked on the wheel's layout, in which omni.preprocess is a real folder.
lint: .venv/dev.stamp
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/codespell
	rm -rf build/installed
	$(INSTALL) --no-deps --target build/installed .
	cd build/installed && ../../$(BIN)/lint-imports ../../pyproject.toml --no-cache
	cd build/installed && for system in linux win32 darwin; do \
		../../$(BIN)/mypy --config-file ../../pyproject.toml --platform $$system \
		--cache-dir ../../.mypy_cache/$$system || exit 1; done

# Install the wheel without extras in a new environment, and run every documented command.
FRESH := build/fresh
FRESH_PYTHON := $(FRESH)/$(SCRIPTS)/python
fresh:
	rm -rf $(FRESH)
	$(PYTHON) -m venv $(FRESH)
	$(FRESH_PYTHON) $(PIP) install --no-compile -c constraints-newest.txt .
	$(FRESH_PYTHON) scripts/documented_commands.py README.md docs/tutorial.md docs/how-to/*.md \
		--folder $(FRESH)/work

# Record the newest dependency versions, provided that `make fresh` passes with them.
newest:
	echo > constraints-newest.txt
	$(MAKE) fresh
	$(FRESH_PYTHON) -m pip freeze --exclude omni-motion > constraints-newest.txt

# Kill 30 runs and fuzz each file reader with 20,000 inputs. Takes hours.
faults: .venv/dev.stamp
	$(BIN)/python tests/faults/kills.py --kills 30
	$(BIN)/python tests/faults/fuzz.py --inputs 20000

# Tests never download; those that need pretrained weights use the cache.
weights: .venv/dev.stamp
	$(BIN)/omni weights get dinov2 sam2 || echo "tests that need these weights will be skipped"

.venv/pyvenv.cfg:
	$(PYTHON) -m venv .venv

.venv/runtime.stamp: pyproject.toml constraints.txt | .venv/pyvenv.cfg
	$(INSTALL) -e .
	touch $@

.venv/docs.stamp .venv/dev.stamp: .venv/%.stamp: pyproject.toml constraints.txt | .venv/pyvenv.cfg
	$(INSTALL) -e ".[$*]"
	touch $@

clean:
	rm -rf .venv build $(DEMO)
