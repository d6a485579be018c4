# Every target installs what it needs into .venv, with the Python of .python-version.
# `readme` and `fresh` check the Python that users have.
ifeq ($(OS),Windows_NT)
PYTHON ?= python
NEWEST_PYTHON ?= py -3.15
SCRIPTS := Scripts
else
PYTHON ?= $(or $(shell command -v python$$(cat .python-version)),python3)
# A shim of pyenv would refuse any version but that of .python-version.
NEWEST_PYTHON ?= PYENV_VERSION=3.15 python3.15
SCRIPTS := bin
endif
BIN := .venv/$(SCRIPTS)
PIP := -m pip --quiet --disable-pip-version-check
INSTALL := $(BIN)/python $(PIP) install -c constraints.txt
DEMO := runs/demo

# One thread per worker: torch's thread pools would compete for the cores.
PYTEST := OMP_NUM_THREADS=1 $(BIN)/python -m pytest -q
PARALLEL := -n 2 --dist loadfile
QUICK := $(PYTEST) -m "not slow and not simulated"
CORE_TESTS := $(addprefix tests/omni/,correspondences field pipeline tracking) tests/test_end_to_end.py

# Debian's packages for a private cluster of one node.
SLURM := slurm-wlm munge iproute2

# The package as the wheel lays it out, in which omni.preprocess is a real folder.
WHEEL := build/installed
TYPES := types-linux types-win32 types-darwin

.PHONY: demo test test-core test-others test-smoke test-all accuracy docs lint style javascript imports \
	$(TYPES) wheel readme fresh oldest faults weights links clean

# Render a clip with known motion, track it, and print the accuracy.
demo: .venv/runtime.stamp
	$(BIN)/python scripts/make_demo.py $(DEMO)
	$(BIN)/omni optimize $(DEMO)/demo.mp4 -o $(DEMO)/run --config cpu
	$(BIN)/python scripts/demo_report.py $(DEMO)

# Doctests, the quick tests of every package, and one end-to-end run.
# They run in two halves, because each xdist worker would import and collect everything.
test: weights
	$(MAKE) --jobs 2 --keep-going test-core test-others

test-core: .venv/dev.stamp
	$(QUICK) $(CORE_TESTS)

test-others: .venv/dev.stamp
	$(QUICK) $(addprefix --ignore=,$(CORE_TESTS)) --doctest-modules tests omni preprocess scripts/synthetic

# One test of each slow kind: kill and resume, browser, Ray, Slurm, simulated CUDA and Windows.
test-smoke: weights
	scripts/install_programs.sh $(SLURM)
	$(PYTEST) $(PARALLEL) -rs --require-programs \
		tests/faults/test_interruption.py::test_killed_moved_and_corrupted_run_resumes_to_identical_tracks \
		"tests/omni/viewer/test_browser.py::test_click_scrub_pin_and_undo[view]" \
		tests/omni/viewer/test_browser_actions.py::test_tensorboard_keeps_its_keys_while_the_tab_is_not_shown \
		tests/omni/cluster/test_engines.py::test_one_video_on_ray_gives_the_local_tracks \
		"tests/omni/cluster/test_slurm.py::test_a_killed_job_is_replaced[no_accounting-optimize]"
	$(PYTEST) $(PARALLEL) -rs \
		"tests/simulated/test_devices.py::test_sparse_and_dense_tracks_on_cuda_equal_those_on_the_cpu[cuda:1-fused]" \
		"tests/simulated/test_systems.py::test_killed_run_resumes_immediately_and_matches_linux[win]"

# Adds the exhaustive fault, format and simulation suites. The simulated device needs fresh processes.
test-all: test
	scripts/install_programs.sh $(SLURM) slurmdbd mariadb-server colmap blender chromium
	$(PYTEST) $(PARALLEL) --require-programs -m "slow and not simulated"
	$(PYTEST) $(PARALLEL) -m simulated

# Arguments of `make accuracy`, which the environment must not set by accident.
DATA :=
BASE :=
SET :=
REUSE :=
OPTIONS :=

# Fail if the cpu preset tracks worse than recorded. DATA=FOLDER adds real clips. BASE=COMMIT and
# SET="KEY=VALUE ..." compare two commits or settings, REUSE=preprocess or REUSE=fit keeps those
# stages after a change, and OPTIONS=--help lists the other options.
accuracy: .venv/runtime.stamp
	$(BIN)/python -m benchmarks.accuracy $(if $(DATA),--data "$(DATA)") $(if $(BASE),--base "$(BASE)") \
		$(addprefix --set ,$(SET)) $(if $(REUSE),--reuse $(REUSE)) $(OPTIONS)

