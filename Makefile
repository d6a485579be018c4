# Two commands do everything on a fresh machine: `make demo` and `make test`.
PYTHON ?= python3
BIN := .venv/bin
DEMO := runs/demo

.PHONY: weights demo test test-fast simulated fresh newest faults lint clean
demo: .venv/installed
	$(BIN)/python scripts/make_demo.py $(DEMO)
	$(BIN)/omni optimize $(DEMO)/demo.mp4 -o $(DEMO)/run --config cpu
	$(BIN)/python scripts/demo_report.py $(DEMO)

# Tests never download; those that need pretrained weights use the cache.
weights: .venv/installed
	$(BIN)/omni weights get dinov2 sam2 || echo "tests that need these weights will be skipped"

# Two processes of one thread each: torch's own threads would wait for each other.
PYTEST := OMP_NUM_THREADS=1 $(BIN)/python -m pytest -q -n 2 --dist loadfile

test: weights
	$(PYTEST) -m "not simulated"

# Windows, macOS and a CUDA device, simulated on this machine (tests/simulated).
simulated: weights
	$(PYTEST) -m simulated

test-fast: weights
	$(PYTEST) -m "not slow and not simulated"

# The wheel as a new user gets it, away from the checkout, with the newest versions that are recorded:
# runs every command of the documents.
FRESH := /tmp/omni-fresh
fresh: .venv/installed
	rm -rf build/wheel $(FRESH)
	$(BIN)/python -m pip wheel --quiet --no-deps --wheel-dir build/wheel .
	$(PYTHON) -m venv $(FRESH)
	$(FRESH)/bin/python -m pip install --quiet -c constraints-newest.txt build/wheel/*.whl
	cp README.md docs/own_video.md scripts/documented_commands.py $(FRESH)
	cd $(FRESH) && bin/python documented_commands.py README.md own_video.md --folder new_user

# Records the newest versions, if every command works with them.
newest:
	echo > constraints-newest.txt
	$(MAKE) fresh
	$(FRESH)/bin/python -m pip freeze --exclude omni-motion > constraints-newest.txt

# Hours: 30 kills, 20,000 crafted files for each reader (docs/reliability.md).
faults: .venv/installed
	$(BIN)/python tests/faults/kills.py --kills 30
	$(BIN)/python tests/faults/fuzz.py --inputs 20000

# Style, spelling, and the types of the package as the wheel lays it out.
lint: .venv/installed
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/codespell
	rm -rf build/installed
	$(BIN)/python -m pip install --quiet --no-deps --target build/installed .
	cd build/installed && for system in linux win32 darwin; do \
		../../$(BIN)/mypy --config-file ../../pyproject.toml --platform $$system \
		--cache-dir ../../.mypy_cache/$$system || exit 1; done

.venv/installed: pyproject.toml constraints.txt
	test -x $(BIN)/python || $(PYTHON) -m venv .venv
	$(BIN)/python -m pip install --quiet --disable-pip-version-check -c constraints.txt -e ".[dev]"
	touch $@

clean:
	rm -rf .venv runs build *.egg-info