# Build the documentation site in build/site.
docs: .venv/docs.stamp
	$(BIN)/mkdocs build --strict

lint: style javascript imports $(TYPES)

style: .venv/dev.stamp
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/codespell

javascript: node_modules/.package-lock.json
	npm run --silent lint

node_modules/.package-lock.json: package.json package-lock.json
	npm ci --no-audit --no-fund

imports: wheel
	cd $(WHEEL) && ../../$(BIN)/lint-imports ../../pyproject.toml --no-cache

$(TYPES): types-%: wheel
	cd $(WHEEL) && ../../$(BIN)/mypy --config-file ../../pyproject.toml --platform $* \
		--cache-dir ../../.mypy_cache/$*

wheel: .venv/dev.stamp
	rm -rf $(WHEEL)
	$(INSTALL) --no-deps --target $(WHEEL) .

# The next three targets install the wheel as a user does: in a new environment in build/TARGET,
# and without constraints.txt, which would hide a dependency that has changed.
USER_PYTHON = build/$@/$(SCRIPTS)/python
USER_INSTALL = $(USER_PYTHON) $(PIP) install --no-compile
NEW_ENVIRONMENT = rm -rf build/$@ && $(1) -m venv build/$@
RUN_EXAMPLES = $(USER_PYTHON) scripts/repair_opencv.py && \
	$(USER_PYTHON) scripts/documented_commands.py --folder build/$@/work README.md
GUIDES := docs/tutorial.md docs/how-to/*.md
EXTRAS := ".[cluster,science,trackers,vfx]"

# Run the commands of the README with the newest Python and dependencies, and check that the extras
# would install there without a compiler.
readme:
	$(call NEW_ENVIRONMENT,$(NEWEST_PYTHON))
	$(USER_INSTALL) .
	$(RUN_EXAMPLES)
	build/$@/$(SCRIPTS)/omni doctor
	$(USER_INSTALL) --dry-run --only-binary :all: $(EXTRAS)

# Run every documented command with them.
fresh:
	$(call NEW_ENVIRONMENT,$(NEWEST_PYTHON))
	$(USER_INSTALL) .
	$(RUN_EXAMPLES) $(GUIDES)

# Do the same with the minimum versions of pyproject.toml, and write and read every export format.
oldest:
	$(call NEW_ENVIRONMENT,$(PYTHON))
	$(USER_PYTHON) scripts/minimum_versions.py > build/$@/minimum.txt
	$(USER_INSTALL) -c build/$@/minimum.txt $(EXTRAS) pytest hypothesis imageio-ffmpeg
	$(RUN_EXAMPLES) $(GUIDES)
	$(USER_PYTHON) -m pytest -q tests/omni/io/test_track_formats.py tests/preprocess/pretrained

# Kill 30 runs and fuzz each file reader with 20,000 inputs. Takes hours.
faults: .venv/dev.stamp
	$(BIN)/python tests/faults/kills.py --kills 30
	$(BIN)/python tests/faults/fuzz.py --inputs 20000

# Tests never download; those that need pretrained weights use the cache.
weights: .venv/dev.stamp
	$(BIN)/omni weights get dinov2 resnet18 sam2 || echo "tests that need these weights will be skipped"

# Let editors resolve omni.preprocess and omni.configs. It always runs, because a checkout may move.
links: | .venv/pyvenv.cfg
	@$(BIN)/python scripts/link_packages.py

.venv/pyvenv.cfg: .python-version
	$(PYTHON) -m venv --clear .venv

.venv/runtime.stamp: pyproject.toml constraints.txt .venv/pyvenv.cfg
	$(INSTALL) -e .
	$(BIN)/python scripts/repair_opencv.py
	touch $@

# Each extra includes the smaller ones.
.venv/docs.stamp: pyproject.toml constraints.txt .venv/pyvenv.cfg
	$(INSTALL) -e ".[docs]"
	$(BIN)/python scripts/repair_opencv.py
	touch .venv/runtime.stamp $@

.venv/dev.stamp: pyproject.toml constraints.txt .venv/pyvenv.cfg | links
	$(INSTALL) -e ".[dev]"
	$(BIN)/python scripts/repair_opencv.py
	touch .venv/runtime.stamp .venv/docs.stamp $@

clean:
	rm -rf .venv node_modules build $(DEMO)
